# The dashboard and the HTTP API.
apiVersion: v1
kind: Service
metadata: { name: dashboard }
spec:
  selector: { app.kubernetes.io/name: sentinel }
  ports:
    - { name: dashboard, port: 8443 }
---
# Among themselves the processes speak mutual TLS, and nobody else has any business at those ports. Clients reach
# the proxies, operators the dashboards, and everybody the metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: holdfast }
spec:
  podSelector: { matchLabels: { app.kubernetes.io/part-of: holdfast } }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app.kubernetes.io/part-of: holdfast } }
    - ports:
        - { port: redis }
        - { port: dashboard }
        - { port: metrics }
