# What clients connect to. `kubectl patch` it to the type LoadBalancer, or put an ingress for TCP before it.
apiVersion: v1
kind: Service
metadata: { name: proxy }
spec:
  selector: { app.kubernetes.io/name: proxy }
  ports:
    - { name: redis, port: 6379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: proxy }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: proxy } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: proxy }
spec:
  replicas: 2
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 1 } }
  selector: { matchLabels: { app.kubernetes.io/name: proxy } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: proxy }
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
                labelSelector: { matchLabels: { app.kubernetes.io/name: proxy } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: proxy } }
      containers:
        - name: proxy
          image: holdfast
          # All of them are the same.
          args: [proxy, --config=/config/proxy-1.toml]
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9100 }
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
            requests: { cpu: 500m, memory: 512Mi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: config, mountPath: /config, readOnly: true }
      volumes:
        - name: config
          secret:
            secretName: proxy-config
            defaultMode: 0440
            items:
              - { key: proxy-1.toml, path: proxy-1.toml }
              - { key: secret, path: secret }
              - { key: proxy-1.pem, path: proxy-1.pem }
              - { key: internal-ca.crt, path: internal-ca.crt }
              - { key: proxy.crt, path: tls/proxy.crt }
              - { key: proxy.key, path: tls/proxy.key }
