# The parts of compare.sh with a large store. Sourced, not run.
# shellcheck shell=bash
# shellcheck disable=SC2154 # The variables are those of compare.sh and lib.sh.

large_keys=${LARGE_KEYS:-1000000}
LARGE_VALUE_BYTES=2048

etcdctl() { "$(dirname "$(etcd_binary)")/etcdctl" --command-timeout 10m "$@"; }

# timed WHAT COMMAND...
timed() {
  local what=$1 began
  shift
  began=$(now_us)
  "$@"
  figure "$what, $large_keys keys" ms $((($(now_us) - began) / 1000))
}

# largest_memory WHAT FIELD: the largest value of a field in the members' /proc/PID/status.
largest_memory() {
  local pid
  figure "$1, $large_keys keys" MB "$(for pid in "${PIDS[@]}"; do
    awk -v field="$2:" '$1 == field { print int($2 * 1024 / 1e6) }' "/proc/$pid/status"
  done | sort -n | tail -n 1)"
}

fill_large() { fill --keys "$1" --value-bytes "$LARGE_VALUE_BYTES" --prefix load/; }

# settle: until no member writes a snapshot, which would run beside the next measurement.
settle() {
  while compgen -G "$work/data/n*/snapshot-*.tmp-*" >/dev/null; do sleep 0.2; done
  sync
}

save_backup() {
  etcdctl --endpoints "${ENDPOINTS%%,*}" snapshot save "$work/data/backup" &>/dev/null
}

# save_backup_gently: etcdctl leaves its file to the kernel, which writes a gigabyte at once. That
# stalls every sync on the disk, and here all members share the disk with etcdctl.
save_backup_gently() {
  local saver
  save_backup &
  saver=$!
  while kill -0 "$saver" 2>/dev/null; do
    sync --data "$work/data/backup.part" 2>/dev/null || true
    sleep 0.02
  done
  wait "$saver"
}

# serves NUMBER: whether the member answers a linearizable read from its own data. A member of
# raft-node that is not ready would forward the read.
serves() {
  [[ $system == etcd ]] || ready "${CLIENT_PORTS[$1]}" || return 1
  curl --silent --fail --max-time 1 --output /dev/null --data '{"key":"AA=="}' \
    "http://127.0.0.1:${CLIENT_PORTS[$1]}/v3/kv/range"
}

# empty_member NUMBER: kills a follower and removes its data. etcd must be told of that.
empty_member() {
  local peer=http://127.0.0.1:${PEER_PORTS[$1]} at id
  at=--endpoints=127.0.0.1:${CLIENT_PORTS[$(leader)]}
  { kill -KILL "${PIDS[$1]}" && wait "${PIDS[$1]}"; } 2>/dev/null || true
  rm -rf "$work/data/n$1"
  settle
  [[ $system == etcd ]] || return 0
  id=$(etcdctl "$at" member list | grep -F "$peer" | cut -d, -f1)
  patiently etcdctl "$at" member remove "$id"
  patiently etcdctl "$at" member add "etcd$1" --peer-urls "$peer"
}

# patiently COMMAND...: repeats it until it succeeds, for ten minutes at most.
patiently() {
  local deadline=$((SECONDS + 600))
  until "$@" &>/dev/null; do
    ((SECONDS < deadline)) || fail "no success: $*"
    sleep 0.2
  done
}

rebuild() {
  ETCD_INITIAL_CLUSTER_STATE=existing start_member "$1" "$system"
  patiently serves "$1"
}

# of_slices FIGURE: its values in the slices of the last load, in ascending order.
of_slices() { sed "s/.*\"$1\":\([0-9]*\).*/\1/" "$work/data/slices" | sort -n; }

# under_load WHAT COMMAND...: times it while 16 clients write at the leader, in slices of 2 s.
under_load() {
  local what="$1 under load" port writers p99
  shift
  port=${CLIENT_PORTS[$(leader)]}
  touch "$work/data/loading"
  while [[ -e $work/data/loading ]]; do
    "$drill" load put --endpoints "127.0.0.1:$port" --clients 16 --warmup-s 0 --duration-s 2 --json
  done >"$work/data/slices" &
  writers=$!
  timed "$what" "$@"
  rm "$work/data/loading"
  wait "$writers"
  mapfile -t p99 < <(of_slices "µs, p99")
  figure "$what: p99 of the median slice" µs "${p99[${#p99[@]} / 2]}"
  figure "$what: p99 of the worst slice" µs "${p99[-1]}"
  figure "$what: the slowest put" µs "$(of_slices "µs, longest" | tail -n 1)"
  figure "$what: the worst slice" errors "$(of_slices errors | tail -n 1)"
}

restart_all() {
  stop_cluster
  timed "restart of all members" start_members "$system"
  largest_memory "a member's peak in that restart" VmHWM
}

# How fast the data move, beside a plain copy of as many bytes.
measure_large() {
  local follower
  start_cluster "$system"
  fill_large "$large_keys"
  settle
  timed "snapshot save" save_backup
  largest_memory "a member's memory" VmRSS
  timed "a synced copy" dd "if=$work/data/backup" "of=$work/data/copy" bs=1M conv=fsync \
    status=none iflag=count_bytes "count=$((large_keys * LARGE_VALUE_BYTES))"
  rm "$work/data/backup" "$work/data/copy"
  follower=$((($(leader) + 1) % 3))
  empty_member "$follower"
  timed "rebuild" rebuild "$follower"
  follower=$((($(leader) + 1) % 3))
  empty_member "$follower"
  under_load "rebuild" rebuild "$follower"
  restart_all
}

# overwrite: as many bytes as the store has and a tenth more, so that a snapshot becomes due.
overwrite() {
  for _ in {1..11}; do
    fill_large $((large_keys / 10))
    compact
  done
  settle
}

# list: all keys with their values, in pages of 10,000.
list() {
  local from
  for ((from = 0; from < large_keys; from += 10000)); do
    etcdctl --endpoints "${ENDPOINTS%%,*}" get --write-out protobuf --limit 10000 \
      "$(printf 'load/%010d' "$from")" load0 >/dev/null
  done
}

term() { post range '{"key":"AA=="}' | sed 's/.*"raft_term":"\([0-9]*\)".*/\1/'; }

# Whether anything that a large store does holds up small writes, or causes an election.
measure_churn() {
  [[ $system == raft-node ]] || return 0
  local first_term follower members=${MEMBERS:-3}
  start_cluster "$system" "$members"
  first_term=$(term)
  under_load "fill" fill_large "$large_keys"
  largest_memory "a member's memory after the fill" VmRSS
  under_load "overwrite" overwrite
  under_load "list" list
  under_load "snapshot save" save_backup_gently
  rm "$work/data/backup"
  if ((members >= 3)); then
    follower=$((($(leader) + 1) % members))
    empty_member "$follower"
    under_load "rebuild after churn" rebuild "$follower"
  fi
  largest_memory "a member's peak under load" VmHWM
  figure "churn, $large_keys keys" elections $(($(term) - first_term))
  restart_all
}
