{{- include "raft-node.resolve" . }}
{{- if (.Settings.prometheusRule).enabled }}
{{- if not .Settings.serviceMonitor.enabled }}
{{- fail "prometheusRule.enabled needs serviceMonitor.enabled" }}
{{- end }}
{{- $service := include "raft-node.headless" . }}
{{- /* A target vanishes with its pod, so the targets do not say how many members there are. */}}
{{- $constant := `label_replace(vector(%v), "job", "raft-node", "", "")` }}
{{- $all := printf $constant .Settings.replicas }}
{{- $able := `sum by \(job\) \(up\{.* or on \(job, instance\) up\{job="raft-node"\}\)` }}
{{- $own := printf `{job="raft-node", namespace=%q, service=%q` .Release.Namespace $service }}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- /* All pods of a release are voters. */}}
{{- $expr := replace `, role!="replica"` "" .expr }}
{{- $expr = replace `count by (job) (up{job="raft-node"})` $all $expr }}
{{- $expr = regexReplaceAll $able $expr (printf "(${0} or %s)" (printf $constant 0)) }}
{{- $_ := set . "expr" (replace `{job="raft-node"` $own $expr) }}
{{- $_ := merge .labels (dict "namespace" $.Release.Namespace "service" $service) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "raft-node.name" . }}
  {{- $labels := include "raft-node.labels" . | fromYaml }}
  labels: {{ mergeOverwrite $labels (.Settings.prometheusRule.labels | default dict) | toJson }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
