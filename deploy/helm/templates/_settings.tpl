{{/*
Sets `.Settings`, which the templates read in place of `.Values`: the values in this chart's own
terms, and what follows from them. Every template file calls this first.

The lookups serve the guards and releases that exist. A tool that only renders gets none, and the
result is complete without them.
*/}}
{{- define "raft-node.resolve" -}}
{{- if not (hasKey . "Settings") }}
{{- if not .Values.restore }}
{{- fail "--reuse-values has left this chart without its defaults: use --reset-then-reuse-values" }}
{{- end }}
{{- $s := omit (deepCopy .Values) }}
{{- $_ := set . "Settings" $s }}
{{- $_ := set $s "app" (dict "name" .Chart.Name "component" "member") }}
{{- $_ := set $s "global" ($s.global | default dict) }}
{{- $_ := set $s "clusterDomain" ($s.clusterDomain | default "cluster.local") }}
{{- /* What only Bitnami's values can set. */}}
{{- $_ := set $s "passed" (dict "pod" dict "service" dict "claim" dict "labels" dict "annotations" dict) }}
{{- $_ := set $s "isDropIn" (not (not (or $s.raftNodeImage (hasKey $s "replicaCount") (hasKey $s.auth "rbac")))) }}
{{- if $s.isDropIn }}
{{- include "raft-node.translateNames" . }}
{{- end }}
{{- $_ := set $s "present" (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raft-node.name" .)) }}
{{- if $s.isDropIn }}
{{- include "raft-node.translate" . }}
{{- else }}
{{- include "raft-node.defaultResources" $s }}
{{- include "raft-node.dropDefaultIds" . }}
{{- end }}
{{- include "raft-node.findClaims" . }}
{{- include "raft-node.findSize" . }}
{{- include "raft-node.applyGlobals" . }}
{{- include "raft-node.guard" . }}
{{- end }}
{{- end }}

{{/*
The defaults are not in values.yaml, because Helm would mix them into the `resources` of a parent.
As there, `null` removes one.
*/}}
{{- define "raft-node.defaultResources" -}}
{{- $defaults := fromYaml "{requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 1Gi}}" }}
{{- $given := .resources }}
{{- $result := omit ($given | default dict) "requests" "limits" }}
{{- range $kind, $amounts := kindIs "map" $given | ternary $defaults dict }}
{{- if or (not (hasKey $given $kind)) (kindIs "map" (get $given $kind)) }}
{{- range $resource, $amount := get $given $kind | default dict }}
{{- $_ := set $amounts $resource $amount }}
{{- if kindIs "invalid" $amount }}{{ $_ := unset $amounts $resource }}{{ end }}
{{- end }}
{{- $_ := set $result $kind $amounts }}
{{- end }}
{{- end }}
{{- $_ := set . "resources" $result }}
{{- end }}

{{/* Empty unless the platform assigns the pods' user and groups, as OpenShift does. */}}
{{- define "raft-node.assignsIds" -}}
{{- $adapts := dig "compatibility" "openshift" "adaptSecurityContext" "auto" .Settings.global }}
{{- $isOpenShift := .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- if or (eq $adapts "force") (and (eq $adapts "auto") $isOpenShift) }}yes{{ end }}
{{- end }}

{{/* OpenShift refuses the default ids. Pods that it has admitted with them keep them, as their files do. */}}
{{- define "raft-node.dropDefaultIds" -}}
{{- $s := .Settings }}
{{- $context := $s.podSecurityContext | default dict }}
{{- $hasServed := or (dig "status" "replicas" 0 $s.present) (not (dig "spec" "replicas" 1 $s.present)) }}
{{- /* The upgrade that follows the check finds no StatefulSet. */}}
{{- $admitted := and $hasServed (not $s.preflight) $s.present.spec.template.spec.securityContext | default dict }}
{{- range include "raft-node.assignsIds" . | empty | ternary list (list "runAsUser" "runAsGroup" "fsGroup") }}
{{- if and (eq (get $context . | int) 65532) (not (hasKey $admitted .)) }}{{ $_ := unset $context . }}{{ end }}
{{- end }}
{{- end }}

{{/* Sets `claims`: the ordinals of the members' claims. Only a new StatefulSet or a restore cares. */}}
{{- define "raft-node.findClaims" -}}
{{- $s := .Settings }}
{{- $ordinals := list }}
{{- if and $s.persistence.enabled (or (not $s.present) $s.restore.file $s.restore.url) }}
{{- $prefix := printf "data-%s-" (include "raft-node.name" .) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $ordinal := trimPrefix $prefix .metadata.name }}
{{- if and (hasPrefix $prefix .metadata.name) (regexMatch "^[0-9]$" $ordinal) }}
{{- if not .metadata.deletionTimestamp }}{{ $ordinals = append $ordinals (int $ordinal) }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $s "claims" $ordinals }}
{{- end }}

{{/*
Sets `replicas` and `initialReplicas`, `declared` (the replicas until now) and `kept` (the pods that
it takes to mount all claims of an earlier release).
*/}}
{{- define "raft-node.findSize" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $kept := 0 }}
{{- range empty $s.present | ternary $s.claims list }}
{{- $kept = sub (add1 .) (include "raft-node.firstOrdinal" $) | max $kept }}
{{- end }}
{{- /* Not the StatefulSet's count, which `kubectl scale` and autoscalers change. */}}
{{- $declared := dig "metadata" "annotations" "raft-node/replicas" 0 $s.present | int }}
{{- /* Some updates delete the StatefulSet first, and the ConfigMap then still lists the pods. */}}
{{- if and .Release.IsUpgrade (not $declared) }}
{{- $addresses := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "addresses" "" }}
{{- $declared = splitList "," $addresses | compact | len }}
{{- end }}
{{- $replicas := $s.replicas | default $declared | default (max 3 $kept) | int }}
{{- $formed := 0 }}
{{- if and .Release.IsUpgrade (or (not $s.present) (contains "-initial\"" (toJson $s.present.spec))) }}
{{- $found := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-initial") }}
{{- $formed = dig "data" "replicas" 0 $found }}
{{- /* Empty pods wait for all initial pods, so those cover every claim that may hold the data. */}}
{{- else if gt (int $kept) $replicas }}
{{- $formed = $kept }}
{{- end }}
{{- $_ := set $s "initialReplicas" ($s.initialReplicas | default $formed | int) }}
{{- $_ := set $s "replicas" $replicas }}
{{- $_ := set $s "declared" (int $declared) }}
{{- $_ := set $s "kept" (int $kept) }}
{{- end }}

{{/* Applies `global`, and sets `image.reference`. */}}
{{- define "raft-node.applyGlobals" -}}
{{- $s := .Settings }}
{{- $tag := $s.image.tag | default (print .Chart.AppVersion "-etcd") }}
{{- $image := $s.raftNodeImage | default (printf "%s:%s" $s.image.repository $tag) }}
{{- if and $s.global.imageRegistry (not (regexMatch "^(localhost|[^/]*[.:][^/]*)/" $image)) }}
{{- $image = printf "%s/%s" $s.global.imageRegistry $image }}
{{- end }}
{{- $_ := set $s.image "reference" $image }}
{{- $secrets := list }}
{{- range concat ($s.global.imagePullSecrets | default list) ($s.image.pullSecrets | default list) }}
{{- $secrets = append $secrets (kindIs "map" . | ternary . (dict "name" .)) }}
{{- end }}
{{- $_ := set $s.image "pullSecrets" (uniq $secrets) }}
{{- $classes := dict }}
{{- range dig "spec" "volumeClaimTemplates" list $s.present }}
{{- $_ := set $classes .metadata.name (get .spec "storageClassName") }}
{{- end }}
{{- range $claim, $values := dict "data" $s.persistence "backup" $s.backup }}
{{- /* Kubernetes does not let a StatefulSet change its class. */}}
{{- if and (not $values.storageClass) (or (not (hasKey $classes $claim)) (get $classes $claim)) }}
{{- $class := $s.global.storageClass | default $s.global.defaultStorageClass }}
{{- $_ := set $values "storageClass" $class }}
{{- end }}
{{- end }}
{{- end }}
