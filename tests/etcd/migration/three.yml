# Three members of etcd, configured by flags. run.py changes the image, and nothing else.

x-etcd: &etcd
  image: migration-etcd
  healthcheck:
    test: ["CMD", "etcdctl", "--user=root:secret", "endpoint", "health"]
    interval: 2s
    timeout: 10s
    retries: 30

services:
  etcd1:
    <<: *etcd
    command:
      - /usr/local/bin/etcd
      - --name=etcd1
      - --data-dir=/etcd-data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd1:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd1:2380
      - --initial-cluster=etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=etcd-cluster
    ports: ["127.0.0.1:23791:2379"]
    volumes: ["etcd1:/etcd-data"]

  etcd2:
    <<: *etcd
    command:
      - /usr/local/bin/etcd
      - --name=etcd2
      - --data-dir=/etcd-data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd2:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd2:2380
      - --initial-cluster=etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=etcd-cluster
    ports: ["127.0.0.1:23792:2379"]
    volumes: ["etcd2:/etcd-data"]

  etcd3:
    <<: *etcd
    command:
      - /usr/local/bin/etcd
      - --name=etcd3
      - --data-dir=/etcd-data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd3:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd3:2380
      - --initial-cluster=etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=etcd-cluster
    ports: ["127.0.0.1:23793:2379"]
    volumes: ["etcd3:/etcd-data"]

volumes:
  etcd1:
  etcd2:
  etcd3:
