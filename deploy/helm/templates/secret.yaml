{{- with .Values.auth.rootPassword }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "raft-node.authSecret" $ }}
  labels: {{- include "raft-node.labels" $ | nindent 4 }}
data:
  {{ quote $.Values.auth.existingSecretKey }}: {{ b64enc . | quote }}
{{- end }}
