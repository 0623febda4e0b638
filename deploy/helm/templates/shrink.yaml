# Runs before every upgrade, since a rollback takes its hooks from the release that it returns to.
# So it reads the present pods when it runs, and does without Secrets that do not exist yet.
{{- $name := include "raft-node.name" . }}
{{- $last := add (include "raft-node.firstOrdinal" .) (include "raft-node.replicas" .) -1 }}
{{- $command := list "raft-node" "shrink" (include "raft-node.endpoint" .) }}
{{- $command = append $command (include "raft-node.peerAddress" (list . $last)) }}
{{- /* Where the chart is only rendered, a lookup finds not even a list: the size is a guess. */}}
{{- if not (or .Values.replicas (lookup "v1" "ConfigMap" .Release.Namespace "")) }}
{{- $command = append $command "--check" }}
{{- end }}
{{- $pods := dict "configMapKeyRef" (dict "name" $name "key" "addresses" "optional" true) }}
{{- $variables := list (dict "name" "RAFT_JOIN" "valueFrom" $pods) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{- include "raft-node.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [78]}}]
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "raft-node.release" . | nindent 8 }}
        app.kubernetes.io/component: shrink
    spec:
      {{- include "raft-node.hookPod" (list . "shrink" true $command $variables) | nindent 6 }}
