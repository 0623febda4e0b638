# Three members as services of Docker Swarm (deploy/README.md):
#
#   docker stack deploy --compose-file deploy/swarm/stack.yml raft
#
# Clients attach to the network `raft_members`, and call node1:2379, node2:2379 and node3:2379. No
# port is published, because Swarm publishes a port on every address of every host.
version: "3.8"

# The image's health check asks for liveness, and must stay so here: Swarm resolves a task's name
# only while the task is healthy, so members that wait for a quorum would never find each other.
x-node: &node
  image: ${NODE_IMAGE:?name an image that every host has or can pull}
  read_only: true
  cap_drop: [ALL]
  networks: [members]

x-environment: &environment
  RAFT_PEERS: 1=node1:5001,2=node2:5001,3=node3:5001
  RAFT_CLUSTER_TOKEN: swarm

# A volume is local to its host, so a label pins each member to one host. With `dnsrr`, a name
# resolves to the task itself instead of a load balancer, which would hide a crash from the peers.
services:
  node1:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 1
    volumes: ["node1:/data"]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.raft-node1 == true]}

  node2:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 2
    volumes: ["node2:/data"]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.raft-node2 == true]}

  node3:
    <<: *node
    environment:
      <<: *environment
      RAFT_NODE_ID: 3
    volumes: ["node3:/data"]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.raft-node3 == true]}

networks:
  members:
    driver: overlay
    attachable: true

volumes:
  node1:
  node2:
  node3:
