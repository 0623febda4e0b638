#!/usr/bin/env bash
# Makes the certificates for members on hosts of their own (docs/production.md), in the folder
# `certificates` of the current directory:
#
#   deploy/tls/hosts.sh 1=10.0.0.1 2=10.0.0.2 3=db3.example.com
#
# Each argument is a member's id and its host. A second run renews the certificates of the members
# that it names, and keeps the authorities and the client's certificate.
set -euo pipefail

# shellcheck source=deploy/tls/authority.sh
. "$(dirname "$0")/authority.sh"

for member in "${@:-}"; do
    [[ $member =~ ^[1-9][0-9]*=([[:alnum:].-]+|[[:xdigit:]]*:[[:xdigit:]]*:[[:xdigit:]:]*)$ ]] || {
        echo "usage: $0 ID=HOST...    (a name or an address, without a port)" >&2
        exit 64
    }
done

enter certificates
authority ca "raft-node clients"
authority peer-ca "raft-node members"
for member in "$@"; do
    id=${member%%=*} host=${member#*=} kind=DNS
    [[ ! $host =~ ^[0-9.]+$|: ]] || kind=IP
    issue ca "node$id" "node$id" "extendedKeyUsage=serverAuth" \
        "subjectAltName=$kind:$host,DNS:localhost,IP:127.0.0.1"
    issue peer-ca "node$id/peer" "node$id" "extendedKeyUsage=serverAuth,clientAuth" \
        "subjectAltName=$kind:$host,DNS:$id.raft-node.internal"
    echo "certificates/node$id is for $host"
done
[[ -e client/cert.pem ]] || issue ca client root "extendedKeyUsage=clientAuth"
