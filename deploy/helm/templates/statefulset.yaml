{{- include "raft-node.resolve" . }}
{{- $name := include "raft-node.name" . }}
{{- $hasBackupClaims := and .Settings.backup.enabled (not .Settings.backup.volume) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "raft-node.labels" . | nindent 4 }}
    # The revert to etcd selects by this label, so that it cannot delete etcd's StatefulSet.
    raft-node/set: {{ quote $name }}
  annotations:
    raft-node/replicas: {{ quote .Settings.replicas }}
    {{- with .Settings.ignoredPreset }}
    raft-node/ignored-preset: {{ quote . }}
    {{- end }}
    {{- include "raft-node.fields" .Settings.passed.annotations | indent 4 }}
spec:
  serviceName: {{ include "raft-node.headless" . }}
  replicas: {{ .Settings.replicas }}
  ordinals: {start: {{ include "raft-node.firstOrdinal" . }}}
  # Started one by one, the first member would never be ready.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Settings.minReadySeconds }}
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  template: {{- include "raft-node.memberPod" . | nindent 4 }}
  {{- if or .Settings.persistence.enabled $hasBackupClaims }}
  volumeClaimTemplates:
    {{- if .Settings.persistence.enabled }}
    - metadata:
        name: data
        {{- include "raft-node.fields" .Settings.passed.claim | indent 8 }}
      spec: {{- include "raft-node.claim" .Settings.persistence | nindent 8 }}
    {{- end }}
    {{- if $hasBackupClaims }}
    - metadata: {name: backup}
      spec: {{- include "raft-node.claim" .Settings.backup | nindent 8 }}
    {{- end }}
  {{- end }}
