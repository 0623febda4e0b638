apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-node
spec:
  template:
    spec:
      containers:
        - name: raft-node
          env:
            - {name: RAFT_TLS_CERT_FILE, value: /tls/tls.crt}
            - {name: RAFT_TLS_KEY_FILE, value: /tls/tls.key}
            - {name: RAFT_TLS_CA_FILE, value: /tls/ca.crt}
            - {name: RAFT_PEER_TLS_CERT_FILE, value: /peer-tls/tls.crt}
            - {name: RAFT_PEER_TLS_KEY_FILE, value: /peer-tls/tls.key}
            - {name: RAFT_PEER_TLS_CA_FILE, value: /peer-tls/ca.crt}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: raft-node-tls, defaultMode: 0440}
        - name: peer-tls
          secret: {secretName: raft-node-peer-tls, defaultMode: 0440}
