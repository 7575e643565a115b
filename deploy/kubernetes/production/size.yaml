# The limit is for everything: data, log, replicas being built. A new cluster gives data about half of it (maxmemory). The disk
# needs space for the log and two checkpoints, each about as large as the data.
- op: replace
  path: /spec/template/spec/containers/0/resources
  value:
    requests: { cpu: "4", memory: 32Gi }
    limits: { memory: 32Gi }
- op: replace
  path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
  value: 100Gi
