{{- /*
One pod for each member. The pod runs the dry run, and needs no object that the upgrade creates
(ADR 58).
*/}}
{{- include "raft-node.resolve" . }}
{{- $s := .Settings }}
{{- if $s.preflight }}
{{- include "raft-node.guardPreflight" . }}
{{- $name := include "raft-node.name" . }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $hasPassword := and $s.isDropIn (dig "data" $s.auth.existingSecretKey "" $secret) }}
{{- $isPasswordNew := and $s.auth.rootPassword (not $hasPassword) }}
{{- $first := include "raft-node.firstOrdinal" . | int }}
{{- $ordinals := untilStep $first (add $first $s.replicas | int) 1 }}
{{- $addresses := list }}
{{- range $s.old.members | default $ordinals }}
{{- $addresses = append $addresses (include "raft-node.peerAddress" (list $ .)) }}
{{- end }}
{{- range $ordinal := $ordinals }}
{{- $member := printf "%s-%d" $name $ordinal }}
{{- $isScheduled := dig $member "spec" "nodeName" "" $s.old.pods }}
{{- $readsClaim := or (has $ordinal $s.old.members)
  (and $s.old.members $isScheduled (not $s.preflightClaims)) }}
{{- $pod := include "raft-node.taskPod" (list $ $member "check") | fromYaml }}
{{- $container := first $pod.spec.containers }}
{{- $_ := set $container "command" (list "raft-node" "etcd" "--check") }}
{{- $purpose := print "Runs the dry run, and writes to no claim."
  " The probes and the hook only show that a member's pod is admitted." }}
{{- $_ := merge $pod.metadata (dict "annotations" (dict "kubernetes.io/description" $purpose)) }}

{{- $values := dict "POD" $member "RAFT_POD_INITIAL_REPLICAS" "1"
  "RAFT_JOIN" (join "," $addresses) }}
{{- $isOmitted := dict "RAFT_ROOT_PASSWORD_FILE" $isPasswordNew
  "RAFT_ETCD_DATA_DIR" (not $readsClaim) }}
{{- $env := list }}
{{- range $container.env }}
{{- if hasKey $values .name }}
{{- $env = append $env (dict "name" .name "value" (get $values .name)) }}
{{- else if not (get $isOmitted .name) }}
{{- $env = append $env . }}
{{- end }}
{{- end }}
{{- $_ := set $container "env" $env }}
{{- range $pod.spec.volumes }}
{{- if and $isPasswordNew (eq .name "auth") }}{{ $_ := set .secret "optional" true }}{{ end }}
{{- end }}
{{- if and ($s.serviceAccount).create
  (not (lookup "v1" "ServiceAccount" $.Release.Namespace $pod.spec.serviceAccountName)) }}
{{- $_ := unset $pod.spec "serviceAccountName" }}
{{- end }}

{{- /* Kubernetes neither relabels nor hands over a read-only volume, so etcd keeps its access. */}}
{{- range $volume, $isClaim := dict "data" $s.persistence.enabled
  "backup" (and $s.backup.enabled (not $s.backup.volume)) }}
{{- $claim := dict "claimName" (print $volume "-" $member) "readOnly" true }}
{{- $source := dict "persistentVolumeClaim" $claim }}
{{- if not $readsClaim }}{{ $source = dict "emptyDir" dict }}{{ end }}
{{- if $isClaim }}
{{- $_ := set $pod.spec "volumes" (append $pod.spec.volumes (set $source "name" $volume)) }}
{{- end }}
{{- end }}
{{- $_ := set (first $container.volumeMounts) "readOnly" true }}
{{- if and $readsClaim $isScheduled }}
{{- $beside := dict "matchLabels" (dict "statefulset.kubernetes.io/pod-name" $member) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $beside }}
{{- $_ := set $pod.spec.affinity "podAffinity"
  (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- end }}

{{- /* The other containers are admitted and pulled, but must not do their work beside etcd. */}}
{{- if $s.passed.volumePermissions }}
{{- $init := omit (include "raft-node.volumePermissions" $ | fromYaml) "volumeMounts" }}
{{- $_ := set $pod.spec "initContainers" (list (set $init "command" (list "chown" "--version"))) }}
{{- end }}
{{- range concat ($s.passed.initContainers | default list) ($s.passed.containers | default list) }}
{{- $idle := omit . "args" "env" "lifecycle" "ports" "restartPolicy" }}
{{- $_ := set $idle "command" (list "true") }}
{{- $_ := set $pod.spec "containers" (append $pod.spec.containers $idle) }}
{{- end }}

{{- /* The hash keeps a check with other values or other members from counting. */}}
{{- $hash := toJson $pod | sha256sum | trunc 5 }}
{{- $_ := set $pod.metadata "name" (printf "%s-%s" $pod.metadata.name $hash) }}
---
{{ toYaml $pod }}
{{- end }}
{{- end }}
