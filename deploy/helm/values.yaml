# Three members survive the loss of one, and five the loss of two. Change it with `helm upgrade`.
# Unset: in an upgrade by Helm the number until now; else three, or more if an earlier release left
# more claims.
replicas: null
# How many pods form a new cluster, which the others then join. Unset: the first pod. Once set, it
# cannot change.
initialReplicas: null

# An image of raft-node, as REPOSITORY:TAG. With it, the chart stands in for Bitnami's etcd chart,
# and takes that chart's names and values: see README.md.
raftNodeImage: ""
# Only for `helm template`: adds the pods that check a migration while etcd serves. See README.md.
preflight: false
# The ordinals of the pods whose claims that check reads. They must be exactly etcd's members, or
# none. Unset: the ready pods count as the members, or all pods if no pod is ready.
preflightClaims: null
# Only for `helm template`: adds the pods of the revert to Bitnami's chart. See README.md.
revertToEtcd: false

# The image in etcd's layout (deploy/etcd/Dockerfile), which has `etcdctl`, or the plain image.
# `global.imageRegistry` goes before a name without a registry, and `global.imagePullSecrets`
# count too.
image:
  repository: raft-node
  # Empty: the chart's appVersion, followed by `-etcd`.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of the StatefulSet and of the clients' Service. Empty: RELEASE-raft-node.
fullnameOverride: ""
clusterDomain: cluster.local

# The quota for data is (memory limit - 128 MiB) / 1.5, at most 2 GiB. Set no CPU limit: a member
# that is throttled misses heartbeats.
# The defaults, each of which `null` removes:
# {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 1Gi}}
resources: {}

persistence:
  # Without it, the data is lost when a majority of the pods is deleted.
  enabled: true
  size: 8Gi
  # Empty: `global.storageClass`, `global.defaultStorageClass`, or the cluster's default class.
  storageClass: ""

# A password turns authentication on, and keeps it on. `helm test` logs in with it, so
# keep it equal to root's. Without `tls.peer`, it also protects the peer port.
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

# The log in a bucket, from which any second can be restored: see docs/archive.md.
archive:
  # Turns it on: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.
  url: ""
  interval: 5s
  retention: 7d
  # The next three also apply to `restore.url`.
  # A Secret whose keys are the provider's variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # Instead: the role of the node or the pod, from the cloud's metadata address.
  metadataCredentials: false
  # A Secret with the key file in `keys`. Without it the archive is not encrypted.
  keySecret: ""

# The data with which a new cluster starts.
restore:
  # An archive and a revision in it, as `raft-node archive restore` prints them. The history and
  # the index are optional.
  url: ""
  revision: 0
  history: ""
  index: 0
  # Or a backup: a volume that all members mount, and the path of the file in it.
  volume: {}
  file: ""
  # Raises the revision, so that clients reload their caches: `auto` exceeds every earlier
  # revision, and a number is added to the backup's.
  bumpRevision: auto

service:
  type: ClusterIP
  annotations: {}

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  relabelings: []

# The alerts of deploy/prometheus, for this release. Needs `serviceMonitor`.
prometheusRule:
  enabled: false
  labels: {}

# The account of the members' pods. It needs no permissions, and its token is not mounted.
serviceAccount:
  create: false
  # Empty: that of the StatefulSet with `create`, else the namespace's default.
  name: ""
  annotations: {}

podDisruptionBudget:
  enabled: true

# Keeps the peer port for the members. Needs a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # Who may reach the client port, as in a policy's `from`. Empty: the pods of the release's
  # namespace, or everyone if clients need a password or a certificate.
  clients: []

# Further variables of the members, such as {RAFT_AUTO_COMPACTION_RETENTION: 1h}.
# A map is a `valueFrom`: {RAFT_AUTH_TOKEN: {secretKeyRef: {name: tokens, key: options}}}.
env: {}
# Whole Secrets or ConfigMaps as variables, such as [{secretRef: {name: settings}}]. The chart's own
# variables and `env` win.
envFrom: []
# Further volumes of the members' pods, and their mounts in the members' containers.
extraVolumes: []
extraVolumeMounts: []

# An update waits this long after each pod: longer than the cluster's DNS caches an address.
minReadySeconds: 40
# The longest time for which a deleted pod stays because the quorum needs it: a week.
terminationGracePeriodSeconds: 604800

# Whether members must run on different nodes: preferred or required. `affinity` replaces it.
antiAffinity: preferred
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# On OpenShift, the chart leaves out each id that is 65532, so that the namespace assigns the ids.
# `global.compatibility.openshift.adaptSecurityContext: disabled` keeps them.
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
