# What the chart of Milvus sets. Its clients dial each pod.
etcd:
  enabled: true
  name: etcd
  replicaCount: 3
  pdb: {create: false}
  image: {repository: milvusdb/etcd, tag: 3.5.25-r1, pullPolicy: IfNotPresent}
  service: {type: ClusterIP, port: 2379, peerPort: 2380}
  auth: {rbac: {enabled: false}, token: {enabled: false}}
  persistence: {enabled: true, storageClass: null, accessMode: ReadWriteOnce, size: 10Gi}
  livenessProbe: {enabled: true, timeoutSeconds: 10}
  autoCompactionMode: revision
  autoCompactionRetention: "1000"
  extraEnvVars:
    - {name: ETCD_QUOTA_BACKEND_BYTES, value: "4294967296"}
    - {name: ETCD_HEARTBEAT_INTERVAL, value: "500"}
    - {name: ETCD_ELECTION_TIMEOUT, value: "2500"}
reads:
  host: >-
    {{ $name := print .Release.Name "-" .Values.etcd.name }}{{ $name }}-0.{{ $name }}-headless.{{
    .Release.Namespace }}.svc.{{ .Values.etcd.clusterDomain }}
  port: "{{ .Values.etcd.service.port }}"
