# What the chart of Dynamo sets.
global: {etcd: {install: true}}
etcd:
  image: {repository: bitnamilegacy/etcd, tag: 3.5.18-debian-12-r5}
  persistence: {enabled: true, storageClass: null, size: 1Gi}
  preUpgradeJob: {enabled: false}
  replicaCount: 1
  auth: {rbac: {create: false}}
  readinessProbe: {enabled: false}
  pdb: {create: false}
  tolerations: []
  affinity: {}
reads:
  host: "{{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.cluster.local"
  port: "2379"
