{{- $name := include "raft-node.name" . }}
{{- $formed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-initial" $name) }}
{{- $remembered := dig "data" "replicas" .Values.replicas $formed }}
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
  {{- range untilStep 1 (add1 .Values.replicas | int) 1 }}
  {{- $address := printf "%s-%d.%s:5001" $name . (include "raft-node.domain" $) }}
  {{- $addresses = append $addresses $address }}
  {{- end }}
  addresses: {{ join "," $addresses | quote }}
  identify.sh: |
    {{- .Files.Get "files/etcdctl.sh" | nindent 4 }}
    {{- .Files.Get "files/identify.sh" | nindent 4 }}
