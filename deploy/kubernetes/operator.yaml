# One operator's command that needs the backups: `restore`, `backup download`, `backup verify`. A sentinel's pod has neither
# their key nor the memory. Write the image and the command into a copy, then: kubectl create -f COPY; kubectl logs -f POD
apiVersion: v1
kind: Pod
metadata:
  generateName: operator-
  labels: { app.kubernetes.io/name: operator, app.kubernetes.io/part-of: holdfast }
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # A first process gets no signal that it does not handle.
  shareProcessNamespace: true
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: operator
      image: holdfast:local
      args: [backup, verify]
      workingDir: /work
      # With the bucket's credentials, as the nodes have them.
      env:
        - { name: HOLDFAST_CLUSTER, value: /config }
        - { name: HOLDFAST_VIA, value: "proxy:6379" }
      securityContext:
        readOnlyRootFilesystem: true
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      # As much as a node: a moment of the past is made in memory, shard by shard.
      resources:
        requests: { memory: 2Gi }
        limits: { memory: 2Gi }
      volumeMounts:
        - { name: config, mountPath: /config, readOnly: true }
        - { name: work, mountPath: /work }
  volumes:
    # It ends with the pod: a claim keeps what is downloaded, and what `restore --replace` saves first.
    - { name: work, emptyDir: {} }
    - name: config
      projected:
        defaultMode: 0440
        sources:
          - secret:
              name: sentinel-config
              items:
                - { key: cluster.toml, path: cluster.toml }
                - { key: operator.pem, path: operator.pem }
                - { key: internal-ca.crt, path: internal-ca.crt }
                - { key: ca.crt, path: tls/ca.crt }
          - secret:
              name: node-config
              items:
                - { key: backup.key, path: backup.key }
