{{- $name := include "raft-node.name" . }}
{{- $replicas := include "raft-node.replicas" . | int }}
{{- $first := include "raft-node.firstOrdinal" . | int }}
{{- $formed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-initial" $name) }}
{{- /* Empty pods wait for all initial pods, so those cover every claim that may hold the data. */}}
{{- $initial := $replicas }}
{{- if not (or (include "raft-node.bitnami" .) .Values.restore.file .Values.restore.url) }}
{{- $initial = include "raft-node.keptClaims" . | max $replicas }}
{{- end }}
{{- $remembered := dig "data" "replicas" $initial $formed }}
# The initial members are part of the cluster's id, so they must never change.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-initial
  labels: {{- include "raft-node.labels" . | nindent 4 }}
immutable: true
data:
  replicas: {{ .Values.initialReplicas | default $remembered | int | quote }}
---
# What depends on `replicas` is here and not in the pods' template, so scaling restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
data:
  {{- $addresses := list }}
  {{- range untilStep $first (add $first $replicas | int) 1 }}
  {{- $addresses = append $addresses (include "raft-node.peerAddress" (list $ .)) }}
  {{- end }}
  addresses: {{ join "," $addresses | quote }}
  {{- /* Pods of chart 0.2.0 mount their preStop hook from here, until they are replaced. */}}
  {{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $status := dig "status" dict $set }}
  {{- $isUpdating := ne (get $status "currentRevision") (get $status "updateRevision") }}
  {{- if or $isUpdating (dig "spec" "template" "spec" "initContainers" list $set) }}
  {{- $present := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" dict }}
  {{- range $key, $script := pick $present "hold.sh" "identify.sh" }}
  {{ $key }}: {{ toJson $script }}
  {{- end }}
  {{- end }}
