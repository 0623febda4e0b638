{{/*
Pods that run one command on a member's claim. They are derived from the member's pod, so the same
registries, policies and nodes accept or refuse them.
*/}}

{{/* Takes a list: the chart's context, the name of the member's pod, and the task. */}}
{{- define "raft-node.taskPod" -}}
{{- $chart := first . }}
{{- $task := last . }}
{{- $pod := include "raft-node.memberPod" $chart | fromYaml }}
{{- $_ := merge $pod (dict "apiVersion" "v1" "kind" "Pod") }}
{{- $_ := set $pod.metadata "name" (printf "%s-%s" (index . 1) $task) }}
{{- /* With the members' name, the Services would select the pod. */}}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/name" (print "raft-node-" $task) }}
{{- $_ := set $pod.metadata.labels (print "raft-node/" $task) (include "raft-node.name" $chart) }}
{{- $spec := omit $pod.spec "initContainers" "topologySpreadConstraints" }}
{{- $_ := set $spec "restartPolicy" "Never" }}
{{- $_ := set $spec "affinity" (pick $spec.affinity "nodeAffinity") }}
{{- $_ := set $spec "containers" (list (first $spec.containers)) }}
{{- set $pod "spec" $spec | toJson }}
{{- end }}

{{/* Takes a list: the chart's context, and the name of the member's pod. */}}
{{- define "raft-node.revertPod" -}}
{{- $member := last . }}
{{- $pod := include "raft-node.taskPod" (append . "revert") | fromYaml }}
{{- $container := omit (first $pod.spec.containers) "env" "envFrom" }}
{{- $_ := set $container "command" (list "raft-node" "etcd" "--revert" "--name" $member "--data-dir" "/data/data") }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "data" "mountPath" "/data")) }}
{{- /* The probes stay for policies that demand them, and must not end a long revert. */}}
{{- $_ := set $container.startupProbe "initialDelaySeconds" 86400 }}
{{- $_ := set $pod.spec "containers" (list $container) }}
{{- $claim := dict "claimName" (print "data-" $member) }}
{{- $_ := set $pod.spec "volumes" (list (dict "name" "data" "persistentVolumeClaim" $claim)) }}
{{- toYaml $pod }}
{{- end }}

{{/*
The pod for the dry run, beside the pod of etcd that is named `@POD@`. It needs none of the objects
that the upgrade creates.
*/}}
{{- define "raft-node.checkPod" -}}
{{- $s := .Settings }}
{{- $pod := include "raft-node.taskPod" (list . "@POD@" "check") | fromYaml }}
{{- $container := first $pod.spec.containers }}
{{- $_ := set $container "command" (list "raft-node" "etcd" "--check") }}
{{- $_ := set $container.startupProbe "initialDelaySeconds" 86400 }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "raft-node.name" .) }}
{{- $isPasswordNew := and $s.auth.rootPassword (not (and $s.isDropIn (dig "data" $s.auth.existingSecretKey "" $secret))) }}
{{- include "raft-node.checkVariables" (list . $container $isPasswordNew) }}
{{- range $pod.spec.volumes }}
{{- if and $isPasswordNew (eq .name "auth") }}{{ $_ := set .secret "optional" true }}{{ end }}
{{- end }}
{{- /* Kubernetes neither relabels nor hands over a read-only volume, so etcd keeps its access. */}}
{{- range $name, $isClaim := dict "data" $s.persistence.enabled "backup" (and $s.backup.enabled (not $s.backup.volume)) }}
{{- $source := dict "persistentVolumeClaim" (dict "claimName" (print $name "-@POD@") "readOnly" true) }}
{{- if not $s.etcd.hasClaims }}{{ $source = dict "emptyDir" dict }}{{ end }}
{{- if $isClaim }}{{ $_ := set $pod.spec "volumes" (append $pod.spec.volumes (set $source "name" $name)) }}{{ end }}
{{- end }}
{{- $_ := set (first $container.volumeMounts) "readOnly" true }}
{{- if and ($s.serviceAccount).create (not (lookup "v1" "ServiceAccount" .Release.Namespace $pod.spec.serviceAccountName)) }}
{{- $_ := unset $pod.spec "serviceAccountName" }}
{{- end }}
{{- if $s.etcd.isRunning }}
{{- $beside := dict "matchLabels" (dict "statefulset.kubernetes.io/pod-name" "@POD@") }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $beside }}
{{- $_ := set $pod.spec.affinity "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- end }}
{{- include "raft-node.checkRequests" (list . $container) }}
{{- if $s.passed.volumePermissions }}
{{- $init := omit (include "raft-node.volumePermissions" . | fromYaml) "volumeMounts" }}
{{- $_ := set $init "command" (list "chown" "--help") }}
{{- $_ := set $pod.spec "initContainers" (list (set $init "resources" $container.resources)) }}
{{- end }}
{{- /* The user's own containers are admitted and pulled, but must not do their work beside etcd. */}}
{{- range concat ($s.passed.initContainers | default list) ($s.passed.containers | default list) }}
{{- $idle := set (omit . "args" "env" "lifecycle" "ports" "restartPolicy") "command" (list "true") }}
{{- $_ := set $pod.spec "containers" (append $pod.spec.containers $idle) }}
{{- end }}
{{- toJson $pod }}
{{- end }}

{{/* Takes a list: the chart's context, the container, and whether the password's Secret is new. */}}
{{- define "raft-node.checkVariables" -}}
{{- $chart := first . }}
{{- $container := index . 1 }}
{{- $addresses := list }}
{{- range $ordinal, $_ := $chart.Settings.etcd.names }}
{{- $addresses = append $addresses (include "raft-node.peerAddress" (list $chart $ordinal)) }}
{{- end }}
{{- $values := dict "POD" "@POD@" "RAFT_POD_INITIAL_REPLICAS" "1" "RAFT_JOIN" (join "," $addresses) }}
{{- $isOmitted := dict "RAFT_ROOT_PASSWORD_FILE" (last .) "RAFT_ETCD_DATA_DIR" (not $chart.Settings.etcd.hasClaims) }}
{{- $env := list }}
{{- range $container.env }}
{{- /* The pod is printed, and other programs' variables may hold credentials. */}}
{{- $isRead := or .valueFrom (hasPrefix "RAFT_" .name) (contains (printf "$(%s)" .name) (toJson $container.env)) }}
{{- if hasKey $values .name }}{{ $env = append $env (dict "name" .name "value" (get $values .name)) }}
{{- else if and $isRead (not (get $isOmitted .name)) }}{{ $env = append $env . }}{{ end }}
{{- end }}
{{- $_ := set $container "env" $env }}
{{- end }}

{{/*
Takes a list: the chart's context, and the container. The node needs room only for what the member
requests beyond etcd. A LimitRange may forbid so small a request.
*/}}
{{- define "raft-node.checkRequests" -}}
{{- $etcd := (first .).Settings.etcd }}
{{- $resources := (last .).resources }}
{{- $requests := merge (dict) ($resources.requests | default dict) ($resources.limits | default dict) }}
{{- range $resource, $wanted := pick $requests "cpu" "memory" }}
{{- $held := dig "requests" $resource 0 ($etcd.container.resources | default dict) }}
{{- $more := sub (include "raft-node.thousandths" $wanted) (include "raft-node.thousandths" $held) | max 0 }}
{{- /* A request above its limit must reach Kubernetes, which refuses it. */}}
{{- $limit := dig "limits" $resource $wanted $resources | include "raft-node.thousandths" | int64 }}
{{- if and (not $etcd.limitRange.boundsRequests) (le (include "raft-node.thousandths" $wanted | int64) $limit) }}
{{- $_ := set $requests $resource (print $more "m") }}
{{- end }}
{{- end }}
{{- $_ := set $resources "requests" $requests }}
{{- end }}
