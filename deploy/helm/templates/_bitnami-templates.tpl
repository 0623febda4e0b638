{{/*
The named templates of Bitnami's chart that parents call. A parent passes `.Subcharts.etcd`, or a
context of its own making, so these templates read only `.Values`, `.Chart` and `.Release`.
*/}}

{{/* Other charts define this template too, and alike. */}}
{{- define "common.names.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name }}
{{- $release := regexReplaceAll "(-?[^a-z\\d\\-])+-?" (lower .Release.Name) "-" }}
{{- $joined := contains $name $release | ternary $release (printf "%s-%s" $release $name) }}
{{- .Values.fullnameOverride | default $joined | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "etcd.secretName" -}}
{{- $auth := .Values.auth | default dict }}
{{- $named := $auth.existingSecret | default (and (not $auth.rootPassword) ($auth.rbac).existingSecret) }}
{{- if not $named }}{{ include "common.names.fullname" . | trunc 52 | trimSuffix "-" }}
{{- else if contains "{{" $named }}{{ tpl $named . }}
{{- else }}{{ $named }}{{ end }}
{{- end }}

{{- define "etcd.secretPasswordKey" -}}
{{- $auth := .Values.auth | default dict }}
{{- $key := and (not $auth.rootPassword) ($auth.rbac).existingSecret $auth.rbac.existingSecretPasswordKey }}
{{- and $auth.existingSecret $auth.existingSecretKey | default $key | default "etcd-root-password" }}
{{- end }}

{{- define "etcd.clientProtocol" -}}
{{- $tls := (.Values.tls).client | default dict -}}
http{{ if or ((.Values.auth).client).secureTransport $tls.existingSecret $tls.issuerRef }}s{{ end }}
{{- end }}

{{- define "etcd.peerProtocol" -}}
{{- $tls := (.Values.tls).peer | default dict -}}
http{{ if or ((.Values.auth).peer).secureTransport $tls.existingSecret $tls.issuerRef }}s{{ end }}
{{- end }}

{{- define "etcd.serviceAccountName" -}}
{{- $account := .Values.serviceAccount | default dict }}
{{- $own := include "common.names.fullname" . | trunc 52 | trimSuffix "-" }}
{{- $account.name | default (and $account.create $own) | default "default" }}
{{- end }}
