{{- include "raft-node.resolve" . }}
{{- /* Below three members, no budget can keep a quorum. */}}
{{- if and .Settings.podDisruptionBudget.enabled (ge .Settings.replicas 3) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raft-node.name" . }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
{{- end }}
