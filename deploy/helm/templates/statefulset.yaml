{{- include "raft-node.checkLayout" . }}
{{- $name := include "raft-node.name" . }}
{{- $peerSecret := include "raft-node.peerSecret" . }}
{{- $hasBackupClaims := and .Values.backup.enabled (not .Values.backup.volume) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "raft-node.headless" . }}
  replicas: {{ include "raft-node.replicas" . }}
  ordinals: {start: {{ include "raft-node.firstOrdinal" . }}}
  # Started one by one, the first member would never be ready.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "raft-node.selector" . | nindent 6 }}
  template:
    metadata:
      {{- $selector := include "raft-node.selector" . | fromYaml }}
      labels: {{ merge (dict) $selector .Values.podLabels | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "raft-node.pod" . | nindent 6 }}
      {{- with include "raft-node.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- $grace := .Values.terminationGracePeriodSeconds | default 604800 }}
      terminationGracePeriodSeconds: {{ int $grace }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" }}
      {{- $_ := set $apart "labelSelector" (dict "matchLabels" $selector) }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else if eq .Values.antiAffinity "required" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $apart }}}
        {{- end }}
      containers:
        - name: raft-node
          {{- include "raft-node.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command: [raft-node]
          lifecycle:
            preStop:
              exec:
                command:
                  - raft-node
                  - hold
                  - {{ $name }}-ready.{{ .Release.Namespace }}.svc
                  - {{ int .Values.minReadySeconds | quote }}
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
              valueFrom: {configMapKeyRef: {name: {{ $name }}-initial, key: replicas}}
            - name: RAFT_JOIN
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: addresses}}
            {{- $variables := include "raft-node.variables" . | fromYaml }}
            {{- range $key, $value := mergeOverwrite $variables .Values.env }}
            - name: {{ quote $key }}
              {{- if kindIs "map" $value }}
              valueFrom: {{ toJson $value }}
              {{- else }}
              {{- /* Helm would print a large number with an exponent. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
              {{- end }}
            {{- end }}
          {{- $sources := .Values.envFrom | default list }}
          {{- with (.Values.archive).credentialsSecret }}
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
            {{- include "raft-node.credentialMounts" . | indent 12 }}
            {{- if $peerSecret }}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
            {{- end }}
            {{- if .Values.backup.enabled }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if (.Values.archive).keySecret }}
            - {name: archive-keys, mountPath: /archive-keys, readOnly: true}
            {{- end }}
            {{- if .Values.restore.file }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "raft-node.credentialVolumes" (list . false) | indent 8 }}
        {{- with $peerSecret }}
        - name: peer-tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if and .Values.backup.enabled .Values.backup.volume }}
        - name: backup
          {{- toYaml .Values.backup.volume | nindent 10 }}
        {{- end }}
        {{- with (.Values.archive).keySecret }}
        - name: archive-keys
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- if .Values.restore.file }}
        {{- if not .Values.restore.volume }}{{ fail "restore.file needs restore.volume" }}{{ end }}
        - name: restore
          {{- toYaml .Values.restore.volume | nindent 10 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if or .Values.persistence.enabled $hasBackupClaims }}
  volumeClaimTemplates:
    {{- if .Values.persistence.enabled }}
    - metadata: {name: data}
      spec: {{- include "raft-node.claim" .Values.persistence | nindent 8 }}
    {{- end }}
    {{- if $hasBackupClaims }}
    - metadata: {name: backup}
      spec: {{- include "raft-node.claim" .Values.backup | nindent 8 }}
    {{- end }}
  {{- end }}
