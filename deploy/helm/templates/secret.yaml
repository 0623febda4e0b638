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
{{- /* Any cluster has one of these objects. The first needs no rights beyond the namespace. */}}
{{- if and $.Settings.auth.isGenerated (not (or
  (lookup "v1" "ConfigMap" $.Release.Namespace "kube-root-ca.crt")
  (lookup "v1" "Namespace" "" "default"))) }}
# Each rendering without a cluster generates another password, and only the first one is root's.
immutable: true
{{- end }}
data:
  {{ quote $.Settings.auth.existingSecretKey }}: {{ b64enc . | quote }}
{{- end }}
