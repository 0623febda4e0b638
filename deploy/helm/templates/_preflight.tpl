{{/* Refuses to render the check if a lookup shows a fault that the check's pods cannot show (ADR 58). */}}
{{- define "raft-node.guardPreflight" -}}
{{- $name := include "raft-node.name" . }}
{{- if or .Release.IsUpgrade (not .Settings.present) }}
{{- fail (print "preflight is only for `helm template --dry-run=server`, and needs the StatefulSet " $name
  ". Check the release's name and namespace, and keep nameOverride and fullnameOverride") }}
{{- end }}
{{- include "raft-node.findOldPods" . }}
{{- with print (include "raft-node.podFaults" .) (include "raft-node.objectFaults" .) (include "raft-node.countFaults" .) }}
{{- $place := eq $.Chart.Name "raft-node" | ternary "" (printf " All values are under `%s:`." $.Chart.Name) }}
{{- fail (print "raft-node could not replace " $name ". Nothing was changed: leave the pods running, remove"
  " these causes, and render the check again." $place "\n" (replace "\n" "\n  - " .) "\n") }}
{{- end }}
{{- end }}

{{/*
Sets `.Settings.old`. Its `members` are the ordinals that the check takes for etcd's members. The
dry run verifies that choice against the member list on each of their claims.
*/}}
{{- define "raft-node.findOldPods" -}}
{{- $s := .Settings }}
{{- $first := include "raft-node.firstOrdinal" . | int }}
{{- /* A StatefulSet that is scaled to 0 stands for `replicas` pods. */}}
{{- $all := untilStep $first ($s.present.spec.replicas | default $s.replicas | add $first | int) 1 }}
{{- $old := dict "count" (len $all) "pods" dict "isOfHelm" (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $s.present) }}
{{- $ready := list }}
{{- $named := list }}
{{- range $s.preflightClaims }}{{ $named = append $named (int .) }}{{ end }}
{{- range $ordinal := $all }}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" (include "raft-node.name" $) $ordinal) }}
{{- $_ := set $old.pods .metadata.name . }}
{{- if include "raft-node.isReady" . }}{{ $ready = append $ready $ordinal }}{{ end }}
{{- end }}
{{- end }}
{{- $isImport := and (include "raft-node.runsEtcd" .) $s.present.spec.volumeClaimTemplates }}
{{- $members := kindIs "slice" $s.preflightClaims | ternary $named ($ready | default $all) }}
{{- $_ := set $old "members" (empty $isImport | ternary list $members) }}
{{- $_ := set $old "areAllReady" (eq (len $ready) (len $all)) }}
{{- $_ := set $s "old" $old }}
{{- end }}

{{/* One line for each fault of the StatefulSet that exists, or of its pods. */}}
{{- define "raft-node.podFaults" -}}
{{- $s := .Settings }}
{{- $spec := $s.present.spec }}
{{- $container := first $spec.template.spec.containers }}
{{- $patch := printf "kubectl --namespace %s patch statefulset %s --type=json --patch=" .Release.Namespace (include "raft-node.name" .) }}
{{- if lt $s.replicas $s.old.count }}
The StatefulSet has {{ $s.old.count }} pods, whose claims may all be needed. Keep that number, and shrink afterwards.
{{- end }}
{{- range $s.old.members }}
{{- if ge . $s.old.count }}
preflightClaims names pod {{ . }}, which the StatefulSet does not have. Name only etcd's pods.
{{- end }}
{{- end }}
{{- if and $spec.volumeClaimTemplates (not $s.persistence.enabled) }}
The members would not mount the claims. Set persistence.enabled=true.
{{- else if not (or $spec.volumeClaimTemplates $s.restore.file $s.restore.url (kindIs "slice" $s.preflightClaims)) }}
The pods have no claims, so their data would be lost. Set restore to a backup, or set preflightClaims to [] to begin empty.
{{- end }}
{{- if eq (dig "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" $spec) "Delete" }}
The claims would be deleted with the StatefulSet. Run: {{ $patch }}'[{"op":"remove","path":"/spec/persistentVolumeClaimRetentionPolicy"}]'
{{- end }}
{{- range $container.env }}
{{- if and (eq .name "ETCD_CLUSTER_DOMAIN") (ne .value (include "raft-node.domain" $)) }}
etcd's pods are in the domain {{ .value }}. Keep clusterDomain as it was.
{{- end }}
{{- end }}
{{- $nodes := list }}
{{- $hooked := list }}
{{- range $name, $pod := $s.old.pods }}
{{- $nodes = append $nodes ($pod.spec.nodeName | default $name) }}
{{- if ((first $pod.spec.containers).lifecycle).preStop }}{{ $hooked = append $hooked $name }}{{ end }}
{{- end }}
{{- /* The update that removes the hook never ends beside an unready pod. The import repairs what the hook does. */}}
{{- if and $hooked (include "raft-node.runsEtcd" .) $s.old.areAllReady (gt $s.old.count 1) }}
The hook in {{ join ", " $hooked }} removes the member of a pod that stops. Remove the hook, and wait until the pods are updated.
{{- if ($container.lifecycle).preStop }} Run: {{ $patch }}'[{"op":"remove","path":"/spec/template/spec/containers/0/lifecycle"}]'{{ end }}
{{- end }}
{{- if and (eq $s.antiAffinity "required") (not $s.affinity) (ne (len $nodes) (len (uniq $nodes))) }}
Two of the pods share a node. Set podAntiAffinityPreset=soft and antiAffinity=preferred until after the migration.
{{- end }}
{{- end }}

{{/* One line for each object that the members would lack, and whose lack the check's pods cannot show. */}}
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
{{- if and $s.auth.isGenerated (not $s.old.isOfHelm) }}
Only `helm upgrade` keeps a generated password. Put root's password into auth.rbac.rootPassword or auth.rbac.existingSecret.
{{- end }}
{{- if and $s.backup.enabled (not $s.backup.volume) (not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "backup-%s-%s" $name (include "raft-node.firstOrdinal" .)))) }}
The claims for backups do not exist, and might not bind. Set backup.volume, or enable backup after the migration.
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
{{- if and (include "raft-node.runsEtcd" $chart) (deepEqual $labels $release) (not (dig "annotations" "helm.sh/resource-policy" "" $metadata)) }}yes{{ end }}
{{- end }}

{{/*
One line for each quota on objects that the upgrade would exceed. A dry run cannot answer that,
because Kubernetes charges each object of a dry run alone.
*/}}
{{- define "raft-node.countFaults" -}}
{{- $s := .Settings }}
{{- $name := include "raft-node.name" . }}
{{- /* Helm stores the upgrade in a Secret, and a `helm rollback` in another. */}}
{{- $added := dict "secrets" (empty $s.old.isOfHelm | ternary 0 2) }}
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
{{- range $quota := (lookup "v1" "ResourceQuota" .Release.Namespace "").items }}
{{- range $key, $hard := $quota.spec.hard }}
{{- $more := get $added (trimPrefix "count/" $key) }}
{{- $lack := sub (dig "status" "used" $key 0 $quota | add $more) $hard }}
{{- /* Kubernetes writes 1000 as 1k. */}}
{{- if and $more (regexMatch "^[0-9]+$" $hard) (gt $lack 0) }}
The quota {{ $quota.metadata.name }} has no room for the migration. Raise its {{ $key }} by {{ $lack }}.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
