{{- include "raft-node.resolve" . }}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $spec := dig "spec" dict $s.present }}
{{- $isStuck := and (gt (int $spec.replicas) 1)
  (ne (first $spec.template.spec.containers).image $s.image.reference)
  (ne (dig "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" $spec) "Delete") }}
{{- range $isStuck | ternary (int $spec.replicas) 0 | until }}
{{- $ordinal := include "raft-node.firstOrdinal" $ | add . }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) }}
{{- /* A pod without a claim loses its data, unless it has never run. */}}
{{- $keepsData := or $spec.volumeClaimTemplates (eq (dig "status" "phase" "" $pod) "Pending") }}
{{- $isDown := false }}
{{- range dig "status" "containerStatuses" list $pod }}
{{- if eq .name "raft-node" }}{{ $isDown = not .state.running }}{{ end }}
{{- end }}
{{- $isStuck = and $isStuck $isDown $keepsData }}
{{- end }}
{{- if $isStuck }}
# No member runs, and the image changes. A rolling update would replace one pod, which cannot become
# ready alone. Helm deletes the StatefulSet to make room for this hook, and then creates it anew.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  serviceName: {{ include "raft-node.headless" . }}
  replicas: 0
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  {{- $template := include "raft-node.memberPod" . | fromYaml }}
  {{- $container := omit (first $template.spec.containers) "volumeMounts" }}
  {{- $_ := set $template.spec "containers" (list $container) }}
  {{- $_ := unset $template.spec "initContainers" }}
  template: {{ toJson $template }}
{{- end }}
