# Redis with Sentinel. Replication is asynchronous, so an isolated primary acknowledges writes that
# the new primary never gets, as Jepsen showed (https://aphyr.com/posts/283-jepsen-redis).
# lab.yml and writer.yml have the options of the lab.
#
# The addresses are fixed, because Sentinel stalls while the name of a dead server does not resolve.

x-redis: &redis
  build: .
  command: redis-server --protected-mode no --appendonly yes --replicaof 10.201.0.11 6379
  healthcheck:
    test: redis-cli role | grep -qxE 'master|connected'

services:
  redis1:
    <<: *redis
    command: redis-server --protected-mode no --appendonly yes
    networks: {default: {ipv4_address: 10.201.0.11}}
  redis2:
    <<: *redis
    networks: {default: {ipv4_address: 10.201.0.12}}
  redis3:
    <<: *redis
    networks: {default: {ipv4_address: 10.201.0.13}}

  sentinel:
    build: .
    command: redis-sentinel sentinel.conf
    depends_on: [redis1, redis2, redis3]
    deploy:
      replicas: 3

  # A box with the clients, for `docker compose run tools`.
  tools:
    build: .
    profiles: [tools]
    volumes: ["./writer.py:/writer.py:ro"]

networks:
  default:
    ipam:
      config: [{subnet: 10.201.0.0/24}]
