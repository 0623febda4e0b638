{{- include "raft-node.resolve" . }}
{{- $s := .Settings }}
{{- if $s.revertToEtcd }}
{{- $name := include "raft-node.name" . }}
{{- if or .Release.IsUpgrade (not (and $s.isDropIn $s.persistence.enabled)) }}
{{- fail (print "revertToEtcd is only for `helm template`, with the values of a release on"
  " Bitnami's claims: see \"Revert to etcd\" in deploy/helm/README.md") }}
{{- end }}
{{- if include "raft-node.runsEtcd" . }}
{{- fail (print $name " is etcd's, so there is nothing to revert:"
  " see \"Rollback\" in deploy/helm/README.md") }}
{{- end }}
{{- if gt $s.declared $s.replicas }}
{{- fail (print $name " has " $s.declared " members, and these values would revert " $s.replicas
  ". Scale to the number of members that etcd had, and put that number into the values") }}
{{- end }}
{{- /* A dry run pulls no image, so only the image of a ready member is known to work. */}}
{{- $images := list }}
{{- range until $s.replicas }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- if include "raft-node.isReady" $pod }}
{{- $images = append $images (first $pod.spec.containers).image }}
{{- end }}
{{- end }}
{{- if and $images (not (has $s.image.reference $images)) }}
{{- fail (print "the ready members run " (first $images) ", and these values name "
  $s.image.reference ". Put the members' image into the values") }}
{{- end }}
{{- range until $s.replicas }}
{{- $member := printf "%s-%d" $name . }}
{{- $pod := include "raft-node.taskPod" (list $ $member "revert") | fromYaml }}
{{- $container := omit (first $pod.spec.containers) "env" "envFrom" }}
{{- $_ := set $container "command"
  (list "raft-node" "etcd" "--revert" "--name" $member "--data-dir" "/data/data") }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "data" "mountPath" "/data")) }}
{{- $_ := set $pod.spec "containers" (list $container) }}
{{- $claim := dict "claimName" (print "data-" $member) }}
{{- $_ := set $pod.spec "volumes" (list (dict "name" "data" "persistentVolumeClaim" $claim)) }}
---
{{ toYaml $pod }}
{{- end }}
{{- end }}
