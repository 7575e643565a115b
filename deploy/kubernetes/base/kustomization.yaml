# A cluster without its configuration and size: see ../small, ../production and docs/deploy.md.
resources:
  - sentinel.yaml
  - node.yaml
  - proxy.yaml
  - network.yaml
labels:
  - pairs: { app.kubernetes.io/part-of: holdfast }
    includeTemplates: true
