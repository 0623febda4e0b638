#!/bin/bash
# Makes the files beside this script with the etcd in $ETCD: a data directory after a clean stop,
# and two earlier states of its database. Each of them with the log is a member that has crashed.
set -euo pipefail
out=$(cd "$(dirname "$0")" && pwd)
data=$(mktemp -d)
trap 'rm -r "$data"' EXIT
client=http://127.0.0.1:23791 peer=http://127.0.0.1:23801

ctl() { "$ETCD"ctl --endpoints $client "$@" >/dev/null; }
root() { ctl --user root:secret "$@"; }
alice() { ctl --user alice:second "$@"; }
rejected() { if "$@" 2>/dev/null; then exit 1; fi; }
post() { curl -fsS -o /dev/null "$client/v3/$1" -d "$2"; }
start() {
  "$ETCD" --name one --data-dir "$data" --bcrypt-cost 4 --listen-client-urls $client \
    --advertise-client-urls $client --listen-peer-urls $peer --initial-advertise-peer-urls $peer \
    --initial-cluster one=$peer --snapshot-count "$1" 2>/dev/null &
  until curl -fs -o /dev/null $client/health; do sleep 0.1; done
}
stop() { kill $!; wait $! || true; }
# Copies a file without the zeros that etcd allocates in advance.
copy() {
  perl -0777 -pe 's/\0+\z//' "$1" >"$2"
  truncate --size %4096 "$2"
}

start 5
ctl put kept 1
ctl put gone 1
ctl del gone
ctl put counter 1
ctl put counter 2
ctl compact 4
post lease/grant '{"ID": 16, "TTL": 9000}'
ctl put --lease 10 leased/old 1
stop
copy "$data/member/snap/db" "$out/before-users.db"

start 100000
post maintenance/alarm '{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}'
rejected post kv/put '{"key": "ZnVsbA=="}'
ctl alarm disarm
post lease/grant '{"ID": 32, "TTL": 9000}'
ctl put --lease 20 leased/new 1
rejected ctl put --lease 30 leased/never 1
printf 'value("counter") = "2"\n\nput counter 3\nget counter --rev 5\n\nput failed 1\n\n' | ctl txn
printf 'value("counter") = "2"\n\nput succeeded 1\n\ndel kept\nput kept2 1\n\n' | ctl txn
ctl user add root:secret
ctl user grant-role root root
ctl user add alice:first
ctl user add --no-password bob
ctl user add carol:third
ctl role add app
ctl role add unused
ctl role grant-permission app --prefix readwrite app/
ctl role grant-permission app read counter
ctl user grant-role alice app
ctl user grant-role bob app
ctl auth enable
stop
copy "$data/member/snap/db" "$out/with-users.db"

start 100000
echo second | root user passwd --interactive=false alice
alice put app/a 1
rejected alice put counter 9
rejected alice user delete bob
rejected alice lease revoke 20
root role revoke-permission app counter
root user revoke-role bob app
root user delete carol
root role delete unused
alice put app/b 1
root lease revoke 10
root compact 6
root member add two --learner --peer-urls http://127.0.0.1:23802
alice del --prefix app/a
alice put app/last 1
stop

rm -rf "$out/member"
mkdir -p "$out"/member/{snap,wal}
cp "$(find "$data/member/snap" -name '*.snap' | sort | tail -1)" "$out/member/snap"
for file in "$data"/member/{snap/db,wal/*.wal}; do
  copy "$file" "$out/${file#"$data"/}"
done
