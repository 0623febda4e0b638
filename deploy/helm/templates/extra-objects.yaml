{{- include "raft-node.resolve" . }}
{{- range .Settings.passed.objects }}
---
{{ . }}
{{- end }}
