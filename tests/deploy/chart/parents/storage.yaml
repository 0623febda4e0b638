# What the chart of Mayastor sets.
global: {imageRegistry: "", imagePullSecrets: [], security: {allowInsecureImages: true}}
etcd:
  enabled: true
  externalUrl: ""
  localpvScConfig: {name: local, basePath: "/var/local/{{ .Release.Name }}/etcd"}
  metrics: {enabled: true, useSeparateEndpoint: true}
  podLabels: {app: etcd, openebs.io/logging: "true"}
  replicaCount: 3
  clusterDomain: cluster.local
  auth:
    client: {secureTransport: false}
    peer: {secureTransport: false}
    rbac: {create: false, allowNoneAuthentication: true}
  persistence: {enabled: true, storageClass: local, size: 2Gi, reclaimPolicy: Delete}
  removeMemberOnContainerTermination: false
  autoCompactionMode: revision
  autoCompactionRetention: 100
  extraEnvVars: [{name: ETCD_QUOTA_BACKEND_BYTES, value: "8589934592"}]
  volumePermissions: {enabled: true}
  image: {registry: docker.io, repository: openebs/etcd, debug: false}
  podAntiAffinityPreset: hard
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  service: {type: ClusterIP, ports: {client: 2379}, nodePorts: {client: 31379, peer: ""}}
reads:
  host: "{{ .Release.Name }}-etcd"
  port: "{{ .Values.etcd.service.ports.client }}"
