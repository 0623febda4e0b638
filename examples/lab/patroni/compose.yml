# Three PostgreSQL servers under Patroni, with three members of etcd (docs/lab-patroni.md).

x-etcd: &etcd
  image: quay.io/coreos/etcd:v3.5.21
  environment:
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 2s

x-patroni: &patroni
  build: .
  init: true
  restart: unless-stopped
  depends_on:
    etcd1: {condition: service_healthy}
    etcd2: {condition: service_healthy}
    etcd3: {condition: service_healthy}
  healthcheck:
    test: curl -fsm 5 localhost:8008/primary || curl -fsm 5 localhost:8008/replica

services:
  etcd1:
    <<: *etcd
    container_name: demo-etcd1
    command: >
      etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380
      --advertise-client-urls http://etcd1:2379
  etcd2:
    <<: *etcd
    container_name: demo-etcd2
    command: >
      etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380
      --advertise-client-urls http://etcd2:2379
  etcd3:
    <<: *etcd
    container_name: demo-etcd3
    command: >
      etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380
      --advertise-client-urls http://etcd3:2379

  patroni1:
    <<: *patroni
    container_name: demo-patroni1
    ports: ["127.0.0.1:5431:5432"]
    environment:
      PATRONI_NAME: patroni1
      PATRONI_RESTAPI_CONNECT_ADDRESS: patroni1:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: patroni1:5432
  patroni2:
    <<: *patroni
    container_name: demo-patroni2
    ports: ["127.0.0.1:5432:5432"]
    environment:
      PATRONI_NAME: patroni2
      PATRONI_RESTAPI_CONNECT_ADDRESS: patroni2:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: patroni2:5432
  patroni3:
    <<: *patroni
    container_name: demo-patroni3
    ports: ["127.0.0.1:5433:5432"]
    environment:
      PATRONI_NAME: patroni3
      PATRONI_RESTAPI_CONNECT_ADDRESS: patroni3:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: patroni3:5432
