{{- include "raft-node.resolve" . }}
{{- with .Settings.auth.rootPassword }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "raft-node.authSecret" $ }}
  labels: {{- include "raft-node.labels" $ | nindent 4 }}
  {{- if $.Settings.auth.isGenerated }}
  # The claims outlive the release, and nobody else has their password.
  annotations: {helm.sh/resource-policy: keep}
  {{- end }}
data:
  {{ quote $.Settings.auth.existingSecretKey }}: {{ b64enc . | quote }}
{{- end }}
