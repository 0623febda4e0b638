# `raft-drill lab run --compose` with nothing but docker (docs/lab.md). Run it in the folder of your
# compose file, or in a folder above:
#
#   docker compose --file CLONE/deploy/lab/compose.yml run --rm \
#       --volume /var/run/docker.sock:/var/run/docker.sock \
#       lab --compose compose.yml --service app --leads :8000/leader
#
# This file does not mount docker's socket, because the socket grants all that root can do on
# docker's host. Only your own `--volume` does.

name: raft-node-lab

services:
  lab:
    image: raft-node-lab
    pull_policy: build
    build:
      context: ../..
      target: lab
      # The same arguments as in the cluster's compose file, so that both use one compiled layer.
      args:
        REVISION: ${NODE_REVISION:-unknown}
        PROFILE: ${NODE_PROFILE:-release}
    entrypoint: [raft-drill, lab, run, --relay-image=raft-node-lab]
    # Any further variable would override the one of that name in your `.env`.
    environment:
      COMPOSE_PROFILES:
    # The folder has the same path as on the host, because docker resolves bind mounts there.
    working_dir: &here ${PWD:?use a POSIX shell, on Windows that of WSL}
    volumes: [{type: bind, source: *here, target: *here}]
    tmpfs: [/tmp]
    user: "0"
    init: true
    healthcheck: {disable: true}
    network_mode: bridge
