{{/* Short enough for the suffixes of pods, their revision labels and the Services. */}}
{{- define "raft-node.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains .Chart.Name $name) -}}
{{- $name = printf "%s-%s" $name .Chart.Name -}}
{{- end -}}
{{- .Settings.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* Empty: the namespace's default. */}}
{{- define "raft-node.serviceAccount" -}}
{{- with .Settings.serviceAccount }}
{{- .name | default (ternary (include "raft-node.name" $) "" (not (empty .create))) }}
{{- end }}
{{- end }}

{{- define "raft-node.release" -}}
app.kubernetes.io/name: {{ quote .Settings.app.name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "raft-node.selector" -}}
{{ include "raft-node.release" . }}
app.kubernetes.io/component: {{ .Settings.app.component }}
{{- end }}

{{/* Before version 9, Bitnami's pods had no component. They stay selected if an upgrade fails. */}}
{{- define "raft-node.serviceSelector" -}}
{{ include (.Settings.isDropIn | ternary "raft-node.release" "raft-node.selector") . }}
{{- end }}

{{- define "raft-node.labels" -}}
{{ include "raft-node.release" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- range $key, $value := .Settings.passed.labels }}
{{- if not (regexMatch "^app.kubernetes.io/(name|instance|version|managed-by|component)$" $key) }}
{{ quote $key }}: {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The names of the Secrets. Each is empty if its feature is off. */}}
{{- define "raft-node.authSecret" -}}
{{- if .Settings.auth.rootPassword }}{{ include "raft-node.name" . }}{{ if not .Settings.isDropIn }}-auth{{ end }}
{{- else }}{{ .Settings.auth.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.clientSecret" -}}
{{- if .Settings.tls.client.issuerRef }}{{ include "raft-node.name" . }}-client-tls
{{- else }}{{ .Settings.tls.client.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.peerSecret" -}}
{{- if .Settings.tls.peer.issuerRef }}{{ include "raft-node.name" . }}-peer-tls
{{- else }}{{ .Settings.tls.peer.existingSecret }}{{ end -}}
{{- end }}

{{- define "raft-node.endpoint" -}}
http{{ if include "raft-node.clientSecret" . }}s{{ end }}://
{{- include "raft-node.name" . }}.{{ .Release.Namespace }}.svc:{{ include "raft-node.clientPort" . }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "raft-node.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: {{ .Settings.passed.mountsToken | default false }}
securityContext: {{ toJson .Settings.podSecurityContext }}
{{- with .Settings.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- include "raft-node.fields" (pick .Settings "nodeSelector" "tolerations" "priorityClassName") }}
{{- with include "raft-node.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "raft-node.container" -}}
image: {{ quote .Settings.image.reference }}
imagePullPolicy: {{ .Settings.image.pullPolicy | default "IfNotPresent" }}
securityContext: {{ toJson .Settings.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "raft-node.credentialMounts" -}}
{{- if include "raft-node.authSecret" . }}
- {name: auth, mountPath: /auth, readOnly: true}
{{- end }}
{{- if include "raft-node.clientSecret" . }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "raft-node.credentialVolumes" -}}
{{- with include "raft-node.authSecret" . }}
- name: auth
  secret:
    secretName: {{ quote . }}
    optional: false
    items: [{key: {{ quote $.Settings.auth.existingSecretKey }}, path: password}]
{{- end }}
{{- with include "raft-node.clientSecret" . }}
- name: tls
  {{- with $.Settings.tls.client.sources }}
  projected: {sources: {{ toJson . }}}
  {{- else }}
  secret: {secretName: {{ quote . }}, optional: false}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes `size` and `storageClass`, and perhaps `accessModes` and `selector`. */}}
{{- define "raft-node.claim" -}}
accessModes: {{ .accessModes | default (list "ReadWriteOnce") | toJson }}
resources:
  requests: {storage: {{ quote .size }}}
{{- with .selector }}
selector: {{ toJson . }}
{{- end }}
{{- with .storageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
{{- end }}

{{/* The entries of a map that are not empty, each on a line of its own. */}}
{{- define "raft-node.fields" -}}
{{- range $key, $value := . }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a pod. Empty unless the pod is ready. */}}
{{- define "raft-node.isReady" -}}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") }}yes{{ end }}
{{- end }}
{{- end }}

{{/* Empty unless the StatefulSet that exists is etcd's. */}}
{{- define "raft-node.runsEtcd" -}}
{{- with .Settings.present }}{{ if ne (first .spec.template.spec.containers).name "raft-node" }}yes{{ end }}{{ end }}
{{- end }}
