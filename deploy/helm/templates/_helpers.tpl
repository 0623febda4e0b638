{{/* Short enough for the suffixes of pods, their revision labels and the job. */}}
{{- define "raft-node.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains .Chart.Name $name) -}}
{{- $name = printf "%s-%s" $name .Chart.Name -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The StatefulSet's count is not enough: it is 0 while `kubectl scale` has stopped all pods. */}}
{{- define "raft-node.replicas" -}}
{{- $name := include "raft-node.name" . }}
{{- $listed := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "addresses" "" }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- $present := splitList "," $listed | compact | len | max $running }}
{{- .Values.replicas | default $present | default (include "raft-node.keptClaims" . | max 3) | int }}
{{- end }}

{{/* At installation: the number of pods that it takes to mount all claims of an earlier release. */}}
{{- define "raft-node.keptClaims" -}}
{{- $count := 0 }}
{{- if and .Release.IsInstall .Values.persistence.enabled }}
{{- $first := include "raft-node.firstOrdinal" . | int }}
{{- range until 9 }}
{{- $claim := printf "data-%s-%d" (include "raft-node.name" $) (add $first .) }}
{{- $found := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- if and $found (not $found.metadata.deletionTimestamp) }}{{ $count = add1 . }}{{ end }}
{{- end }}
{{- end }}
{{- $count }}
{{- end }}

{{/* Empty: the namespace's default. */}}
{{- define "raft-node.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- .name | default (ternary (include "raft-node.name" $) "" (not (empty .create))) }}
{{- end }}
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

{{/* What all pods have in common. */}}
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

{{/*
The pod of a hook, which is a client of the Service. Takes a list: the chart's context, the hook's
name, whether the Secrets may be missing, the command's words, and its variables.
*/}}
{{- define "raft-node.hookPod" -}}
{{- $chart := index . 0 }}
{{- $command := index . 3 }}
{{- if include "raft-node.authSecret" $chart }}
{{- $command = concat $command (list "--password-file" "/auth/password") }}
{{- end }}
{{- if include "raft-node.clientSecret" $chart }}
{{- $command = concat $command (list "--tls-dir" "/tls") }}
{{- end }}
{{- include "raft-node.pod" $chart }}
{{- /* An account that the chart makes may not exist yet. */}}
{{- if and (include "raft-node.serviceAccount" $chart) (not $chart.Values.serviceAccount.create) }}
serviceAccountName: {{ include "raft-node.serviceAccount" $chart | quote }}
{{- end }}
restartPolicy: Never
containers:
  - name: {{ index . 1 }}
    {{- include "raft-node.container" $chart | nindent 4 }}
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
    command: {{ toJson $command }}
    env: {{ index . 4 | toJson }}
{{- $isOptional := index . 2 }}
{{- with include "raft-node.credentialMounts" $chart }}
    volumeMounts: {{- indent 6 . }}
volumes: {{- include "raft-node.credentialVolumes" (list $chart $isOptional) | indent 2 }}
{{- end }}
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
