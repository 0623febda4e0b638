# One member of etcd, configured by flags and variables. run.py changes the image, and nothing else.

services:
  etcd:
    image: migration-etcd
    command: >-
      etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379
      --data-dir /etcd
    environment:
      - ETCD_AUTO_COMPACTION_MODE=revision
      - ETCD_AUTO_COMPACTION_RETENTION=1000
      - ETCD_QUOTA_BACKEND_BYTES=4294967296
      - ETCD_SNAPSHOT_COUNT=50000
    healthcheck:
      test: ["CMD-SHELL", "etcdctl --user=root:secret endpoint health"]
      interval: 2s
      timeout: 10s
      retries: 30
    ports: ["127.0.0.1:23791:2379"]
    volumes: ["etcd:/etcd"]

volumes:
  etcd:
