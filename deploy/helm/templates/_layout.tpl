{{/*
Names, ports and paths. They may be those of Bitnami's chart: its claims are numbered from 0, and
etcd's data has the members' addresses.
*/}}

{{- define "raft-node.firstOrdinal" -}}
{{ .Settings.isDropIn | ternary 0 1 }}
{{- end }}

{{- define "raft-node.lastPod" -}}
{{ include "raft-node.name" . }}-{{ add (include "raft-node.firstOrdinal" .) .Settings.replicas -1 }}
{{- end }}

{{- define "raft-node.peerPort" -}}
{{ .Settings.isDropIn | ternary 2380 5001 }}
{{- end }}

{{- define "raft-node.clientPort" -}}
{{ .Settings.passed.clientPort | default 2379 | int }}
{{- end }}

{{- define "raft-node.headless" -}}
{{ include "raft-node.name" . }}{{ .Settings.isDropIn | ternary "-headless" "-members" }}
{{- end }}

{{/*
A pod's host name is its name, followed by this. The resolver gives up on a name that is too long
for its first search domain, so such a name is written in full.
*/}}
{{- define "raft-node.domain" -}}
{{- $cluster := .Settings.clusterDomain }}
{{- $short := printf "%s.%s.svc" (include "raft-node.headless" .) .Release.Namespace }}
{{- $searched := printf "%s-1.%s.%s.svc.%s" (include "raft-node.name" .) $short .Release.Namespace $cluster }}
{{- $short }}{{ if or .Settings.isDropIn (gt (len $searched) 253) }}.{{ $cluster }}{{ end }}
{{- end }}

{{/* Takes a list: the chart's context, and the ordinal of a pod. */}}
{{- define "raft-node.peerAddress" -}}
{{- $chart := first . -}}
{{ include "raft-node.name" $chart }}-{{ last . }}.{{ include "raft-node.domain" $chart }}:
{{- include "raft-node.peerPort" $chart }}
{{- end }}
