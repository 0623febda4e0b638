#!/usr/bin/env bash
# Makes two authorities, and the certificates of the members and of a client, for a cluster in the
# namespace that is named, or in `default`:
#
#   deploy/kubernetes/tls/certificates.sh [NAMESPACE]
#
# They are in deploy/kubernetes/tls/certificates, where kustomization.yaml finds them. The
# authorities are made once; their keys stay here, and belong into no cluster. As all pods have the
# same secrets, the certificate for the peer port speaks for every member.
set -euo pipefail

namespace=${1:-default}
members_max=9

cd "$(dirname "$0")"
# shellcheck source=deploy/tls/authority.sh
. ../../tls/authority.sh

enter certificates
authority ca "raft-node kubernetes"
authority peer-ca "raft-node kubernetes members"

pods=
pods_in_namespace=
for ((member = 1; member <= members_max; member++)); do
    pods+=",DNS:raft-node-$member.raft-node-members"
    pods_in_namespace+=",DNS:raft-node-$member.raft-node-members.$namespace.svc"
done
# By these names clients and Prometheus reach the service and its members.
service=DNS:raft-node,DNS:raft-node.$namespace.svc
issue ca client-port raft-node \
    "subjectAltName=$service,DNS:localhost,IP:127.0.0.1$pods$pods_in_namespace" \
    "extendedKeyUsage=serverAuth"
# By these names members dial each other, and know each other.
issue peer-ca peer-port raft-node "subjectAltName=DNS:*.raft-node.internal$pods" \
    "extendedKeyUsage=serverAuth,clientAuth"
issue ca client root "extendedKeyUsage=clientAuth"
