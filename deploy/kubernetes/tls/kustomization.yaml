# TLS on both ports; members and clients show certificates.
#
#   deploy/kubernetes/tls/certificates.sh
#   kubectl apply -k deploy/kubernetes/tls
#
# The files are followed while the members run, so a new secret is enough to renew them. With
# cert-manager, leave the generator out and let it make both secrets, for the names in
# certificates.sh and from two issuers: clients must get no certificate from that of the peer port.
# For five members, replace ../base by ../five-members; for one node, by ../one-node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources: [../base]

secretGenerator:
  - name: raft-node-tls
    type: kubernetes.io/tls
    files:
      - ca.crt=certificates/client-port/ca.pem
      - tls.crt=certificates/client-port/cert.pem
      - tls.key=certificates/client-port/key.pem
    options: {disableNameSuffixHash: true}
  - name: raft-node-peer-tls
    type: kubernetes.io/tls
    files:
      - ca.crt=certificates/peer-port/ca.pem
      - tls.crt=certificates/peer-port/cert.pem
      - tls.key=certificates/peer-port/key.pem
    options: {disableNameSuffixHash: true}

patches:
  - path: statefulset.yaml
