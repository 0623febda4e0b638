{{- include "raft-node.resolve" . }}
{{- if .Settings.revertToEtcd }}
{{- if or .Release.IsUpgrade (not (and .Settings.hasBitnamisNames .Settings.persistence.enabled)) }}
{{- fail (print "revertToEtcd is only for `helm template`, with the values of a release on"
  " Bitnami's claims: see \"Revert to etcd\" in deploy/helm/README.md") }}
{{- end }}
{{- range until .Settings.replicas }}
---
{{ include "raft-node.revertPod" (list $ (printf "%s-%d" (include "raft-node.name" $) .)) }}
{{- end }}
{{- end }}
