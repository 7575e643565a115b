# Gives each pod a name that stays. The processes find each other before they are ready: that is how they become so.
apiVersion: v1
kind: Service
metadata: { name: node }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: node }
  ports:
    - { name: link, port: 7001 }
    - { name: peers, port: 7002 }
    - { name: heartbeats, port: 7003 }
    - { name: control, port: 7004 }
    - { name: metrics, port: 9100 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: node }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: node } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: node }
spec:
  serviceName: node
  replicas: 3
  # The files of `holdfast init` count from 1.
  ordinals: { start: 1 }
  # After a stop of everything all must come back at once: one alone is never ready.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app.kubernetes.io/name: node } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: node }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9100" }
    spec:
      terminationGracePeriodSeconds: 120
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
                labelSelector: { matchLabels: { app.kubernetes.io/name: node } }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: node } }
      containers:
        - name: node
          image: holdfast
          args: [node, --config=/config/$(POD).toml]
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes 1.35 and later put the zone on the pod; before that all nodes are in one.
            - name: HOLDFAST_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: link, containerPort: 7001 }
            - { name: peers, containerPort: 7002 }
            - { name: heartbeats, containerPort: 7003 }
            - { name: control, containerPort: 7004 }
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
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: config, mountPath: /config, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: config
          secret:
            secretName: node-config
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
