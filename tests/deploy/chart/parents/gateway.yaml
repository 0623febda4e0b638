# What the chart of APISIX sets, and the password that its users add.
global: {imagePullSecrets: [registry]}
etcd:
  enabled: true
  image: {registry: docker.io, repository: bitnamilegacy/etcd, tag: latest}
  prefix: /gateway
  timeout: 30
  auth:
    rbac: {create: true, rootPassword: ""}
    tls: {enabled: false, existingSecret: "", verify: true}
  containerSecurityContext: {enabled: false}
  service: {port: 2379}
  replicaCount: 3
  autoCompactionMode: periodic
  autoCompactionRetention: 1h
reads:
  host: "{{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.{{ .Values.etcd.clusterDomain }}"
  port: "{{ .Values.etcd.service.port }}"
  secret: '{{ include "common.names.fullname" .Subcharts.etcd }}'
