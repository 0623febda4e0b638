# A service that costs next to nothing, for measure.py.
services:
  store:
    image: raft-node-bench-store
    scale: 3
    volumes: ["store:/store"]
volumes:
  store:
