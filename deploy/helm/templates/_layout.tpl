{{/*
Names, ports and paths. With `bitnami.enabled` they are those of Bitnami's chart: its claims are
numbered from 0, and etcd's data has the members' addresses.
*/}}

{{/* Empty if it is off. After `--reuse-values`, the values of newer features are missing. */}}
{{- define "raft-node.bitnami" -}}
{{ if (.Values.bitnami).enabled }}true{{ end }}
{{- end }}

{{- define "raft-node.firstOrdinal" -}}
{{ if include "raft-node.bitnami" . }}0{{ else }}1{{ end }}
{{- end }}

{{- define "raft-node.peerPort" -}}
{{ if include "raft-node.bitnami" . }}2380{{ else }}5001{{ end }}
{{- end }}

{{- define "raft-node.headless" -}}
{{ include "raft-node.name" . }}
{{- if include "raft-node.bitnami" . }}-headless{{ else }}-members{{ end }}
{{- end }}

{{/* A pod's host name is its name, followed by this. */}}
{{- define "raft-node.domain" -}}
{{ include "raft-node.headless" . }}.{{ .Release.Namespace }}.svc
{{- if include "raft-node.bitnami" . -}}
.{{ .Values.bitnami.clusterDomain | default "cluster.local" }}
{{- end }}
{{- end }}

{{/* Takes a list: the chart's context, and the ordinal of a pod. */}}
{{- define "raft-node.peerAddress" -}}
{{- $chart := first . -}}
{{ include "raft-node.name" $chart }}-{{ last . }}.{{ include "raft-node.domain" $chart }}:
{{- include "raft-node.peerPort" $chart }}
{{- end }}

{{/* Fails on values that would leave the data of Bitnami's chart unused. */}}
{{- define "raft-node.checkLayout" -}}
{{- $name := include "raft-node.name" . }}
{{- if include "raft-node.bitnami" . }}
{{- if or .Values.restore.file .Values.restore.url (not .Values.persistence.enabled) }}
{{- fail "bitnami.enabled continues on etcd's claims: it needs persistence, and excludes restore" }}
{{- end }}
{{- else if not (or .Values.restore.file .Values.restore.url) }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (dig "spec" "serviceName" "" $set) (include "raft-node.headless" .) }}
{{- $claim := printf "data-%s-0" $name }}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim }}
{{- $remedy := "To continue with its data, set bitnami.enabled (deploy/helm/README.md)" }}
{{- $other := "To begin empty, delete that chart's claims or choose another name" }}
{{- fail (printf "the claim %s is that of Bitnami's chart. %s. %s" $claim $remedy $other) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
