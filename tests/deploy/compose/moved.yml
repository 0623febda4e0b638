# The first members at other addresses, as a user would edit the file. The others' RAFT_PEERS stays
# as it was: from the first start on, the log says where everybody is.

services:
  node1:
    environment:
      RAFT_PEER_LISTEN: 0.0.0.0:6001
      RAFT_PEER_ADVERTISE: node1.raft_peers:6001
  node2:
    environment:
      RAFT_PEER_LISTEN: 0.0.0.0:6001
      RAFT_PEER_ADVERTISE: node2.raft_peers:6001
  node3:
    environment:
      RAFT_PEER_LISTEN: 0.0.0.0:6001
      RAFT_PEER_ADVERTISE: node3.raft_peers:6001
