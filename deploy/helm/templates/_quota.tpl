{{/*
Whether the namespace's quotas hold the members once etcd's pods are gone. Kubernetes cannot answer
that while those pods run.
*/}}

{{/* Takes a quantity of Kubernetes, such as 250m or 1.5Gi. */}}
{{- define "raft-node.thousandths" -}}
{{- $text := toString . }}
{{- $unit := regexFind "[a-zA-Z]*$" $text }}
{{- $factors := dict "m" 0.001 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12
  "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- /* Larger units count as 1P, so that the result fits 64 bits. */}}
{{- mulf (trimSuffix $unit $text) (get $factors $unit | default 1e15) 1000 | minf 1e18 | int64 }}
{{- end }}

{{/* The defaults of the namespace's LimitRanges, and whether they put a floor under requests. */}}
{{- define "raft-node.limitRange" -}}
{{- $result := dict "requests" dict "limits" dict }}
{{- range (lookup "v1" "LimitRange" .Release.Namespace "").items }}
{{- range .spec.limits }}
{{- $_ := merge $result.limits (.default | default dict) }}
{{- $_ := merge $result.requests (.defaultRequest | default dict) }}
{{- if and (ne .type "PersistentVolumeClaim") (or .min .maxLimitRequestRatio) }}
{{- $_ := set $result "boundsRequests" true }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $result }}
{{- end }}

{{/* What a quota charges for a pod. Takes its `spec`, the `kind`, the `resource` and `defaults`. */}}
{{- define "raft-node.charge" -}}
{{- $sum := 0 }}
{{- $peak := 0 }}
{{- range $group, $containers := pick .spec "containers" "initContainers" }}
{{- range $containers }}
{{- $own := .resources | default dict }}
{{- $amounts := merge (dict) (get $own $.kind | default dict) ($own.limits | default dict) (get $.defaults $.kind | default dict) }}
{{- $amount := get $amounts $.resource | default 0 | include "raft-node.thousandths" }}
{{- if or (eq $group "containers") .restartPolicy }}{{ $sum = add $sum $amount }}
{{- else }}{{ $peak = max $peak $amount }}{{ end }}
{{- end }}
{{- end }}
{{- max $sum $peak }}
{{- end }}

{{/* Takes a list: a ResourceQuota, and the members' priority class. Empty unless the quota applies. */}}
{{- define "raft-node.isInScope" -}}
{{- $class := last . | default "" }}
{{- $terms := ((first .).spec.scopeSelector).matchExpressions | default list }}
{{- range (first .).spec.scopes }}{{ $terms = append $terms (dict "scopeName" . "operator" "Exists") }}{{ end }}
{{- $applies := true }}
{{- range $terms }}
{{- $isListed := has $class (.values | default list) }}
{{- $byClass := get (dict "In" $isListed "NotIn" (not $isListed) "Exists" $class "DoesNotExist" (not $class)) .operator }}
{{- $applies = and $applies (eq .scopeName "PriorityClass" | ternary $byClass (hasPrefix "Not" .scopeName)) }}
{{- end }}
{{- if $applies }}yes{{ end }}
{{- end }}

{{/* How many objects the upgrade adds, by a quota's name for them. */}}
{{- define "raft-node.addedObjects" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- /* Helm stores the upgrade in a Secret, and a `helm rollback` in another. */}}
{{- $added := dict "pods" (sub $s.replicas (len $s.etcd.pods)) "secrets" (.Release.IsUpgrade | ternary 2 0) }}
{{- range $key, $objects := dict
  "services" (dict "kind" "Service" "names" (list $name (print $name "-ready") (print $name "-last")))
  "configmaps" (dict "kind" "ConfigMap" "names" (list $name (and $s.initialReplicas (print $name "-initial"))))
  "secrets" (dict "kind" "Secret" "names" (list (and $s.auth.rootPassword (include "raft-node.authSecret" .))))
  "serviceaccounts" (dict "kind" "ServiceAccount" "names" (list (include "raft-node.serviceAccount" .)))
  "networkpolicies.networking.k8s.io" (dict "api" "networking.k8s.io/v1" "kind" "NetworkPolicy"
    "names" (list (and $s.networkPolicy.enabled $name)))
  "poddisruptionbudgets.policy" (dict "api" "policy/v1" "kind" "PodDisruptionBudget"
    "names" (list (and $s.podDisruptionBudget.enabled (ge $s.replicas 3) $name))) }}
{{- range compact $objects.names }}
{{- if not (lookup ($objects.api | default "v1") $objects.kind $.Release.Namespace .) }}
{{- $_ := set $added $key (get $added $key | add1) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $added }}
{{- end }}

{{/* One line for each fault. */}}
{{- define "raft-node.quotaFaults" -}}
{{- $s := .Settings }}
{{- $member := dict "spec" (include "raft-node.memberPod" . | fromYaml).spec "defaults" $s.etcd.limitRange }}
{{- range $quota := (lookup "v1" "ResourceQuota" .Release.Namespace "").items }}
{{- $objects := include "raft-node.addedObjects" $ | fromYaml }}
{{- range $key, $hard := include "raft-node.isInScope" (list $quota $s.priorityClassName) | empty | ternary dict $quota.spec.hard }}
{{- $added := get $objects (trimPrefix "count/" $key) | mul 1000 }}
{{- $freed := 0 }}
{{- if regexMatch "^((requests|limits)\\.)?(cpu|memory|ephemeral-storage)$" $key }}
{{- $what := dict "kind" (hasPrefix "limits." $key | ternary "limits" "requests") "resource" (splitList "." $key | last) }}
{{- $added = include "raft-node.charge" (merge (dict) $what $member) | mul $s.replicas }}
{{- range $s.etcd.pods }}
{{- $freed = include "raft-node.charge" (merge (dict "spec" .spec "defaults" dict) $what) | add $freed }}
{{- end }}
{{- if and (not $added) (ne $what.resource "ephemeral-storage") }}
The quota {{ $quota.metadata.name }} demands {{ $key }}. Set resources, or resourcesPreset, which is micro by default in Bitnami's chart.
{{- end }}
{{- end }}
{{- $used := dig "status" "used" $key 0 $quota | include "raft-node.thousandths" }}
{{- $lack := sub (add $used $added) (add $freed (include "raft-node.thousandths" $hard)) }}
{{- if and $added (gt $lack 0) }}
{{- $amount := divf $lack 1000 }}
{{- if regexMatch "memory|storage" $key }}{{ $amount = printf "%.0fMi" (divf $amount 1048576 | ceil) }}{{ end }}
The quota {{ $quota.metadata.name }} has no room for the migration. Raise its {{ $key }} by {{ $amount }}.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
