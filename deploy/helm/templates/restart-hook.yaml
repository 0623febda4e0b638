{{- include "raft-node.resolve" . }}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $isStuck := and $s.present (gt (int $s.present.spec.replicas) 1)
  (ne (first $s.present.spec.template.spec.containers).image $s.image.reference) }}
{{- range $place := $isStuck | empty | ternary 0 (dig "spec" "replicas" 0 $s.present) | int | until }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name (include "raft-node.firstOrdinal" $ | add $place)) }}
{{- /* Only a pod that has never run is certain to have no data outside its claim. */}}
{{- $hasRun := ne (dig "status" "phase" "" $pod) "Pending" }}
{{- $isFailing := false }}
{{- range dig "status" "containerStatuses" list $pod }}
{{- if eq .name "raft-node" }}{{ $isFailing = not .state.running }}{{ end }}
{{- end }}
{{- $isStuck = and $isStuck $isFailing (or $s.present.spec.volumeClaimTemplates (not $hasRun)) }}
{{- end }}
{{- if and $isStuck (ne (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" $s.present) "Delete") }}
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
  {{- $_ := set $template.spec "containers" (list (omit (first $template.spec.containers) "volumeMounts")) }}
  {{- $_ := unset $template.spec "initContainers" }}
  template: {{ toJson $template }}
{{- end }}
