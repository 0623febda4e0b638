{{/* Translates Bitnami's values for the members' pods. */}}

{{- define "raft-node.translatePod" -}}
{{- $s := .Settings }}
{{- $pod := $s.podSecurityContext | default dict }}
{{- $container := $s.containerSecurityContext | default dict }}
{{- /* Before version 6, one `securityContext` had the settings of both. */}}
{{- $_ := mergeOverwrite $pod (pick $s.securityContext "enabled" "fsGroup") }}
{{- $context := omit $s.securityContext "enabled" "fsGroup" }}
{{- if ne (toString $container.enabled) "false" }}
{{- range $key, $value := omit $container "enabled" }}{{ $_ := set $context $key $value }}{{ end }}
{{- end }}
{{- $assignsIds := include "raft-node.assignsIds" . }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- /* The user of Bitnami's image owns etcd's files. */}}
{{- if eq (get $pod . | int) 65532 }}{{ $_ := set $pod . 1001 }}{{ end }}
{{- if $assignsIds }}{{ $_ := unset $pod . }}{{ $_ := unset $context . }}{{ end }}
{{- end }}
{{- if eq (toString $pod.enabled) "false" }}{{ $_ := unset $pod "fsGroup" }}{{ end }}
{{- if has "0" (list (toString $pod.runAsUser) (toString $context.runAsUser)) }}
{{- $_ := unset $pod "runAsNonRoot" }}
{{- end }}
{{- $_ := set $s "podSecurityContext" (omit $pod "enabled") }}
{{- $_ := set $s "securityContext" $context }}
{{- if eq (toString $s.podAntiAffinityPreset) "hard" }}{{ $_ := set $s "antiAffinity" "required" }}{{ end }}
{{- with $s.nodeAffinityPreset }}
{{- $term := dict "matchExpressions" (list (dict "key" .key "operator" "In" "values" .values)) }}
{{- $_ := set $s.passed "nodeAffinity" (get (dict
  "hard" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" (list $term)))
  "soft" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 1 "preference" $term)))
  ) (toString .type)) }}
{{- end }}
{{- /* A short period would end a pod that the quorum needs. */}}
{{- if lt (int $s.terminationGracePeriodSeconds) 300 }}
{{- if $s.terminationGracePeriodSeconds }}
{{- $_ := set $s "ignored" (append $s.ignored "terminationGracePeriodSeconds below 300") }}
{{- end }}
{{- $_ := unset $s "terminationGracePeriodSeconds" }}
{{- end }}
{{- $_ := set $s.passed "pod" (pick $s "schedulerName" "runtimeClassName" "hostAliases" "shareProcessNamespace") }}
{{- $_ := set $s.passed "mountsToken" (eq (toString $s.automountServiceAccountToken) "true") }}
{{- $_ := set $s.passed "initContainers" $s.initContainers }}
{{- $_ := set $s.passed "containers" $s.sidecars }}
{{- $_ := set $s "podLabels" (merge ($s.podLabels | default dict) $s.passed.labels (include "raft-node.labels" . | fromYaml)) }}
{{- /* Bitnami's pods have this volume, and users mount it. */}}
{{- $scratch := `"name":"empty-dir"` }}
{{- if and (contains $scratch (list $s.sidecars $s.initContainers $s.extraVolumeMounts | toJson)) (not (contains $scratch (toJson $s.extraVolumes))) }}
{{- $_ := set $s "extraVolumes" (append ($s.extraVolumes | default list) (dict "name" "empty-dir" "emptyDir" dict)) }}
{{- end }}
{{- end }}

{{/* Takes the name of one of Bitnami's presets. The result is empty for `none`. */}}
{{- define "raft-node.preset" -}}
{{- $presets := fromYaml `
nano:    {requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 150m, memory: 192Mi}}
micro:   {requests: {cpu: 250m, memory: 256Mi}, limits: {cpu: 375m, memory: 384Mi}}
small:   {requests: {cpu: 500m, memory: 512Mi}, limits: {cpu: 750m, memory: 768Mi}}
medium:  {requests: {cpu: 500m, memory: 1Gi},   limits: {cpu: 750m, memory: 1536Mi}}
large:   {requests: {cpu: 1,    memory: 2Gi},   limits: {cpu: 1500m, memory: 3Gi}}
xlarge:  {requests: {cpu: 1,    memory: 3Gi},   limits: {cpu: 3,    memory: 6Gi}}
2xlarge: {requests: {cpu: 1,    memory: 3Gi},   limits: {cpu: 6,    memory: 12Gi}}` }}
{{- $name := . | default "none" | toString }}
{{- if hasKey $presets $name }}
{{- $storage := fromYaml "{requests: {ephemeral-storage: 50Mi}, limits: {ephemeral-storage: 2Gi}}" }}
{{- merge (get $presets $name) $storage | toJson }}
{{- else if ne $name "none" }}
{{- fail (printf "resourcesPreset is %q: choose none, %s" $name (keys $presets | sortAlpha | join ", ")) }}
{{- end }}
{{- end }}

{{/*
There is no default limit, because etcd's data may need more than any default. For the same reason,
a release whose annotation `ignored-preset` names its preset has no limit until the preset changes.
*/}}
{{- define "raft-node.translateResources" -}}
{{- $s := .Settings }}
{{- if not $s.resources }}
{{- $resources := include "raft-node.preset" $s.resourcesPreset | fromYaml }}
{{- $ignored := dig "metadata" "annotations" "raft-node/ignored-preset" "" $s.present }}
{{- if and $resources (eq $ignored $s.resourcesPreset) }}
{{- $_ := set $s "ignoredPreset" $s.resourcesPreset }}
{{- $_ := set $s "ignored" (append $s.ignored "resourcesPreset") }}
{{- $resources = dict }}
{{- end }}
{{- $_ := set $s "resources" ($resources | default (fromYaml "requests: {cpu: 100m, memory: 256Mi}")) }}
{{- end }}
{{- end }}

{{- define "raft-node.translateVolumePermissions" -}}
{{- $s := .Settings }}
{{- $given := $s.volumePermissions | default dict }}
{{- $ids := hasKey $s.securityContext "runAsUser" | ternary $s.securityContext $s.podSecurityContext }}
{{- /* Without a user, OpenShift assigns one, and admits no root. */}}
{{- if and $given.enabled $s.persistence.enabled (hasKey $ids "runAsUser") }}
{{- $owner := int $ids.runAsUser | toString }}
{{- with $s.podSecurityContext.fsGroup }}{{ $owner = printf "%s:%d" $owner (int .) }}{{ end }}
{{- /* The member's own resources add nothing to what a quota charges for the pod. */}}
{{- $resources := include "raft-node.preset" $given.resourcesPreset | fromYaml | default $s.resources }}
{{- if or ($given.resources).limits ($given.resources).requests }}{{ $resources = $given.resources }}{{ end }}
{{- $_ := set $s.passed "volumePermissions" (dict "owner" $owner "resources" $resources) }}
{{- end }}
{{- end }}
