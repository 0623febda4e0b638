#!/bin/bash
# Makes the folders 3.4 and 3.5.16 beside this script: one data directory for each way in which
# those releases leave a database or a log that differs from what they serve.
#
#   make-releases.sh DIRECTORY_3_4 DIRECTORY_3_5_16     # as .ci/fetch-etcd fills them
set -euo pipefail
out=$(cd "$(dirname "$0")" && pwd)
data=$(mktemp -d)
declare -A pids=()
trap 'crash "${!pids[@]}"; rm -r "$data"' EXIT

# Member N has the name mN and the ports 2379N and 2380N.
peer() { echo "http://127.0.0.1:2380$1"; }
entries() { for n; do echo "m$n=$(peer "$n")"; done | paste -sd,; }
ctl() { "$bin/etcdctl" --endpoints "127.0.0.1:2379$1" "${@:2}"; }
retry() { for _ in {1..100}; do "$@" 2>/dev/null && return; sleep 0.2; done; "$@"; }
rejected() { if "$@" 2>/dev/null; then exit 1; fi; }
id() { ctl "$1" member list | grep -F "$(peer "$2")" | cut -d, -f1; }
has() { [[ $(ctl "$1" get key --consistency s --print-value-only) == "$2" ]]; }
start() {
  "$bin/etcd" --name "m$1" --data-dir "$data/$1" --listen-peer-urls "$(peer "$1")" \
    --initial-advertise-peer-urls "$(peer "$1")" --listen-client-urls "http://127.0.0.1:2379$1" \
    --advertise-client-urls "http://127.0.0.1:2379$1" "${@:2}" 2>/dev/null &
  pids[$1]=$!
}
end() {
  for n in "${@:2}"; do kill "-$1" "${pids[$n]}"; done
  for n in "${@:2}"; do wait "${pids[$n]}" 2>/dev/null || true; unset "pids[$n]"; done
}
crash() { end KILL "$@"; }
# Copies a file without the zeros that etcd allocates in advance.
copy() {
  perl -0777 -pe 's/\0+\z//' "$1" >"$2"
  truncate --size %4096 "$2"
}
# Saves member 1 with its newest snapshot, and ends the scenario.
save() {
  crash "${!pids[@]}"
  mkdir -p "$out/$1"/member/{snap,wal}
  find "$data/1/member/snap" -name '*.snap' | sort | tail -1 | xargs -r cp -t "$out/$1/member/snap"
  for file in "$data"/1/member/{snap/db,wal/*.wal}; do
    copy "$file" "$out/$1/${file#"$data"/1/}"
  done
  rm -rf "${data:?}"/*
}
exec >/dev/null
rm -rf "$out"/{3.4,3.5.16}

bin=$1/usr/bin

# The log has a second learner, which etcd has refused. The store is compacted at revision 0.
start 1 --initial-cluster "$(entries 1)"
retry ctl 1 put key value
ctl 1 compact 0 --physical
ctl 1 snapshot save "$data/backup"
retry ctl 1 member add m2 --learner --peer-urls "$(peer 2)"
rejected ctl 1 member add m3 --learner --peer-urls "$(peer 3)"
end TERM 1
backup=$(mktemp)
mv "$data/backup" "$backup"
save 3.4/refused-learner

# The database keeps the members of the backup.
"$bin/etcdctl" snapshot restore "$backup" --data-dir "$data/1" --name m4 \
  --initial-cluster "$(entries 4 5)" --initial-advertise-peer-urls "$(peer 4)" 2>/dev/null
rm "$backup"
save 3.4/restored

bin=$2/usr/bin

# The database has neither a promotion nor an update. One of each precedes the snapshot.
start 1 --initial-cluster "$(entries 1)" --strict-reconfig-check=false
retry ctl 1 put key value
grow() {
  retry ctl 1 member add "m$1" --learner --peer-urls "$(peer "$1")"
  start "$1" --initial-cluster "$2" --initial-cluster-state existing
  retry has "$1" value
  retry ctl 1 member promote "$(id 1 "$1")"
  ctl 1 member update "$(id 1 "$1")" --peer-urls "http://localhost:2380$1"
}
grow 2 "$(entries 1 2)"
end TERM 1
start 1 --snapshot-count 5
retry ctl 1 put key value
end TERM 1
start 1 --strict-reconfig-check=false
retry ctl 1 put key value
grow 3 "$(entries 1 3),m2=http://localhost:23802"
end TERM 1
save 3.5.16/promoted

# The crash loses the last commit index, so a forced removal gets an index that counts as applied.
for n in 1 2 3; do start $n --initial-cluster "$(entries 1 2 3)"; done
for n in 2 3 1; do retry ctl $n put key before; done
sleep 1
crash 1 2 3
start 1 --force-new-cluster
retry ctl 1 put key after
end TERM 1
save 3.5.16/forced

# A leader without followers logs writes, and later receives a snapshot with a lower index.
small=(--initial-cluster "$(entries 1 2 3)" --snapshot-count 5
    --experimental-snapshot-catchup-entries 1)
for n in 1 2 3; do start $n "${small[@]}"; done
for n in 1 2 3; do retry ctl $n put key old; done
for n in 2 3; do ctl $n move-leader "$(id 1 1)" 2>/dev/null || true; done
crash 2 3
writes=()
for _ in {1..40}; do
  curl -s -m 2 http://127.0.0.1:23791/v3/kv/put -d '{"key": "a2V5", "value": "c3RhbGU="}' &
  writes+=($!)
done
wait "${writes[@]}" || true
crash 1
mkdir -p "$out/3.5.16/voided"
copy "$data/1/member/snap/db" "$out/3.5.16/voided/before-snapshot.db"
for n in 2 3; do start $n "${small[@]}"; done
for _ in {1..10}; do retry ctl 2 put key new; done
# Its database stays as it was received.
start 1 --backend-batch-interval 1h
retry has 1 new
retry ctl 1 put last 1
save 3.5.16/voided
