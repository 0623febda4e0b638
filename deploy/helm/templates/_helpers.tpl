{{/* Short enough for the suffixes of pods, their revision labels and the job. */}}
{{- define "raft-node.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains .Chart.Name $name) -}}
{{- $name = printf "%s-%s" $name .Chart.Name -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* A pod's host name is its name, followed by this. */}}
{{- define "raft-node.domain" -}}
{{ include "raft-node.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "raft-node.release" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "raft-node.selector" -}}
{{ include "raft-node.release" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "raft-node.labels" -}}
{{ include "raft-node.release" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The names of the Secrets. Each is empty if its feature is off. */}}
{{- define "raft-node.authSecret" -}}
{{- if .Values.auth.rootPassword }}{{ include "raft-node.name" . }}-auth
{{- else }}{{ .Values.auth.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.clientSecret" -}}
{{- if .Values.tls.client.issuerRef }}{{ include "raft-node.name" . }}-client-tls
{{- else }}{{ .Values.tls.client.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.peerSecret" -}}
{{- if .Values.tls.peer.issuerRef }}{{ include "raft-node.name" . }}-peer-tls
{{- else }}{{ .Values.tls.peer.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.endpoint" -}}
http{{ if include "raft-node.clientSecret" . }}s{{ end }}://
{{- include "raft-node.name" . }}.{{ .Release.Namespace }}.svc:2379
{{- end }}

{{/* What the members' pods and the job's have in common. */}}
{{- define "raft-node.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raft-node.container" -}}
{{- $tag := .Values.image.tag | default (printf "%s-etcd" .Chart.AppVersion) -}}
image: {{ printf "%s:%s" .Values.image.repository $tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* What files/etcdctl.sh needs. */}}
{{- define "raft-node.scriptEnv" -}}
- {name: NAME, value: {{ include "raft-node.name" . | quote }}}
- {name: DOMAIN, value: {{ include "raft-node.domain" . | quote }}}
- {name: ETCDCTL_ENDPOINTS, value: {{ include "raft-node.endpoint" . | quote }}}
{{- end }}

{{- define "raft-node.credentialMounts" -}}
{{- if include "raft-node.authSecret" . }}
- {name: auth, mountPath: /auth, readOnly: true}
{{- end }}
{{- if include "raft-node.clientSecret" . }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes a list: the chart's context, and whether the Secrets may be missing. */}}
{{- define "raft-node.credentialVolumes" -}}
{{- $chart := first . }}
{{- $optional := last . }}
{{- with include "raft-node.authSecret" $chart }}
- name: auth
  secret:
    secretName: {{ quote . }}
    optional: {{ $optional }}
    items: [{key: {{ quote $chart.Values.auth.existingSecretKey }}, path: password}]
{{- end }}
{{- with include "raft-node.clientSecret" $chart }}
- name: tls
  secret: {secretName: {{ quote . }}, optional: {{ $optional }}}
{{- end }}
{{- end }}

{{/* Takes the values `size` and `storageClass`. */}}
{{- define "raft-node.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ quote .size }}}
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
