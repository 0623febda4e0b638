{{- $name := include "raft-node.name" . }}
{{- $peerSecret := include "raft-node.peerSecret" . }}
{{- $hasBackupClaims := and .Values.backup.enabled (not .Values.backup.volume) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  ordinals: {start: 1}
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
      terminationGracePeriodSeconds: 15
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
      initContainers:
        - name: identify
          {{- include "raft-node.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command: [sh, /scripts/identify.sh]
          env:
            {{- include "raft-node.scriptEnv" . | nindent 12 }}
            - {name: PEER_SCHEME, value: http{{ if $peerSecret }}s{{ end }}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: INITIAL_REPLICAS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-initial, key: replicas}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: scripts, mountPath: /scripts}
            {{- include "raft-node.credentialMounts" . | indent 12 }}
      containers:
        - name: raft-node
          {{- include "raft-node.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command:
            - sh
            - -ec
            - |
              . /data/member.env
              # Only initial members restore a backup; the others get the data from them.
              [ -n "$RAFT_PEERS" ] || unset RAFT_RESTORE RAFT_RESTORE_BUMP_REVISION
              exec raft-node
          ports:
            - {name: client, containerPort: 2379}
            - {name: metrics, containerPort: 2381}
            - {name: peer, containerPort: 5001}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: RAFT_JOIN
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: addresses}}
            {{- $variables := include "raft-node.variables" . | fromYaml }}
            {{- range $key, $value := mergeOverwrite $variables .Values.env }}
            - name: {{ quote $key }}
              {{- /* Helm would print a large number with an exponent. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
            {{- end }}
          # A member has ten minutes to read its data.
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "raft-node.credentialMounts" . | indent 12 }}
            {{- if $peerSecret }}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
            {{- end }}
            {{- if .Values.backup.enabled }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if .Values.restore.file }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
      volumes:
        - name: scripts
          configMap: {name: {{ $name }}}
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
        {{- if .Values.restore.file }}
        {{- if not .Values.restore.volume }}{{ fail "restore.file needs restore.volume" }}{{ end }}
        - name: restore
          {{- toYaml .Values.restore.volume | nindent 10 }}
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
