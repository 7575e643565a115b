# Three replicas of everything in little memory: for tests and small applications.
resources:
  - ../base
  - config
images:
  - name: holdfast
    newName: holdfast
    newTag: local
replicas:
  - name: node
    count: 3 # nodes
  - name: proxy
    count: 2
