{{/*
Fails every upgrade over etcd's StatefulSet, because etcd's pods must stop together (ADR 58). The
message names what would keep the members from starting, or else has the commands for the migration.
*/}}
{{- define "raft-node.guardMigration" -}}
{{- include "raft-node.findEtcd" . }}
{{- $name := include "raft-node.name" . }}
{{- with print (include "raft-node.podFaults" .) (include "raft-node.objectFaults" .) (include "raft-node.quotaFaults" .) }}
{{- $place := eq $.Chart.Name "raft-node" | ternary "" (printf " All values are under `%s:`." $.Chart.Name) }}
{{- fail (print "raft-node could not replace " $name ". Nothing was changed: leave etcd running, remove"
  " these causes, and repeat the upgrade." $place "\n" (replace "\n" "\n  - " .) "\n") }}
{{- end }}
{{- fail (include "raft-node.migrationSteps" .) }}
{{- end }}

{{/* Sets `.Settings.etcd`. A StatefulSet that is scaled to 0 stands for `replicas` members. */}}
{{- define "raft-node.findEtcd" -}}
{{- $s := .Settings }}
{{- $spec := $s.present.spec }}
{{- $etcd := dict "names" list "pods" dict "container" (first $spec.template.spec.containers)
  "hasClaims" $spec.volumeClaimTemplates "limitRange" (include "raft-node.limitRange" . | fromYaml) }}
{{- range $spec.replicas | default $s.replicas | int | until }}
{{- $name := printf "%s-%d" (include "raft-node.name" $) . }}
{{- $_ := set $etcd "names" (append $etcd.names $name) }}
{{- with lookup "v1" "Pod" $.Release.Namespace $name }}
{{- $_ := set $etcd.pods $name . }}
{{- $_ := set $etcd.container "resources" (first .spec.containers).resources }}
{{- range .status.containerStatuses }}
{{- if and (eq .name $etcd.container.name) .state.running }}{{ $_ := set $etcd "isRunning" true }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $s "etcd" $etcd }}
{{- end }}

{{/* One line for each fault. If no etcd runs, as without its image, the claims alone decide. */}}
{{- define "raft-node.podFaults" -}}
{{- $s := .Settings }}
{{- $count := len $s.etcd.names }}
{{- if lt $s.replicas $count }}
etcd has {{ $count }} members, and the import needs them. Upgrade with replicaCount={{ $count }}, and shrink afterwards.
{{- end }}
{{- if and $s.etcd.hasClaims (not $s.persistence.enabled) }}
The members would not mount etcd's claims. Set persistence.enabled=true.
{{- end }}
{{- range $s.etcd.container.env }}
{{- if and (eq .name "ETCD_CLUSTER_DOMAIN") (ne .value (include "raft-node.domain" $)) }}
etcd's pods are in the domain {{ .value }}. Keep clusterDomain as it was.
{{- end }}
{{- end }}
{{- $nodes := list }}
{{- range $name := $s.etcd.isRunning | empty | ternary list $s.etcd.names }}
{{- $pod := get $s.etcd.pods $name | default dict }}
{{- if not (include "raft-node.isReady" $pod) }}
The pod {{ $name }} is not ready, and the import needs every voter. Repair the pod: see "A broken pod of etcd" in deploy/helm/README.md.
{{- else if and ((first $pod.spec.containers).lifecycle).preStop (not ($s.etcd.container.lifecycle).preStop) }}
The pod {{ $name }} still has the hook that removes its member. Finish the update of etcd's pods.
{{- end }}
{{- $nodes = append $nodes (dig "spec" "nodeName" $name $pod) }}
{{- end }}
{{- if and (eq $s.antiAffinity "required") (not $s.affinity) (ne (len $nodes) (len (uniq $nodes))) }}
Two of etcd's pods share a node. Set podAntiAffinityPreset=soft and antiAffinity=preferred until after the migration.
{{- end }}
{{- end }}

{{/* One line for each object that the members would lack, and whose lack the check's pod cannot show. */}}
{{- define "raft-node.objectFaults" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- $namespace := .Release.Namespace }}
{{- with and (not ($s.serviceAccount).create) (include "raft-node.serviceAccount" .) }}
{{- if include "raft-node.isOfEtcdsChart" (list $ "ServiceAccount" .) }}
The upgrade would delete the ServiceAccount {{ . }}. Set serviceAccount.create=true.
{{- end }}
{{- end }}
{{- range list $s.auth.existingSecret (include "raft-node.clientSecret" .) (include "raft-node.peerSecret" .) | compact | uniq }}
{{- if not (lookup "v1" "Secret" $namespace .) }}
The Secret {{ . }} does not exist. Create it. If an issuerRef is to create it, use an existingSecret until after the migration.
{{- else if include "raft-node.isOfEtcdsChart" (list $ "Secret" .) }}
The upgrade would delete the Secret {{ . }}. Annotate it with helm.sh/resource-policy=keep.
{{- end }}
{{- end }}
{{- with and $s.isDropIn $s.auth.rootPassword (lookup "v1" "Secret" $namespace $name | dig "data" $s.auth.existingSecretKey "") }}
{{- if ne (b64dec .) $s.auth.rootPassword }}
The upgrade would replace the password in the Secret {{ $name }}, and not root's. Keep that password until after the migration.
{{- end }}
{{- end }}
{{- if and $s.auth.isGenerated .Release.IsInstall }}
Only `helm upgrade` keeps a generated password. Put root's password into auth.rbac.rootPassword or auth.rbac.existingSecret.
{{- end }}
{{- if and $s.backup.enabled (not $s.backup.volume) (not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "backup-%s-0" $name))) }}
The claims for backups do not exist, and might not bind. Set backup.volume, or enable backup after the migration.
{{- end }}
{{- if and (or $s.serviceMonitor.enabled $s.passed.podMonitor) (not (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1")) }}
The Prometheus operator is not installed. Disable serviceMonitor and metrics.podMonitor.
{{- end }}
{{- if and $s.networkPolicy.enabled (not $s.passed.egress) }}
{{- $policies := list }}
{{- range (lookup "networking.k8s.io/v1" "NetworkPolicy" $namespace "").items }}
{{- $isForAll := not (or .spec.podSelector.matchLabels .spec.podSelector.matchExpressions) }}
{{- if and (has "Egress" .spec.policyTypes) (or $isForAll (eq .metadata.name $name)) }}{{ $policies = append $policies .metadata.name }}{{ end }}
{{- end }}
{{- if and (has $name $policies) (without $policies $name) }}
The NetworkPolicy {{ without $policies $name | first }} could keep the members apart. Set networkPolicy.allowExternalEgress to true or false.
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a list: the chart's context, a kind and a name. Empty unless Helm would delete that object. */}}
{{- define "raft-node.isOfEtcdsChart" -}}
{{- $chart := first . }}
{{- $metadata := lookup "v1" (index . 1) $chart.Release.Namespace (last .) | dig "metadata" dict }}
{{- $release := include "raft-node.release" $chart | fromYaml }}
{{- $labels := pick ($metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- if and (deepEqual $labels $release) (not (dig "annotations" "helm.sh/resource-policy" "" $metadata)) }}yes{{ end }}
{{- end }}
