{{/* The members' variables, as a map. `env` in the values overrides them. */}}
{{- define "raft-node.variables" -}}
RAFT_NODE_ID: auto
RAFT_NODE_NAME: $(POD)
RAFT_POD_VOLUME: /data
{{- if .Settings.isDropIn }}
RAFT_ETCD_DATA_DIR: /data/data
RAFT_DATA_DIR: /data/data/raft-node
{{- else }}
RAFT_DATA_DIR: /data/member
{{- end }}
RAFT_BOOTSTRAP: all
RAFT_CLUSTER_TOKEN: {{ include "raft-node.domain" . | trunc 128 }}
RAFT_PEER_LISTEN: 0.0.0.0:{{ include "raft-node.peerPort" . }}
RAFT_PEER_ADVERTISE: $(POD).{{ include "raft-node.domain" . }}:{{ include "raft-node.peerPort" . }}
RAFT_CLIENT_LISTEN: 0.0.0.0:2379
RAFT_CLIENT_ADVERTISE: $(POD).{{ include "raft-node.domain" . }}:2379
RAFT_METRICS_LISTEN: 0.0.0.0:2381{{ with .Settings.passed.metricsPort }},0.0.0.0:{{ . }}{{ end }}
RAFT_LOG_FORMAT: json
{{- if include "raft-node.authSecret" . }}
RAFT_ROOT_PASSWORD_FILE: /auth/password
{{- end }}
{{- if include "raft-node.clientSecret" . }}
RAFT_TLS_CERT_FILE: /tls/tls.crt
RAFT_TLS_KEY_FILE: /tls/tls.key
{{- if ne .Settings.tls.client.clientAuth "none" }}
RAFT_TLS_CA_FILE: /tls/ca.crt
RAFT_TLS_CLIENT_AUTH: {{ .Settings.tls.client.clientAuth }}
{{- end }}
{{- else if ne .Settings.tls.client.clientAuth "none" }}
{{- fail "tls.client.clientAuth needs tls.client.existingSecret or tls.client.issuerRef" }}
{{- end }}
{{- if include "raft-node.peerSecret" . }}
RAFT_PEER_TLS_CERT_FILE: /peer-tls/tls.crt
RAFT_PEER_TLS_KEY_FILE: /peer-tls/tls.key
RAFT_PEER_TLS_CA_FILE: /peer-tls/ca.crt
{{- if .Settings.isDropIn }}
RAFT_PEER_TLS_IDENTITY: host
{{- end }}
{{- else if include "raft-node.authSecret" . }}
RAFT_PEER_SECRET_FILE: /data/peer-secret
{{- end }}
{{- if .Settings.backup.enabled }}
RAFT_BACKUP_DIR: /backup
RAFT_BACKUP_INTERVAL_MS: {{ quote .Settings.backup.interval }}
RAFT_BACKUP_KEEP: {{ .Settings.backup.keep | int | quote }}
{{- end }}
{{- with .Settings.archive }}
{{- if .url }}
RAFT_ARCHIVE_URL: {{ quote .url }}
RAFT_ARCHIVE_INTERVAL_MS: {{ .interval | default "5s" | quote }}
RAFT_ARCHIVE_RETENTION: {{ .retention | default "7d" | quote }}
{{- end }}
{{- if .keySecret }}
RAFT_ARCHIVE_KEY_FILE: /archive-keys/keys
{{- end }}
{{- if .metadataCredentials }}
RAFT_ARCHIVE_METADATA_CREDENTIALS: "true"
{{- end }}
{{- end }}
{{- with .Settings.restore }}
{{- if or .url .revision }}
{{- if or .file (not (and .url .revision)) }}
{{- fail "restore.url and restore.revision need each other, and exclude restore.file" }}
{{- end }}
{{- $history := empty .history | ternary "" (printf "&history=%v" .history) }}
{{- $index := empty .index | ternary "" (printf "&index=%d" (int64 .index)) }}
RAFT_RESTORE: {{ printf "%s?revision=%d%s%s" .url (int64 .revision) $history $index | quote }}
{{- else if .file }}
RAFT_RESTORE: {{ printf "/restore/%s" .file | quote }}
{{- end }}
{{- if or .url .file }}
RAFT_RESTORE_BUMP_REVISION: {{ eq (toString .bumpRevision) "auto" | ternary "auto" (int64 .bumpRevision) | quote }}
{{- end }}
{{- end }}
{{- end }}
