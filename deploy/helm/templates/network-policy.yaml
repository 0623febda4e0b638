{{- include "raft-node.resolve" . }}
{{- if .Settings.networkPolicy.enabled }}
{{- $hasCredentials := or (include "raft-node.authSecret" .)
  (eq .Settings.tls.client.clientAuth "required") }}
# Only members reach the peer port, because without TLS any caller could disturb the cluster.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "raft-node.name" . }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  {{- with .Settings.passed.egress }}
  policyTypes: [Ingress, Egress]
  egress: {{ toJson . }}
  {{- else }}
  policyTypes: [Ingress]
  {{- end }}
  ingress:
    - ports: [{port: peer}]
      from:
        - podSelector:
            matchLabels: {{- include "raft-node.selector" . | nindent 14 }}
    - ports: [{port: metrics}{{ with .Settings.passed.metricsPort }}, {port: {{ . }}}{{ end }}]
    - ports: [{port: client}]
      {{- with .Settings.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels: {{- include "raft-node.release" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- else }}
      {{- if not (or $hasCredentials .Settings.isDropIn) }}
      # Clients need no credentials, so only pods of this namespace are admitted.
      from: [{podSelector: {}}]
      {{- end }}
      {{- end }}
    {{- range .Settings.passed.ingress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
