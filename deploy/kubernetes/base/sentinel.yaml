# Gives each pod a name that stays. The processes find each other before they are ready: that is how they become so.
apiVersion: v1
kind: Service
metadata: { name: sentinel }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: sentinel }
  ports:
    - { name: api, port: 26379 }
    - { name: peers, port: 26380 }
    - { name: metrics, port: 9100 }
    - { name: dashboard, port: 8443 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: sentinel }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: sentinel } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: sentinel }
spec:
  serviceName: sentinel
  replicas: 3
  # The files of `holdfast init` count from 1.
  ordinals: { start: 1 }
  # After a stop of everything all must come back at once: one alone is never ready.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app.kubernetes.io/name: sentinel } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: sentinel }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9100" }
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A first process would lose a SIGTERM that comes during its start.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app.kubernetes.io/name: sentinel } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: sentinel } }
      containers:
        - name: sentinel
          image: holdfast
          args: [sentinel, --config=/config/$(POD).toml]
          env:
            # For the operator's commands, which run in this pod.
            - { name: HOLDFAST_VIA, value: "proxy:6379" }
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          ports:
            - { name: api, containerPort: 26379 }
            - { name: peers, containerPort: 26380 }
            - { name: metrics, containerPort: 9100 }
            - { name: dashboard, containerPort: 8443 }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          # Ready: it can do its work. Live: it answers at all. Neither depends on other processes' health.
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
          # It answers only when it has started, which may wait for sentinels or for a long log.
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 256Mi }
          volumeMounts:
            - { name: config, mountPath: /config, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: config
          secret:
            secretName: sentinel-config
            defaultMode: 0440
            items:
              - { key: sentinel-1.toml, path: sentinel-1.toml }
              - { key: sentinel-2.toml, path: sentinel-2.toml }
              - { key: sentinel-3.toml, path: sentinel-3.toml }
              - { key: secret, path: secret }
              - { key: sentinel-1.pem, path: sentinel-1.pem }
              - { key: sentinel-2.pem, path: sentinel-2.pem }
              - { key: sentinel-3.pem, path: sentinel-3.pem }
              - { key: operator.pem, path: operator.pem }
              - { key: internal-ca.crt, path: internal-ca.crt }
              - { key: cluster.toml, path: cluster.toml }
              - { key: ca.crt, path: tls/ca.crt }
              - { key: dashboard.crt, path: dashboard/dashboard.crt }
              - { key: dashboard.key, path: dashboard/dashboard.key }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
