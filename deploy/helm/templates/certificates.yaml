{{- include "raft-node.resolve" . }}
{{- $name := include "raft-node.name" . }}
{{- $pods := printf "*.%s" (include "raft-node.domain" .) }}
{{- with .Settings.tls.client.issuerRef }}
{{- $service := printf "%s.%s" $name $.Release.Namespace }}
{{- $names := list $name $service (print $service ".svc") (print $service ".svc.cluster.local") }}
{{- $short := printf "*.%s.%s.svc" (include "raft-node.headless" $) $.Release.Namespace }}
{{- $names = concat $names (list $short (print $short ".cluster.local") $pods "localhost") | uniq }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client
  labels: {{- include "raft-node.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "raft-node.clientSecret" $ }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth]
  dnsNames: {{ concat $names $.Settings.tls.client.dnsNames | toJson }}
  ipAddresses: [127.0.0.1]
{{- end }}
{{- with .Settings.tls.peer.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer
  labels: {{- include "raft-node.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "raft-node.peerSecret" $ }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  dnsNames: {{ list $pods "*.raft-node.internal" | toJson }}
{{- end }}
