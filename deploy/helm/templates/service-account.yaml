{{- include "raft-node.resolve" . }}
{{- if (.Settings.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "raft-node.serviceAccount" . | quote }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
  {{- with .Settings.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
