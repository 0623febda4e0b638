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
          # The kubelet's own probes speak no TLS: the binary asks itself, with its certificate.
          startupProbe:
            grpc: null
            exec: {command: [/raft-node, health, ""]}
          readinessProbe:
            grpc: null
            exec: {command: [/raft-node, health, ready]}
          livenessProbe:
            httpGet: null
            exec: {command: [/raft-node, health, ""]}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: raft-node-tls, defaultMode: 0440}
        - name: peer-tls
          secret: {secretName: raft-node-peer-tls, defaultMode: 0440}
