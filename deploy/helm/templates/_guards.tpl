{{/*
Fails the rendering, before anything has changed, where an installation or an upgrade would leave a
cluster worse off, or would not do what the values ask for.
*/}}
{{- define "raft-node.guard" -}}
{{- include "raft-node.guardLayout" . }}
{{- /* Neither the check nor the revert updates the StatefulSet. */}}
{{- if and .Settings.present (not (or .Settings.preflight .Settings.revertToEtcd)) }}
{{- include "raft-node.guardReplacement" . }}
{{- include "raft-node.guardShrink" . }}
{{- else if and .Release.IsUpgrade (not (or .Settings.present .Settings.claims)) }}
{{- include "raft-node.guardName" . }}
{{- end }}
{{- include "raft-node.guardRestore" . }}
{{- end }}

{{/* Pods with other names or paths would begin an empty cluster beside the data. */}}
{{- define "raft-node.guardLayout" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $service := dig "spec" "serviceName" "" $s.present }}
{{- $isOther := and $service (ne $service (include "raft-node.headless" .)) }}
{{- if $s.hasBitnamisNames }}
{{- if $isOther }}
{{- fail (print "the StatefulSet " $name " does not have the names of Bitnami's chart. To continue"
  " with its data, remove raftNodeImage, replicaCount, auth.rbac and bitnami from the values") }}
{{- end }}
{{- if and ($s.bitnami).enabled (or $s.restore.file $s.restore.url (not $s.persistence.enabled)) }}
{{- fail "bitnami.enabled continues on etcd's claims: it needs persistence, and excludes restore" }}
{{- end }}
{{- else if or $isOther (and (has 0 $s.claims) (not (or $s.restore.file $s.restore.url))) }}
{{- fail (print $name " has the claims of Bitnami's chart. To continue with their data, set"
  " raftNodeImage (deploy/helm/README.md), or keep bitnami.enabled in a release that has it. To begin"
  " empty, choose another name, or delete that chart's release and claims") }}
{{- end }}
{{- end }}

{{/* Under another name, Helm would delete etcd's StatefulSet, and an empty cluster would begin. */}}
{{- define "raft-node.guardName" -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $annotations := .metadata.annotations | default dict }}
{{- $isEtcd := contains `"mountPath":"/bitnami/etcd"` (first .spec.template.spec.containers | toJson) }}
{{- $isOfRelease := eq (get $annotations "meta.helm.sh/release-name") $.Release.Name }}
{{- if and $isEtcd $isOfRelease (not (get $annotations "helm.sh/resource-policy")) }}
{{- fail (print "this release runs etcd as " .metadata.name ", and the upgrade would begin an empty cluster as "
  (include "raft-node.name" $) ". To migrate etcd's data, set raftNodeImage, give a dependency the alias"
  " etcd, and keep nameOverride and fullnameOverride. To run both, annotate etcd's StatefulSet with"
  " helm.sh/resource-policy=keep") }}
{{- end }}
{{- end }}
{{- end }}

{{/*
etcd's pods must stop together (ADR 58), and a selector cannot change. Helm would change the
Services, and then fail on the StatefulSet.
*/}}
{{- define "raft-node.guardReplacement" -}}
{{- $selector := dict "matchLabels" (include "raft-node.selector" . | fromYaml) }}
{{- if or (include "raft-node.runsEtcd" .) (not (deepEqual .Settings.present.spec.selector $selector)) }}
{{- fail (print "the StatefulSet " (include "raft-node.name" .) " cannot be updated in place. Nothing was changed."
  " Check the new pods and stop the old pods first: see \"From Bitnami's chart\" in deploy/helm/README.md."
  " The value that renders the check is " (eq .Chart.Name "raft-node" | ternary "" (print .Chart.Name ".")) "preflight") }}
{{- end }}
{{- end }}

{{/* Kubernetes deletes the surplus pods even if their members cannot be removed. */}}
{{- define "raft-node.guardShrink" -}}
{{- $s := .Settings }}
{{- if and (lt $s.replicas $s.declared) (dig "status" "readyReplicas" 0 $s.present) }}
{{- $last := include "raft-node.lastPod" . }}
{{- if not (include "raft-node.isReady" (lookup "v1" "Pod" .Release.Namespace $last)) }}
{{- fail (print "the pod " $last " is to stay, and is not ready. Repair that pod before you shrink") }}
{{- end }}
{{- end }}
{{- end }}

{{/* A member with data ignores a backup. One that is left in the values does no harm. */}}
{{- define "raft-node.guardRestore" -}}
{{- $s := .Settings }}
{{- if ne (empty $s.restore.volume) (empty $s.restore.file) }}
{{- fail "restore.volume and restore.file, the path of the backup on that volume, need each other" }}
{{- end }}
{{- $wanted := get (include "raft-node.variables" . | fromYaml) "RAFT_RESTORE" }}
{{- $previous := "" }}
{{- range dig "spec" "template" "spec" "containers" list $s.present }}
{{- range .env }}{{ if eq .name "RAFT_RESTORE" }}{{ $previous = .value }}{{ end }}{{ end }}
{{- end }}
{{- $isCorrected := and $previous (not (dig "status" "readyReplicas" 0 $s.present)) }}
{{- $isNew := and (ne $wanted $previous) (not $isCorrected) (or $s.present .Release.IsInstall) }}
{{- if and $wanted $isNew (without $s.claims ($s.hasBitnamisNames | ternary -1 0)) }}
{{- $claims := list }}
{{- range $s.claims }}
{{- $claims = append $claims (printf "data-%s-%d" (include "raft-node.name" $) .) }}
{{- end }}
{{- fail (print "restore would have no effect, because members keep the data on their claims. Restore"
  " into a release of another name. Or stop the pods, and give their data up with `kubectl --namespace "
  .Release.Namespace " delete pvc " (join " " $claims) "`") }}
{{- end }}
{{- end }}
