{{- include "raft-node.resolve" . }}
{{- $name := include "raft-node.name" . }}
{{- $first := include "raft-node.firstOrdinal" . | int }}
{{- with .Settings.initialReplicas }}
# The initial members are part of the cluster's id, so they must never change.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-initial
  labels: {{- include "raft-node.labels" $ | nindent 4 }}
immutable: true
data:
  replicas: {{ quote . }}
---
{{- end }}
# What depends on `replicas` is here and not in the pods' template, so scaling restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
data:
  {{- $addresses := list }}
  {{- range untilStep $first (add $first .Settings.replicas | int) 1 }}
  {{- $addresses = append $addresses (include "raft-node.peerAddress" (list $ .)) }}
  {{- end }}
  addresses: {{ join "," $addresses | quote }}
