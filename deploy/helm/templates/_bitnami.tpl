{{/*
Translates the values of Bitnami's etcd chart into `.Settings`. Only the files `_bitnami*.tpl` know
those values.
*/}}
{{- define "raft-node.translate" -}}
{{- $s := .Settings }}
{{- if and (eq .Chart.Name "raft-node") (not $s.raftNodeImage) }}
{{- fail (print "replicaCount and auth.rbac are values of Bitnami's chart. Set replicas and"
  " auth.rootPassword instead, or set raftNodeImage to stand in for that chart") }}
{{- end }}
{{- include "raft-node.evaluate" (list . $s "affinity" "nodeSelector" "tolerations"
  "topologySpreadConstraints" "podLabels" "podAnnotations" "commonLabels" "commonAnnotations"
  "extraEnvVars" "extraVolumes" "extraVolumeMounts" "initContainers" "sidecars" "hostAliases") }}
{{- include "raft-node.translateTls" . }}
{{- include "raft-node.refuseUnsafe" . }}
{{- include "raft-node.listIgnored" . }}
{{- $_ := set $s "replicas" ($s.replicas | default $s.replicaCount | default 1) }}
{{- if gt (int $s.replicas) 9 }}{{ fail "a cluster has at most 9 members: lower replicaCount" }}{{ end }}
{{- $_ := set $s.passed "labels" ($s.commonLabels | default dict) }}
{{- $_ := set $s.passed "annotations" ($s.commonAnnotations | default dict) }}
{{- include "raft-node.translateImage" . }}
{{- include "raft-node.translateLogin" . }}
{{- include "raft-node.translateVariables" . }}
{{- include "raft-node.translatePod" . }}
{{- include "raft-node.translateResources" . }}
{{- include "raft-node.translateVolumePermissions" . }}
{{- include "raft-node.translateService" . }}
{{- include "raft-node.translateNetworkPolicy" . }}
{{- include "raft-node.translateMetrics" . }}
{{- include "raft-node.translateObjects" . }}
{{- end }}

{{/*
Takes a list: the chart's context, a map, and some of its keys. Bitnami's chart evaluates those
values as templates, and also takes them as text.
*/}}
{{- define "raft-node.evaluate" -}}
{{- $values := index . 1 }}
{{- range $key := slice . 2 }}
{{- with get $values $key }}
{{- $text := tpl (kindIs "string" . | ternary . (toYaml .)) (first $) }}
{{- $_ := set $values $key (print "value:" (nindent 2 $text) | fromYaml).value }}
{{- else }}
{{- $_ := unset $values $key }}
{{- end }}
{{- end }}
{{- end }}

{{/* Values without which the cluster would be less secure, or lose data. */}}
{{- define "raft-node.refuseUnsafe" -}}
{{- $s := .Settings }}
{{- $client := $s.auth.client | default dict }}
{{- $peer := $s.auth.peer | default dict }}
{{- $ports := $s.containerPorts | default dict }}
{{- $secret := "to a Secret with tls.crt, tls.key and ca.crt, or its issuerRef" }}
{{- $variables := "remove it, and set its variables in env or envFrom, under this chart's names (docs/etcd-flags.md)" }}
{{- $faults := list }}
{{- range list
  (list "auth.client.secureTransport" (and $client.secureTransport (not (include "raft-node.clientSecret" .)))
    (print "also set tls.client.existingSecret " $secret))
  (list "auth.client.enableAuthentication or caFilename"
    (and $client.secureTransport (or $client.enableAuthentication $client.caFilename) (ne $s.tls.client.clientAuth "required"))
    "also set tls.client.clientAuth=required")
  (list "auth.peer.secureTransport" (and $peer.secureTransport (not $peer.useAutoTLS) (not (include "raft-node.peerSecret" .)))
    (print "also set tls.peer.existingSecret " $secret))
  (list "disasterRecovery.enabled" ($s.disasterRecovery).enabled
    "set it to false, and set backup.enabled or archive.url. Copy the snapshots first: an upgrade deletes their claim")
  (list "startFromSnapshot.enabled" ($s.startFromSnapshot).enabled
    "set it to false. To begin with a backup, set restore.volume and restore.file")
  (list "configuration" $s.configuration $variables)
  (list "existingConfigmap" $s.existingConfigmap $variables)
  (list "extraEnvVarsCM" $s.extraEnvVarsCM $variables)
  (list "extraEnvVarsSecret" $s.extraEnvVarsSecret $variables)
  (list "command or args" (or $s.command $s.args) $variables)
  (list "extraVolumeClaimTemplates" $s.extraVolumeClaimTemplates "remove it: a member has one volume")
  (list "containerPorts" (or (ne (int ($ports.client | default 2379)) 2379) (ne (int ($ports.peer | default 2380)) 2380))
    "remove it, and restore a backup into a new release: the members' ports are 2379 and 2380")
  (list "namespaceOverride" (and .Release.IsUpgrade (not $s.present) $s.namespaceOverride (ne $s.namespaceOverride .Release.Namespace))
    "restore a backup into a new release in that namespace: the members run in the release's namespace")
  (list "replicaCount=0" (eq (toString $s.replicaCount) "0")
    "keep the number of members, and stop their pods with `kubectl scale statefulset NAME --replicas=0`") }}
{{- if index . 1 }}{{ $faults = append $faults (printf "%s: %s" (first .) (last .)) }}{{ end }}
{{- end }}
{{- $unsafe := "^ETCD_.*(TLS|CERT|KEY_FILE|CA_FILE|CRL|CIPHER|AUTH_TOKEN$|PASSWORD|WHITELIST|_DIR$|CONFIG_FILE|FORCE_NEW)" }}
{{- range $s.extraEnvVars }}
{{- $isOn := or .valueFrom (not (has (.value | default "" | toString | lower) (list "" "no" "false"))) }}
{{- if and $isOn (or (regexMatch $unsafe .name) (regexMatch "^ETCD_(START_FROM_SNAPSHOT|DISASTER_RECOVERY)$" .name)) }}
{{- $remedy := "remove it, and use tls, auth.rbac, backup, restore or env (docs/etcd-flags.md)" }}
{{- $faults = append $faults (printf "%s in extraEnvVars: %s" .name $remedy) }}
{{- end }}
{{- end }}
{{- with $faults }}
{{- $place := eq $.Chart.Name "raft-node" | ternary "" (printf ". All values are under `%s:`" $.Chart.Name) }}
{{- fail (print "raft-node cannot honour these values of Bitnami's chart" $place "\n  " (join "\n  " .) "\n") }}
{{- end }}
{{- end }}

{{/* Sets `ignored`, for the notes. It includes the values that only the parent reads. */}}
{{- define "raft-node.listIgnored" -}}
{{- $known := dict
  "" `enabled global raftNodeImage replicas initialReplicas replicaCount nameOverride fullnameOverride
    clusterDomain bitnami resources backup archive restore env envFrom extraEnvVars extraVolumes
    extraVolumeMounts extraDeploy initContainers sidecars autoCompactionMode autoCompactionRetention
    logLevel serviceMonitor prometheusRule podDisruptionBudget minReadySeconds
    terminationGracePeriodSeconds antiAffinity affinity podAntiAffinityPreset nodeAffinityPreset
    nodeSelector tolerations topologySpreadConstraints priorityClassName schedulerName
    runtimeClassName podLabels commonLabels podAnnotations podSecurityContext securityContext
    containerSecurityContext resourcesPreset commonAnnotations hostAliases shareProcessNamespace
    automountServiceAccountToken containerPorts preflightClaims`
  "auth" "rootPassword existingSecret existingSecretKey rbac client peer"
  "tls" "client peer"
  "image" "pullPolicy pullSecrets"
  "persistence" "enabled size storageClass accessModes annotations labels selector"
  "service" `type annotations port peerPort ports nodePorts clusterIP loadBalancerIP loadBalancerClass
    loadBalancerSourceRanges externalTrafficPolicy externalIPs sessionAffinity sessionAffinityConfig
    extraPorts clientPortNameOverride peerPortNameOverride headless`
  "serviceAccount" "create name annotations"
  "networkPolicy" `enabled clients allowExternal allowExternalEgress extraIngress extraEgress
    ingressNSMatchLabels ingressNSPodMatchLabels`
  "volumePermissions" "enabled resources resourcesPreset"
  "metrics" "enabled useSeparateEndpoint podMonitor"
  "pdb" "create" }}
{{- if contains "raft-node" (.Values.image.repository | default "" | base) }}
{{- $_ := set $known "image" "pullPolicy pullSecrets registry repository tag" }}
{{- end }}
{{- $ignored := list }}
{{- range $parent, $names := $known }}
{{- range $key, $value := empty $parent | ternary $.Values (get $.Values $parent) | default dict }}
{{- if and $value (not (has $key (regexSplit "\\s+" $names -1))) (or $parent (not (hasKey $known $key))) }}
{{- $ignored = append $ignored (print $parent "." $key | trimPrefix ".") }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set .Settings "ignored" $ignored }}
{{- end }}

{{- define "raft-node.translateNames" -}}
{{- $s := .Settings }}
{{- $chart := dict "Name" (eq .Chart.Name "raft-node" | ternary "etcd" .Chart.Name) }}
{{- $name := include "common.names.fullname" (dict "Values" $s "Chart" $chart "Release" .Release) }}
{{- $_ := set $s "fullnameOverride" $name }}
{{- $_ := set $s "app" (dict "name" ($s.nameOverride | default $chart.Name) "component" "etcd") }}
{{- end }}

{{/* The parent's `image` names an image of etcd, in whole or by its tag alone. */}}
{{- define "raft-node.translateImage" -}}
{{- $s := .Settings }}
{{- if not (contains "raft-node" ($s.image.repository | default "" | base)) }}
{{- $_ := set $s.image "repository" "raft-node" }}
{{- $_ := set $s.image "tag" "" }}
{{- else if regexMatch "^v?3\\." (toString $s.image.tag) }}
{{- $_ := set $s.image "tag" "" }}
{{- $_ := set $s "ignored" (append $s.ignored "image.tag") }}
{{- else if and $s.image.registry (ne $s.image.registry "docker.io") }}
{{- $_ := set $s.image "repository" (print $s.image.registry "/" $s.image.repository) }}
{{- end }}
{{- end }}

{{/*
Authentication is on unless `create` is false. Before version 6.13, `enabled` turned it off, and now
it does not: so that counts only where there is no password.
*/}}
{{- define "raft-node.translateLogin" -}}
{{- $auth := .Settings.auth }}
{{- $rbac := $auth.rbac | default dict }}
{{- $key := "etcd-root-password" }}
{{- $isOwn := or $auth.rootPassword $auth.existingSecret }}
{{- $isOn := or $rbac.create $rbac.enabled (not (kindIs "bool" $rbac.create)) }}
{{- $password := $rbac.rootPassword | default "" }}
{{- $password = kindIs "string" $password | ternary $password (toJson $password) }}
{{- if and $isOn (not (or $isOwn $password $rbac.existingSecret)) }}
{{- $present := lookup "v1" "Secret" .Release.Namespace (include "raft-node.name" .) }}
{{- $password = dig "data" $key "" $present | b64dec }}
{{- $isOn = or $password $rbac.create (ne (toString $rbac.enabled) "false") }}
{{- $_ := set $auth "isGenerated" $isOn }}
{{- end }}
{{- if and (not (or $isOn $isOwn)) (eq (toString $rbac.allowNoneAuthentication) "false") }}
{{- fail "auth.rbac.allowNoneAuthentication is false: set auth.rbac.create to true" }}
{{- end }}
{{- if and $isOn (not $isOwn) }}
{{- if $rbac.existingSecret }}
{{- $_ := set $auth "existingSecret" (tpl $rbac.existingSecret .) }}
{{- $key = $rbac.existingSecretPasswordKey | default $key }}
{{- else }}
{{- $_ := set $auth "rootPassword" ($password | default (randAlphaNum 20)) }}
{{- end }}
{{- $_ := set $auth "existingSecretKey" $key }}
{{- else if $auth.rootPassword }}
{{- $_ := set $auth "existingSecretKey" $key }}
{{- end }}
{{- end }}

{{/* Bitnami's Secrets have keys of the user's choice. This chart's own `tls` wins. */}}
{{- define "raft-node.translateTls" -}}
{{- $s := .Settings }}
{{- $env := dict }}
{{- range $port, $theirs := pick $s.auth "client" "peer" }}
{{- $own := get $s.tls $port }}
{{- if and ($theirs).secureTransport (not (or $own.existingSecret $own.issuerRef)) }}
{{- $secret := tpl ($theirs.existingSecret | default "") $ }}
{{- $ca := dict "key" ($theirs.caFilename | default "ca.crt") "path" "ca.crt" }}
{{- $pair := list
  (dict "key" ($theirs.certFilename | default "cert.pem") "path" "tls.crt")
  (dict "key" ($theirs.certKeyFilename | default "key.pem") "path" "tls.key") }}
{{- if $theirs.useAutoTLS }}
{{- if eq $port "peer" }}{{ $_ := set $env "RAFT_PEER_TLS_SELF_SIGNED" "true" }}{{ end }}
{{- else if eq $port "peer" }}
{{- $_ := mergeOverwrite $own (dict "existingSecret" $secret "items" (append $pair $ca)) }}
{{- else }}
{{- /* With a CA, etcd demands a certificate. Only `enableAuthentication` makes its name a user. */}}
{{- if or $theirs.enableAuthentication $theirs.caFilename }}
{{- $_ := set $own "clientAuth" "required" }}
{{- if not $theirs.enableAuthentication }}{{ $_ := set $env "RAFT_TLS_CERT_USERS" "false" }}{{ end }}
{{- end }}
{{- $_ := set $own "existingSecret" $secret }}
{{- $_ := set $own "sources" (list
  (dict "secret" (dict "name" $secret "items" $pair))
  (dict "secret" (dict "name" $secret "items" (list $ca) "optional" (eq $own.clientAuth "none")))) }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $s "env" (mergeOverwrite $env ($s.env | default dict)) }}
{{- end }}

{{- define "raft-node.translateVariables" -}}
{{- $s := .Settings }}
{{- $names := dict
  "AUTO_COMPACTION_MODE" "AUTO_COMPACTION_MODE"
  "AUTO_COMPACTION_RETENTION" "AUTO_COMPACTION_RETENTION"
  "BCRYPT_COST" "BCRYPT_COST"
  "ELECTION_TIMEOUT" "ELECTION_TIMEOUT_MIN_MS"
  "HEARTBEAT_INTERVAL" "HEARTBEAT_INTERVAL_MS"
  "LOG_LEVEL" "LOG"
  "MAX_REQUEST_BYTES" "MAX_REQUEST_BYTES"
  "MAX_TXN_OPS" "MAX_TXN_OPS"
  "QUOTA_BACKEND_BYTES" "QUOTA_BYTES"
  "WATCH_PROGRESS_NOTIFY_INTERVAL" "WATCH_PROGRESS_INTERVAL_MS" }}
{{- $env := dict }}
{{- range $key, $value := dict "AUTO_COMPACTION_MODE" $s.autoCompactionMode
  "AUTO_COMPACTION_RETENTION" $s.autoCompactionRetention "LOG" $s.logLevel }}
{{- if $value }}{{ $_ := set $env (print "RAFT_" $key) $value }}{{ end }}
{{- end }}
{{- range $s.extraEnvVars }}
{{- $own := .name | trimPrefix "ETCD_" | trimPrefix "EXPERIMENTAL_" | get $names }}
{{- $value := .valueFrom | default .value | default "" }}
{{- if not (hasPrefix "ETCD_" .name) }}{{ $_ := set $env .name $value }}
{{- /* To etcd, 0 is the default. */}}
{{- else if and $own (ne (toString $value) "0") }}{{ $_ := set $env (print "RAFT_" $own) $value }}
{{- else }}{{ $_ := set $s "ignored" (append $s.ignored (print .name " in extraEnvVars")) }}
{{- end }}
{{- end }}
{{- /* As the launcher does: docs/etcd-flags.md. */}}
{{- range $key, $limit := dict "RAFT_MAX_REQUEST_BYTES" 16777216 "RAFT_MAX_TXN_OPS" 32768 }}
{{- if gt (get $env $key | int64) $limit }}{{ $_ := set $env $key $limit }}{{ end }}
{{- end }}
{{- /* etcd keeps a revision for each nanosecond of such a time, which in effect is all of them. */}}
{{- if and (eq (toString $env.RAFT_AUTO_COMPACTION_MODE) "revision")
  (regexMatch "^([0-9.]+(ms|s|m|h))+$" (toString $env.RAFT_AUTO_COMPACTION_RETENTION)) }}
{{- $_ := set $env "RAFT_AUTO_COMPACTION_RETENTION" "0" }}
{{- end }}
{{- if has $env.RAFT_LOG (list "panic" "fatal") }}{{ $_ := set $env "RAFT_LOG" "error" }}{{ end }}
{{- if $env.RAFT_HEARTBEAT_INTERVAL_MS }}{{ $_ := merge $env (dict "RAFT_ELECTION_TIMEOUT_MIN_MS" 1000) }}{{ end }}
{{- $_ := set $s "env" (mergeOverwrite $env ($s.env | default dict)) }}
{{- end }}

{{- define "raft-node.translateObjects" -}}
{{- $s := .Settings }}
{{- with $s.global.storageClass }}{{ $_ := set $s.persistence "storageClass" . }}{{ end }}
{{- /* The label cannot change, so no tool can roll the pods between etcd and raft-node (ADR 54). */}}
{{- $labels := merge (dict "raft-node/replaces" "etcd") ($s.persistence.labels | default dict) }}
{{- $_ := set $s.passed "claim" (dict "annotations" $s.persistence.annotations "labels" $labels) }}
{{- if eq (toString ($s.pdb).create) "false" }}{{ $_ := set $s.podDisruptionBudget "enabled" false }}{{ end }}
{{- $objects := list }}
{{- range $s.extraDeploy }}
{{- $objects = append $objects (tpl (kindIs "string" . | ternary . (toYaml .)) $) }}
{{- end }}
{{- $_ := set $s.passed "objects" $objects }}
{{- end }}
