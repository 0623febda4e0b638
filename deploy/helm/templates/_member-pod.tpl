{{/* The `metadata` and the `spec` of a member's pod. */}}
{{- define "raft-node.memberPod" -}}
{{- $name := include "raft-node.name" . }}
{{- $peerSecret := include "raft-node.peerSecret" . -}}
metadata:
  {{- $selector := include "raft-node.selector" . | fromYaml }}
  labels: {{ merge (dict) $selector (.Settings.podLabels | default dict) | toJson }}
  {{- with .Settings.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "raft-node.pod" . | nindent 2 }}
  {{- include "raft-node.fields" .Settings.passed.pod | indent 2 }}
  {{- $grace := .Settings.terminationGracePeriodSeconds | default 604800 }}
  terminationGracePeriodSeconds: {{ int $grace }}
  {{- with .Settings.topologySpreadConstraints }}
  topologySpreadConstraints: {{ toJson . }}
  {{- end }}
  {{- $apart := dict "topologyKey" "kubernetes.io/hostname" }}
  {{- $_ := set $apart "labelSelector" (dict "matchLabels" $selector) }}
  affinity:
    {{- if .Settings.affinity }}
    {{- toYaml .Settings.affinity | nindent 4 }}
    {{- else }}
    {{- include "raft-node.fields" (pick .Settings.passed "nodeAffinity") | indent 4 }}
    {{- if eq .Settings.antiAffinity "required" }}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 100, podAffinityTerm: {{ toJson $apart }}}
    {{- end }}
    {{- end }}
  {{- $initContainers := .Settings.passed.initContainers | default list }}
  {{- if .Settings.passed.volumePermissions }}
  {{- $initContainers = append $initContainers (include "raft-node.volumePermissions" . | fromYaml) }}
  {{- end }}
  {{- with $initContainers }}
  initContainers: {{ toJson . }}
  {{- end }}
  containers:
    - name: raft-node
      {{- include "raft-node.container" . | nindent 6 }}
      resources: {{ toJson .Settings.resources }}
      command: [raft-node]
      lifecycle:
        preStop:
          exec:
            command:
              - raft-node
              - hold
              - {{ $name }}-ready.{{ .Release.Namespace }}.svc
              - {{ int .Settings.minReadySeconds | quote }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: metrics, containerPort: 2381}
        - {name: peer, containerPort: {{ include "raft-node.peerPort" . }}}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        # For the values in `env`, as `$(POD_IP)`.
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: RAFT_POD_UID
          valueFrom: {fieldRef: {fieldPath: metadata.uid}}
        - name: RAFT_POD_INITIAL_REPLICAS
          {{- if .Settings.initialReplicas }}
          valueFrom: {configMapKeyRef: {name: {{ $name }}-initial, key: replicas}}
          {{- else }}
          value: "1"
          {{- end }}
        - name: RAFT_JOIN
          valueFrom: {configMapKeyRef: {name: {{ $name }}, key: addresses}}
        {{- $variables := include "raft-node.variables" . | fromYaml }}
        {{- range $key, $value := mergeOverwrite $variables .Settings.env }}
        - name: {{ quote $key }}
          {{- if kindIs "map" $value }}
          valueFrom: {{ toJson $value }}
          {{- else }}
          {{- /* Helm would print a large number with an exponent. */}}
          value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
          {{- end }}
        {{- end }}
      {{- $sources := .Settings.envFrom | default list }}
      {{- with (.Settings.archive).credentialsSecret }}
      {{- $sources = append $sources (dict "secretRef" (dict "name" .)) }}
      {{- end }}
      {{- with $sources }}
      envFrom: {{ toJson . }}
      {{- end }}
      # A member that fails a probe is not held by the hook.
      startupProbe:
        httpGet: {port: metrics, path: /livez}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 300
        terminationGracePeriodSeconds: 15
      readinessProbe:
        httpGet: {port: metrics, path: /readyz}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 2
      livenessProbe:
        httpGet: {port: metrics, path: /livez}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
        terminationGracePeriodSeconds: 15
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- include "raft-node.credentialMounts" . | indent 8 }}
        {{- if $peerSecret }}
        - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
        {{- end }}
        {{- if .Settings.backup.enabled }}
        - {name: backup, mountPath: /backup}
        {{- end }}
        {{- if (.Settings.archive).keySecret }}
        - {name: archive-keys, mountPath: /archive-keys, readOnly: true}
        {{- end }}
        {{- if .Settings.restore.file }}
        - {name: restore, mountPath: /restore, readOnly: true}
        {{- end }}
        {{- $needsTmp := true }}
        {{- range .Settings.extraVolumeMounts }}
        {{- $needsTmp = and $needsTmp (ne (clean .mountPath) "/tmp") }}
        - {{ toJson . }}
        {{- end }}
        {{- if $needsTmp }}
        # For `etcdctl snapshot save /tmp/FILE`.
        - {name: raft-node-tmp, mountPath: /tmp}
        {{- end }}
    {{- range .Settings.passed.containers }}
    - {{ toJson . }}
    {{- end }}
  volumes:
    - {name: raft-node-tmp, emptyDir: {}}
    {{- include "raft-node.credentialVolumes" . | indent 4 }}
    {{- with $peerSecret }}
    - name: peer-tls
      secret:
        secretName: {{ quote . }}
        {{- include "raft-node.fields" (pick $.Settings.tls.peer "items") | indent 8 }}
    {{- end }}
    {{- if not .Settings.persistence.enabled }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- if and .Settings.backup.enabled .Settings.backup.volume }}
    - name: backup
      {{- toYaml .Settings.backup.volume | nindent 6 }}
    {{- end }}
    {{- with (.Settings.archive).keySecret }}
    - name: archive-keys
      secret: {secretName: {{ quote . }}}
    {{- end }}
    {{- if .Settings.restore.file }}
    - name: restore
      {{- toYaml .Settings.restore.volume | nindent 6 }}
    {{- end }}
    {{- with .Settings.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* Kubernetes applies no `fsGroup` to a hostPath or NFS volume, so root hands the volume over. */}}
{{- define "raft-node.volumePermissions" -}}
name: volume-permissions
image: {{ quote .Settings.image.reference }}
imagePullPolicy: {{ .Settings.image.pullPolicy | default "IfNotPresent" }}
command: [chown, -R, {{ quote .Settings.passed.volumePermissions.owner }}, /data]
resources: {{ toJson .Settings.passed.volumePermissions.resources }}
securityContext:
  runAsUser: 0
  runAsNonRoot: false
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE]}
volumeMounts: [{name: data, mountPath: /data}]
{{- end }}
