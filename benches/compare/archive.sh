#!/usr/bin/env bash
# What the archive costs: the rate of puts with and without it, in turns, and then the time and the
# memory of a restore. The archive is an encrypted directory on the members' disk.
#
#   benches/compare/archive.sh [ROUNDS] [SECONDS]        (default 5 rounds of 10 s)
#
# DRILL, NODE, PORT_BASE and BENCH_DIR are as in heal.sh. Needs GNU time.
set -euo pipefail

# shellcheck source=benches/compare/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

rounds=${1:-5}
seconds=${2:-10}
positive ROUNDS "$rounds"
positive SECONDS "$seconds"
build_missing "$drill" "$raft"

openssl rand -hex 32 >"$work/keys"
archiving=("RAFT_ARCHIVE_URL=$work/data/archive" "RAFT_ARCHIVE_KEY_FILE=$work/keys")

# puts LABEL: each client repeats one random value, and 256 of them exceed the window of DEFLATE.
# So the values are incompressible, which costs the most.
puts() {
  stop_cluster
  start_cluster raft-node
  "$drill" load put --endpoints "$ENDPOINTS" --clients 256 --duration-s "$seconds" --warmup-s 1 \
    --pids "$(IFS=, && echo "${PIDS[*]}")" --json --label "$1" >>"$work/figures"
}

: >"$work/figures"
for ((round = 0; round < rounds; round++)); do
  MEMBER_VARIABLES=()
  puts without
  MEMBER_VARIABLES=("${archiving[@]}")
  puts archive
done
"$drill" summary --base without --other archive "$work/figures"

curl --silent "http://${ENDPOINTS%%,*}/metrics" | grep '^etcd_mvcc_db_total_size_in_bytes'
kill -TERM "${PIDS[@]}"
wait "${PIDS[@]}"
PIDS=()
# Without the later bases, the restore replays every put.
find "$work/data/archive" -name '*.base' | sort | sed 1d | xargs --no-run-if-empty rm
env "${archiving[@]}" time --format 'the restore took %e s and %M KiB' \
  "$raft" archive restore "$work/data/restored.db" | sed -n 1p
