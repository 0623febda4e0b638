# Three members beside your own containers. Name this file under `include:` in your compose file,
# which needs Compose 2.20 or later (docs/clients.md).
#
# The members join your project's default network, and advertise node1:2379 to node3:2379 there, so
# a client that follows the member list reaches all of them. No container name or port of the host
# is fixed, so several projects can use this file at once.

# No registry has an image of this project under the name `raft-node`: never pull a stranger's.
x-image: &image
  image: ${NODE_IMAGE:-raft-node}
  pull_policy: never

x-node: &node
  <<: *image
  depends_on: [raft-node-image]
  restart: on-failure:10
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # `condition: service_healthy` makes a service wait until the member can commit writes.
  healthcheck:
    test: ["CMD", "/raft-node", "health", "ready"]
    interval: 1s
    timeout: 2s
    retries: 2
    start_period: 60s

x-environment: &environment
  RAFT_PEERS: 1=node1:5001,2=node2:5001,3=node3:5001
  RAFT_CLUSTER_TOKEN: include

services:
  # Builds the image once for all members, and has no container.
  raft-node-image:
    <<: *image
    build:
      context: ../..
      args:
        REVISION: ${NODE_REVISION:-unknown}
        PROFILE: ${NODE_PROFILE:-release}
    deploy:
      mode: replicated
      replicas: 0
    network_mode: none

  node1:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 1
      RAFT_NODE_NAME: node1
      RAFT_PEER_ADVERTISE: node1:5001
      RAFT_CLIENT_ADVERTISE: node1:2379
    volumes: ["raft-node1:/data"]

  node2:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 2
      RAFT_NODE_NAME: node2
      RAFT_PEER_ADVERTISE: node2:5001
      RAFT_CLIENT_ADVERTISE: node2:2379
    volumes: ["raft-node2:/data"]

  node3:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 3
      RAFT_NODE_NAME: node3
      RAFT_PEER_ADVERTISE: node3:5001
      RAFT_CLIENT_ADVERTISE: node3:2379
    volumes: ["raft-node3:/data"]

volumes:
  raft-node1:
  raft-node2:
  raft-node3:
