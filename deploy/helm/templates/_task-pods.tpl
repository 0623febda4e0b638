{{/*
Takes a list: the chart's context, the name of a member's pod, and a task. The result is a pod that
runs one command. It is derived from the member's pod, so the same registries, policies, quotas and
nodes accept or refuse both.
*/}}
{{- define "raft-node.taskPod" -}}
{{- $chart := first . }}
{{- $task := last . }}
{{- $pod := include "raft-node.memberPod" $chart | fromYaml }}
{{- $_ := merge $pod (dict "apiVersion" "v1" "kind" "Pod") }}
{{- $_ := set $pod.metadata "name" (printf "%s-%s" (index . 1) $task) }}
{{- /* With the members' name, the Services would select the pod. */}}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/name" (print "raft-node-" $task) }}
{{- $_ := set $pod.metadata.labels (print "raft-node/" $task) (include "raft-node.name" $chart) }}
{{- $spec := omit $pod.spec "initContainers" "topologySpreadConstraints" }}
{{- $_ := set $spec "restartPolicy" "Never" }}
{{- $_ := set $spec "affinity" (pick $spec.affinity "nodeAffinity") }}
{{- $container := first $spec.containers }}
{{- /* The probes stay for policies that demand them, and must not end a long task. */}}
{{- $_ := set $container.startupProbe "initialDelaySeconds" 86400 }}
{{- $_ := set $spec "containers" (list $container) }}
{{- set $pod "spec" $spec | toJson }}
{{- end }}
