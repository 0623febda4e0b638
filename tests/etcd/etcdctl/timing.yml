# etcd's own timing, for the walk: etcdctl makes each call once, and one that fails because the
# machine's load cost a leader would be in the transcript.

x-timing: &timing
  environment:
    RAFT_HEARTBEAT_INTERVAL_MS: 100
    RAFT_ELECTION_TIMEOUT_MIN_MS: 1000
    RAFT_ELECTION_TIMEOUT_MAX_MS: 2000

services:
  node1: *timing
  node2: *timing
  node3: *timing
