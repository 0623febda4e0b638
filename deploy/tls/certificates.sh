#!/usr/bin/env bash
# Makes two authorities, and the certificates that the compose cluster and its clients show:
#
#   deploy/tls/certificates.sh              for all members, under the compose file's default ids
#   deploy/tls/certificates.sh 3=7          for node3, whose id is 7 now
#   deploy/tls/certificates.sh replica=101  for the replica, whose id is 101 now
#
# They are in deploy/tls/certificates. Clients need ca.pem and client/{cert,key}.pem. A member gets
# the folder of its name, with {ca,cert,key}.pem for the client port, and in peer those for other
# members. The authorities are made once; their keys stay here, and belong on no member's machine.
set -euo pipefail

cd "$(dirname "$0")"
# shellcheck source=deploy/tls/authority.sh
. ./authority.sh

enter certificates
authority ca "raft-node compose"
authority peer-ca "raft-node compose members"

(($# > 0)) || set -- 1=1 2=2 3=3 4=4 5=5 replica=100
for machine in "$@"; do
    name=${machine%%=*} id=${machine##*=}
    [[ $name == replica ]] || name=node$name
    # By these names clients reach it. Under `docker exec`, etcdctl shows this certificate, also to
    # the other members.
    issue ca "$name" "node$id" "subjectAltName=DNS:$name,DNS:localhost,IP:127.0.0.1" \
        "extendedKeyUsage=serverAuth,clientAuth"
    # By the first name peers dial it; by the second they know it for node <id>.
    issue peer-ca "$name/peer" "node$id" \
        "subjectAltName=DNS:$name.raft_peers,DNS:$id.raft-node.internal" \
        "extendedKeyUsage=serverAuth,clientAuth"
    # The containers run as another user. The top folder keeps this host's other users out.
    chmod -R a+rX "$name"
done
[[ -e client/cert.pem ]] || issue ca client root "extendedKeyUsage=clientAuth"
chmod -R a+rX client
