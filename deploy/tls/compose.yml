# The compose cluster with TLS on both ports; members and clients show certificates
# (docs/security.md).

x-tls: &tls
  RAFT_TLS_CERT_FILE: /tls/cert.pem
  RAFT_TLS_KEY_FILE: /tls/key.pem
  RAFT_TLS_CA_FILE: /tls/ca.pem
  RAFT_PEER_TLS_CERT_FILE: /tls/peer/cert.pem
  RAFT_PEER_TLS_KEY_FILE: /tls/peer/key.pem
  RAFT_PEER_TLS_CA_FILE: /tls/peer/ca.pem
  # For `docker exec node1 etcdctl`.
  ETCDCTL_CACERT: /tls/ca.pem
  ETCDCTL_CERT: /tls/cert.pem
  ETCDCTL_KEY: /tls/key.pem

# Paths begin at the folder of docker-compose.yml.
services:
  node1:
    environment: *tls
    volumes: ["./deploy/tls/certificates/node1:/tls:ro"]
  node2:
    environment: *tls
    volumes: ["./deploy/tls/certificates/node2:/tls:ro"]
  node3:
    environment: *tls
    volumes: ["./deploy/tls/certificates/node3:/tls:ro"]
  node4:
    environment: *tls
    volumes: ["./deploy/tls/certificates/node4:/tls:ro"]
  node5:
    environment: *tls
    volumes: ["./deploy/tls/certificates/node5:/tls:ro"]
  replica:
    environment: *tls
    volumes: ["./deploy/tls/certificates/replica:/tls:ro"]
