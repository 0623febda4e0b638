# The peer port is for members alone: without TLS, any caller could join the cluster. The other
# ports are for the pods of this namespace, and for Prometheus in the namespace `monitoring`. Probes
# come from the node itself and are let in. Needs a network plugin that enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raft-node
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: raft-node}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: peer}
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: raft-node}
    - ports:
        - {protocol: TCP, port: client}
        - {protocol: TCP, port: metrics}
      from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
