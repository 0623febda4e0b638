#!/usr/bin/env bash
# A fourth member joins three that hold a gigabyte, while writes continue.
#
#   benches/compare/join.sh [KEYS] [VALUE_BYTES]        (default 1000000 keys of 1024 bytes)
#
# Prints the latency of writes at the leader before and during, how long the new member took to be
# a voter that has everything, and what memory the leader (which sends the snapshot) and the new
# member (which receives it) took. Environment, all optional:
#   DRILL, NODE       the binaries (default: target/dist/…, built when missing)
#   CLIENTS           writers under way at any time, all at the leader (default 8)
#   PORT_BASE         the ports of the members are counted from here (default 23790)
#   BENCH_DIR         data (default: a temporary directory; must be on a real disk)
set -euo pipefail

# shellcheck source=benches/compare/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

keys=${1:-1000000}
value_bytes=${2:-1024}
positive KEYS "$keys"
positive VALUE_BYTES "$value_bytes"
clients=${CLIENTS:-8}
joiner_client=$((PORT_BASE + 4))
joiner_peer=$((PORT_BASE + 14))
window_s=2

build_missing "$drill" "$raft"

# latency LABEL: one window of writes at the leader.
latency() {
  "$drill" load put --endpoints "$ENDPOINTS" --target leader --clients "$clients" --connections 2 \
    --warmup-s 0 --duration-s "$window_s" --json --label "$1" |
    tee -a "$work/data/$1" | python3 -c '
import json, sys
run = json.load(sys.stdin)
figures = run["figures"]
print("  %-8s %7.0f writes/s  p50 %6.0f µs  p99 %7.0f µs  max %7.0f µs  errors %.0f" % (
    run["label"], figures["operations/s"], figures["µs, p50"], figures["µs, p99"],
    figures["µs, longest"], figures["errors"]))'
}

# median FILE: of the p99 of its windows, µs.
median() {
  python3 -c '
import json, statistics, sys
runs = [json.loads(line)["figures"]["µs, p99"] for line in open(sys.argv[1])]
print(round(statistics.median(runs)))' "$1"
}

# peak PID: the most memory that the process ever had since the mark was last reset, in MB.
peak() { awk '/^VmHWM:/ { printf "%.0f", $2 / 1024 }' "/proc/$1/status"; }
# now_mb PID
now_mb() { awk '/^VmRSS:/ { printf "%.0f", $2 / 1024 }' "/proc/$1/status"; }
reset_peak() { echo 5 >"/proc/$1/clear_refs"; }

start_joiner() {
  mkdir -p "$work/data/n3"
  env -i RAFT_NODE_ID=4 "RAFT_JOIN=127.0.0.1:${PEER_PORTS[0]},127.0.0.1:${PEER_PORTS[1]}" \
    "RAFT_DATA_DIR=$work/data/n3" "RAFT_PEER_LISTEN=127.0.0.1:$joiner_peer" \
    "RAFT_CLIENT_LISTEN=127.0.0.1:$joiner_client" "$raft" >"$work/data/n3.log" 2>&1 &
  PIDS+=($!)
}

main() {
  start_cluster raft-node
  "$drill" fill --endpoints "$ENDPOINTS" --keys "$keys" --value-bytes "$value_bytes"
  local at pid before began took_ms i
  at=$(leader)
  pid=${PIDS[at]}
  for i in 1 2 3 4 5; do latency before; done
  before=$(now_mb "$pid")
  reset_peak "$pid"

  began=$(date +%s%N)
  start_joiner
  local joiner=${PIDS[3]}
  (
    until ready "$joiner_client"; do sleep 0.05; done
    date +%s%N >"$work/data/ready"
  ) &
  local watch=$!
  while kill -0 "$watch" 2>/dev/null; do
    (($(date +%s%N) - began < 300000000000)) || fail "not ready after five minutes"
    latency during
  done
  took_ms=$((($(<"$work/data/ready") - began) / 1000000))
  echo "  the new member was ready after $took_ms ms"
  echo "  leader: $before MB before, at most $(peak "$pid") MB"
  echo "  new member: at most $(peak "$joiner") MB, now $(now_mb "$joiner") MB"
  for i in 1 2 3; do latency after; done
  echo "  p99 before, median of the windows: $(median "$work/data/before") µs"
  echo "  p99 during, the same: $(median "$work/data/during") µs"
  "$drill" hash --endpoints "$ENDPOINTS,127.0.0.1:$joiner_client"
  grep -h -i snapshot "$work"/data/n*.log | tail -n 20
}

main
exit
