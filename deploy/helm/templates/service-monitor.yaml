{{- include "raft-node.resolve" . }}
{{- if .Settings.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "raft-node.name" . }}
  {{- $labels := include "raft-node.labels" . | fromYaml }}
  labels: {{ mergeOverwrite $labels .Settings.serviceMonitor.labels | toJson }}
spec:
  # The alerts and the dashboard expect the job `raft-node`.
  jobLabel: raft-node/job
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ quote .Settings.serviceMonitor.interval }}
      relabelings: {{ toJson .Settings.serviceMonitor.relabelings }}
{{- end }}
