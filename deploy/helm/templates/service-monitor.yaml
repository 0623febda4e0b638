{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "raft-node.name" . }}
  {{- $labels := include "raft-node.labels" . | fromYaml }}
  labels: {{ mergeOverwrite $labels .Values.serviceMonitor.labels | toJson }}
spec:
  # The alerts and the dashboard expect the job `raft-node`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      relabelings: {{ toJson .Values.serviceMonitor.relabelings }}
{{- end }}
