# Three members on one machine. `docker compose up --build --wait` starts them with node1 as the
# leader, so `docker stop node1` forces an election. To remove them with their data, their ids and
# any overlay:
#
#   docker compose --profile '*' down --volumes --remove-orphans
#   rm -f .env docker-compose.override.yml
#
# If a port of the host is taken, export its variable from `ports` below, as in NODE1_PORT=12379.
#
# This file needs Compose v2. deploy/README.md covers podman and Swarm.

# No registry has an image of this project under the name `raft-node`: never pull a stranger's.
x-image: &image
  image: ${NODE_IMAGE:-raft-node}
  pull_policy: never

x-node: &node
  <<: *image
  depends_on: [image]
  # docker tells code 0 (stopped as asked, or removed from the cluster) from all others, but not
  # those from each other (70, 74, 78): they are tried again so often and no more, see
  # deploy/README.md.
  restart: on-failure:10
  # Past RAFT_SHUTDOWN_GRACE_MS (5 s) a stopping member ends by itself; docker's timeout is longer.
  stop_grace_period: 10s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Compose restarts no unhealthy container, so "ready" can be probed without harm. `up --wait`
  # fails on the first that is unhealthy: hence the start period, which the first success ends.
  healthcheck: &healthcheck
    test: ["CMD", "/raft-node", "health", "ready"]
    interval: 1s
    timeout: 2s
    retries: 2
    start_period: 60s
  logging:
    driver: json-file
    options:
      max-size: 10m
      max-file: "3"

# A peer's name must resolve on the network `peers` only. The bare `node1` resolves on `clients` as
# well, so Raft would go on over there when a member is cut off from `peers`. The names have the
# form `<container>.<network>`, because docker resolves that form even after a plain
# `docker network connect`, which drops a container's aliases. Podman resolves only the aliases.
# The listen addresses and the data directory are the image's.
#
# Every machine has the same: the initial members, and the addresses to join by. A machine whose id
# is not among the initial members joins the cluster that runs.
x-environment: &environment
  RAFT_PEERS: 1=node1.raft_peers:5001,2=node2.raft_peers:5001,3=node3.raft_peers:5001
  RAFT_JOIN: "node1.raft_peers:5001,node2.raft_peers:5001,node3.raft_peers:5001,\
    node4.raft_peers:5001,node5.raft_peers:5001,replica.raft_peers:5001"
  RAFT_CLUSTER_TOKEN: compose
  # After the loss of a majority (docs/recovery.md). Its value names the member that continues;
  # the others wait for that one if their disks are empty.
  RAFT_FORCE_NEW_CLUSTER: ${FORCE_NEW_CLUSTER:-}
  # For a restore into empty volumes (docs/backup.md).
  RAFT_RESTORE: ${RESTORE:-}
  RAFT_RESTORE_BUMP_REVISION: ${RESTORE_BUMP:-}
  RAFT_RESTORE_SKIP_HASH_CHECK: ${RESTORE_SKIP_HASH_CHECK:-}

# An id is never used twice. A machine whose member was removed or replaced returns under a new id
# and with an empty volume: its NODE<n>_ID, and NODE<n>_REPLACES if it takes the place of a dead
# member, belong into the file `.env` beside this one, where compose finds them each time
# (docs/membership.md).
#
# A member advertises its port on the host, because programs there dial the addresses in the member
# list. Inside a container, those addresses are wrong, and so is `etcdctl --cluster`. Clients in
# containers use deploy/include/compose.yml.
services:
  # Builds the image, and has no container. Without buildx, Compose compiles once for each service
  # that has `build`, all at the same time.
  image:
    <<: *image
    build:
      context: .
      args:
        # The commit that `raft-node --version` names.
        REVISION: ${NODE_REVISION:-unknown}
        # A profile of Cargo.toml. CI chooses `dev`, which compiles fastest.
        PROFILE: ${NODE_PROFILE:-release}
    deploy:
      # podman-compose reads `replicas` only beside the mode.
      mode: replicated
      replicas: 0
    network_mode: none

  node1:
    <<: *node
    container_name: node1
    environment:
      <<: *environment
      RAFT_NODE_ID: ${NODE1_ID:-1}
      RAFT_NODE_NAME: node1
      RAFT_REPLACES: ${NODE1_REPLACES:-}
      RAFT_PEER_ADVERTISE: node1.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${NODE1_PORT:-2379}
      RAFT_PREFERRED_LEADER: "true"
    # Ready, and no longer waiting for leadership: `up --wait` returns when node1 leads.
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "/raft-node", "health", "preferred-leader"]
    networks: {peers: {aliases: [node1.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${NODE1_PORT:-2379}:2379"
      - "127.0.0.1:${NODE1_PEER_PORT:-5001}:5001"
    volumes: ["node1:/data"]

  node2:
    <<: *node
    container_name: node2
    environment:
      <<: *environment
      RAFT_NODE_ID: ${NODE2_ID:-2}
      RAFT_NODE_NAME: node2
      RAFT_REPLACES: ${NODE2_REPLACES:-}
      RAFT_PEER_ADVERTISE: node2.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${NODE2_PORT:-22379}
    networks: {peers: {aliases: [node2.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${NODE2_PORT:-22379}:2379"
      - "127.0.0.1:${NODE2_PEER_PORT:-5002}:5001"
    volumes: ["node2:/data"]

  node3:
    <<: *node
    container_name: node3
    environment:
      <<: *environment
      RAFT_NODE_ID: ${NODE3_ID:-3}
      RAFT_NODE_NAME: node3
      RAFT_REPLACES: ${NODE3_REPLACES:-}
      RAFT_PEER_ADVERTISE: node3.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${NODE3_PORT:-32379}
    networks: {peers: {aliases: [node3.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${NODE3_PORT:-32379}:2379"
      - "127.0.0.1:${NODE3_PEER_PORT:-5003}:5001"
    volumes: ["node3:/data"]

  # `docker compose --profile grow up -d node4 node5` makes the running cluster one of five.
  node4:
    <<: *node
    container_name: node4
    profiles: [grow]
    environment:
      <<: *environment
      RAFT_NODE_ID: ${NODE4_ID:-4}
      RAFT_NODE_NAME: node4
      RAFT_REPLACES: ${NODE4_REPLACES:-}
      RAFT_PEER_ADVERTISE: node4.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${NODE4_PORT:-42379}
    networks: {peers: {aliases: [node4.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${NODE4_PORT:-42379}:2379"
      - "127.0.0.1:${NODE4_PEER_PORT:-5004}:5001"
    volumes: ["node4:/data"]

  node5:
    <<: *node
    container_name: node5
    profiles: [grow]
    environment:
      <<: *environment
      RAFT_NODE_ID: ${NODE5_ID:-5}
      RAFT_NODE_NAME: node5
      RAFT_REPLACES: ${NODE5_REPLACES:-}
      RAFT_PEER_ADVERTISE: node5.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${NODE5_PORT:-52379}
    networks: {peers: {aliases: [node5.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${NODE5_PORT:-52379}:2379"
      - "127.0.0.1:${NODE5_PEER_PORT:-5005}:5001"
    volumes: ["node5:/data"]

  # `docker compose --profile replica up -d replica` adds a member that serves clients and never
  # votes (docs/sites.md).
  replica:
    <<: *node
    container_name: replica
    profiles: [replica]
    environment:
      <<: *environment
      RAFT_ROLE: replica
      RAFT_NODE_ID: ${REPLICA_ID:-100}
      RAFT_NODE_NAME: replica
      RAFT_PEER_ADVERTISE: replica.raft_peers:5001
      RAFT_CLIENT_ADVERTISE: 127.0.0.1:${REPLICA_PORT:-62379}
    networks: {peers: {aliases: [replica.raft_peers]}, clients: {}}
    ports:
      - "127.0.0.1:${REPLICA_PORT:-62379}:2379"
    volumes: ["replica:/data"]

  # `docker compose --profile lab up lab`: a whole cluster in one container, with faults on demand
  # (docs/lab-etcd.md). It takes the client ports of the members above, so stop those first.
  lab:
    <<: *node
    profiles: [lab]
    entrypoint: [/raft-drill, lab, --listen, 0.0.0.0]
    restart: "no"
    networks: [clients]
    ports:
      - 127.0.0.1:2378:2378
      - 127.0.0.1:2379:2379
      - 127.0.0.1:22379:22379
      - 127.0.0.1:32379:32379
      - 127.0.0.1:23790:23790

# `docker network disconnect raft_peers node1` cuts a member off from Raft, while its clients still
# reach it. `peers` has no way out, so the published ports, the peers' too, stay with `clients`.
networks:
  peers:
    name: raft_peers
    internal: true
  clients:
    name: raft_clients

volumes:
  node1:
  node2:
  node3:
  node4:
  node5:
  replica:
