{{- include "raft-node.resolve" . }}
{{- $client := .Settings.passed.clientPortName | default "client" | quote }}
{{- $peer := .Settings.passed.peerPortName | default "peer" | quote -}}
# For clients: the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.name" . }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
  {{- with .Settings.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Settings.service.type }}
  {{- include "raft-node.fields" .Settings.passed.service | indent 2 }}
  selector: {{- include "raft-node.serviceSelector" . | nindent 4 }}
  ports:
    - name: {{ $client }}
      port: {{ include "raft-node.clientPort" . }}
      targetPort: client
      {{- with .Settings.passed.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
    {{- if and .Settings.passed.peerPort (eq .Settings.service.type "ClusterIP") }}
    - {name: {{ $peer }}, port: {{ int .Settings.passed.peerPort }}, targetPort: peer}
    {{- end }}
    {{- range .Settings.passed.ports }}
    - {{ toJson . }}
    {{- end }}
---
# Each member by its own name, ready or not, since they become ready through each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.headless" . }}
  labels:
    {{- include "raft-node.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ .Settings.app.component }}
    raft-node/job: {{ .Settings.isDropIn | ternary "raft-node" .Settings.app.name | quote }}
  {{- with .Settings.passed.headlessAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "raft-node.serviceSelector" . | nindent 4 }}
  ports:
    - {name: {{ $client }}, port: 2379, targetPort: client}
    - {name: metrics, port: 2381, targetPort: metrics}
    - {name: {{ $peer }}, port: {{ include "raft-node.peerPort" . }}, targetPort: peer}
---
# The addresses of the pods that are ready and not deleted, for the preStop hook.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.name" . }}-ready
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "raft-node.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# The declared size. The members remove those of later pods, once the pods are deleted (ADR 54).
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.name" . }}-last
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ include "raft-node.lastPod" . }}}
  ports:
    - {name: client, port: 2379, targetPort: client}
