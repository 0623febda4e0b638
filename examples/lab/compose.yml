# An order service with two replicas, which elect a leader through etcd. The file has nothing that
# is special to the lab:
#
#   raft-drill lab run --compose compose.yml --service app --leads :8000/leader
#
# The careless program fails that test. With PROGRAM=careful, the service passes.

services:
  etcd:
    image: quay.io/coreos/etcd:v3.5.21
    command: etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379

  app:
    build: election
    command: [python3, "/${PROGRAM:-careless}.py"]
    environment:
      ETCD_ENDPOINTS: etcd:2379
    init: true
    depends_on: [etcd]
    restart: always
    deploy:
      replicas: 2
