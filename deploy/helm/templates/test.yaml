{{- include "raft-node.resolve" . -}}
# `helm test`. The pod stays afterwards, for its log.
{{- $command := list "raft-node" "smoke-test" (include "raft-node.endpoint" .) }}
{{- if include "raft-node.authSecret" . }}
{{- $command = concat $command (list "--password-file" "/auth/password") }}
{{- end }}
{{- if include "raft-node.clientSecret" . }}
{{- $command = concat $command (list "--tls-dir" "/tls") }}
{{- end }}
{{- /* A quota may demand the limits that the members have. */}}
{{- $limits := merge (dict "memory" "128Mi") ((.Settings.resources).limits | default dict) }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "raft-node.name" . }}-test
  labels:
    {{- include "raft-node.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "raft-node.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "raft-node.container" . | nindent 6 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {{ toJson $limits }}
      command: {{ toJson $command }}
  {{- with include "raft-node.credentialMounts" . }}
      volumeMounts: {{- indent 8 . }}
  volumes: {{- include "raft-node.credentialVolumes" $ | indent 4 }}
  {{- end }}
