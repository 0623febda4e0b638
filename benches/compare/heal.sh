#!/usr/bin/env bash
# Of three members that hold a gigabyte, one after the other loses its disk while clients write.
#
#   benches/compare/heal.sh [KEYS] [VALUE_BYTES]        (default 1000000 keys of 1024 bytes)
#
# The data directory is emptied under the running process, which is then killed and started again.
# Prints how long it took from there until the member was ready: rebuilt by the others, and a voter
# again. Fails if that took too long, or if a write was lost. Environment, all optional:
#   DRILL, NODE       the binaries (default: target/dist/…, built when missing)
#   HEAL_S_MAX        how many seconds it may take (default 60)
#   INTERVAL_MS       between two writes to the same member (default 2: 1,500 writes/s in all)
#   PORT_BASE         the ports of the members are counted from here (default 23790)
#   BENCH_DIR         data (default: a temporary directory; must be on a real disk)
set -euo pipefail

# shellcheck source=benches/compare/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

keys=${1:-1000000}
value_bytes=${2:-1024}
positive KEYS "$keys"
positive VALUE_BYTES "$value_bytes"
heal_s_max=${HEAL_S_MAX:-60}
build_missing "$drill" "$raft"

# The process that writes.
probe=
end_probe() { [[ -z $probe ]] || kill -KILL "$probe" 2>/dev/null || true; }
trap 'end_probe; finish' EXIT

# heal NUMBER: the member loses its disk under load, and is waited for.
heal() {
  local number=$1 role=follower began took_ms
  # The load goes on until the member must be back.
  "$drill" probe --endpoints "$ENDPOINTS" --interval-ms "${INTERVAL_MS:-2}" \
    --duration-s $((heal_s_max + 5)) >"$work/data/probe" 2>&1 &
  probe=$!
  sleep 2
  [[ $(leader) != "$number" ]] || role=leader

  began=$(date +%s%N)
  rm -rf "$work/data/n$number"/*
  # Without its files it may have ended already.
  kill -KILL "${PIDS[number]}" 2>/dev/null || true
  wait "${PIDS[number]}" 2>/dev/null || true
  start_member "$number"
  until ready "${CLIENT_PORTS[number]}"; do
    if (($(date +%s%N) - began > heal_s_max * 1000000000)); then
      tail -n 20 "$work/data/n$number.log" >&2
      fail "member $((number + 1)), the $role, is not ready after $heal_s_max s"
    fi
    sleep 0.05
  done
  took_ms=$((($(date +%s%N) - began) / 1000000))
  echo "member $((number + 1)), the $role, lost its disk and was ready after $took_ms ms"

  wait "$probe" || { cat "$work/data/probe" >&2; fail "the cluster broke its promises"; }
  probe=
  grep -e 'without an acknowledged write' -e 'lost acknowledged' -e 'stale answers' \
    "$work/data/probe" | sed 's/^/  /'
}

main() {
  local number
  start_cluster raft-node
  "$drill" fill --endpoints "$ENDPOINTS" --keys "$keys" --value-bytes "$value_bytes"
  for number in 0 1 2; do
    heal "$number"
  done
  "$drill" hash --endpoints "$ENDPOINTS"
}

main
exit
