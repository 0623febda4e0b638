# `helm test`. The pod stays afterwards, for its log.
{{- $command := list "raft-node" "smoke-test" (include "raft-node.endpoint" .) }}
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
  {{- include "raft-node.hookPod" (list . "test" false $command list) | nindent 2 }}
