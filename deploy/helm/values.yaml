# Three members survive the loss of one, and five the loss of two. Change it with `helm upgrade`.
replicas: 3
# The replicas with which the cluster was formed. Helm remembers them; where the chart is only
# rendered, as by Argo CD, set this before you first change `replicas`.
initialReplicas: null

# An image of deploy/etcd/Dockerfile.
image:
  repository: raft-node
  # Empty: the chart's appVersion, followed by `-etcd`.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of the StatefulSet and of the clients' Service. Empty: RELEASE-raft-node.
fullnameOverride: ""

# The quota for data is a quarter of the memory limit, at most 2 GiB. Set no CPU limit: a member
# that is throttled misses heartbeats.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

persistence:
  # Without it, the data is lost when a majority of the pods is deleted.
  enabled: true
  size: 8Gi
  # Empty: the default class.
  storageClass: ""

# A password turns authentication on when the cluster is formed. The chart needs it to change the
# members, so keep it equal to root's.
auth:
  rootPassword: ""
  # Instead: a Secret of yours, and the key of the password in it.
  existingSecret: ""
  existingSecretKey: root-password

# Each port has TLS once it has a Secret with `tls.crt`, `tls.key` and `ca.crt`, or an issuer of
# cert-manager, such as {name: my-ca, kind: Issuer}.
tls:
  client:
    existingSecret: ""
    issuerRef: {}
    # Further names for the issuer's certificate.
    dnsNames: []
    # Whether clients need a certificate: none, optional or required.
    clientAuth: none
  # Use a CA that signs no client's certificate.
  peer:
    existingSecret: ""
    issuerRef: {}

backup:
  enabled: false
  # Of each member.
  interval: 1h
  keep: 24
  # A volume that all members mount, such as {persistentVolumeClaim: {claimName: backups}}.
  volume: {}
  # Without `volume`, each member gets a claim of its own.
  size: 8Gi
  storageClass: ""

# A backup with which a new cluster starts.
restore:
  # A volume that all members mount, and the path of the file in it.
  volume: {}
  file: ""
  # Added to the backup's revision, so that clients reload their caches.
  bumpRevision: 1000000000

service:
  type: ClusterIP
  annotations: {}

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  relabelings: []

podDisruptionBudget:
  enabled: true

# Keeps the peer port for the members. Needs a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # Who may reach the client port, as in a policy's `from`. Empty: all.
  clients: []

# Further variables of the members, such as {RAFT_AUTO_COMPACTION_RETENTION: 1h}.
env: {}

# An update waits this long after each pod: longer than the cluster's DNS caches an address.
minReadySeconds: 40

# Whether members must run on different nodes: preferred or required. `affinity` replaces it.
antiAffinity: preferred
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
