# Tests two containers of a service where no container may have docker's socket. The lab then cannot
# kill, freeze or isolate them, as it does with ../compose.yml. `attach` exits with the lab's code:
#
#   docker compose up --build --detach
#   docker compose attach --no-stdin lab
#   docker compose cp lab:/data/report.html .
#   docker compose down --volumes
#
# For your own service, change both `build` paths, and the URLs. The lab's page is at
# http://127.0.0.1:2378/ during the run.

x-service: &service
  build: .
  init: true
  environment:
    ETCD_ENDPOINTS: lab:2379,lab:22379,lab:32379
  depends_on:
    lab: {condition: service_healthy}

services:
  app1: *service
  app2: *service

  lab:
    # The root of raft-node's repository.
    build:
      context: ../../..
      # The same argument as in the cluster's compose file, so that both use one compiled layer.
      args:
        REVISION: ${NODE_REVISION:-unknown}
    entrypoint: [/raft-drill, lab, run, --listen, 0.0.0.0, --advertise, lab, --report, /data]
    # The lab numbers the containers by the hosts of these URLs. `$$` is compose's way to write `$`.
    command:
      - --instances=2
      - --leads=http://app$$LAB_INSTANCE:8000/leader
      - --ready=http://app$$LAB_INSTANCE:8000/ready
      - --scenario=${SCENARIO:-usual}
    ports: ["127.0.0.1:${LAB_PORT:-2378}:2378"]
