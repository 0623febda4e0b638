{{- include "raft-node.resolve" . }}
{{- with .Settings.passed.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raft-node.name" $ }}
  namespace: {{ .namespace | default $.Release.Namespace | quote }}
  {{- $labels := include "raft-node.labels" $ | fromYaml }}
  labels: {{ mergeOverwrite $labels (.additionalLabels | default dict) | toJson }}
spec:
  namespaceSelector:
    matchNames: [{{ quote $.Release.Namespace }}]
  selector:
    matchLabels: {{- include "raft-node.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- include "raft-node.fields" (pick . "interval" "scrapeTimeout" "relabelings") | indent 6 }}
{{- end }}
