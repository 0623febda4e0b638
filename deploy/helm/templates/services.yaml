# For clients: the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.name" . }}
  labels: {{- include "raft-node.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "raft-node.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Each member by its own name, ready or not, since they become ready through each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raft-node.headless" . }}
  labels:
    {{- include "raft-node.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "raft-node.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: metrics, port: 2381, targetPort: metrics}
    - {name: peer, port: {{ include "raft-node.peerPort" . }}, targetPort: peer}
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
