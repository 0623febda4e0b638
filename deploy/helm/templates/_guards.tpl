{{/*
Fails the rendering, before anything has changed, where an installation or an upgrade would leave a
cluster worse off, or would not do what the values ask for.
*/}}
{{- define "raft-node.guard" -}}
{{- include "raft-node.guardRemovedValues" . }}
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

{{/*
`bitnami` passes only where it has no effect, as with the defaults that the values of 0.7.0 carry.
To ignore any other setting would give the pods other claims or other addresses.
*/}}
{{- define "raft-node.guardRemovedValues" -}}
{{- $s := .Settings }}
{{- $isEnabled := ($s.bitnami).enabled }}
{{- $values := dict }}
{{- with ($s.bitnami).clusterDomain }}
{{- if not (has . (list "cluster.local" $s.clusterDomain)) }}{{ $_ := set $values "clusterDomain" . }}{{ end }}
{{- end }}
{{- $steps := "" }}
{{- if $isEnabled }}
{{- /* Under a wrong name, the pods then wait instead of forming an empty cluster. */}}
{{- $_ := set $values "env" (dict "RAFT_BOOTSTRAP" "never") }}
{{- if not $s.isDropIn }}
{{- $_ := include "raft-node.dropInValues" . | fromYaml | merge $values }}
{{- $steps = print "\nCheck that replicas is the number of members. The pods get other labels, so they must stop"
  " together: take steps 2 to 5 of \"From Bitnami's chart\" in deploy/helm/README.md." }}
{{- end }}
{{- end }}
{{- with $values }}
{{- $place := eq $.Chart.Name "raft-node" | ternary "" (printf " under `%s:`" $.Chart.Name) }}
{{- fail (print "bitnami." (empty $isEnabled | ternary "clusterDomain" "enabled") " no longer exists. Nothing was"
  " changed. To continue with the same claims and addresses, put all your values into a file (`helm get values`),"
  " remove bitnami from it, and merge in these values" $place "\n\n" (toYaml .) "\n" $steps) }}
{{- end }}
{{- end }}

{{/* `raftNodeImage`, and the values that keep its other defaults from changing a release. */}}
{{- define "raft-node.dropInValues" -}}
{{- $s := .Settings }}
raftNodeImage: {{ quote $s.image.reference }}
fullnameOverride: {{ include "raft-node.name" . | quote }}
replicas: {{ .Values.replicas | default $s.declared | default (max 3 (len $s.claims)) }}
resources: {{ toJson $s.resources }}
{{- if eq (int ($s.securityContext).runAsUser | default ($s.podSecurityContext).runAsUser | int) 65532 }}
containerSecurityContext: {runAsUser: 65532}
{{- end }}
{{- if not (include "raft-node.authSecret" .) }}
auth: {rbac: {create: false}}
{{- if not (or $s.networkPolicy.clients (eq $s.tls.client.clientAuth "required")) }}
networkPolicy: {clients: [{podSelector: {}}]}
{{- end }}
{{- end }}
{{- end }}

{{/* Pods with other names or paths would begin an empty cluster beside the data. */}}
{{- define "raft-node.guardLayout" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $service := dig "spec" "serviceName" "" $s.present }}
{{- $isOther := and $service (ne $service (include "raft-node.headless" .)) }}
{{- if $s.isDropIn }}
{{- if $isOther }}
{{- fail (print "the StatefulSet " $name " does not have the names of Bitnami's chart. To continue"
  " with its data, remove raftNodeImage, replicaCount and auth.rbac from the values") }}
{{- end }}
{{- else if or $isOther (and (has 0 $s.claims) (not (or $s.restore.file $s.restore.url))) }}
{{- fail (print $name " has the claims of Bitnami's chart. To continue with their data, set"
  " raftNodeImage (deploy/helm/README.md). To begin empty, choose another name, or delete that"
  " chart's release and claims") }}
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
{{- if and $wanted $isNew (without $s.claims ($s.isDropIn | ternary -1 0)) }}
{{- $claims := list }}
{{- range $s.claims }}
{{- $claims = append $claims (printf "data-%s-%d" (include "raft-node.name" $) .) }}
{{- end }}
{{- fail (print "restore would have no effect, because members keep the data on their claims. Restore"
  " into a release of another name. Or stop the pods, and give their data up with `kubectl --namespace "
  .Release.Namespace " delete pvc " (join " " $claims) "`") }}
{{- end }}
{{- end }}
