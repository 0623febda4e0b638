# raft-node in the layout of etcd's image, for deployments that change nothing but the image. The
# shell and `etcdctl` are there for their health checks.
#
#   docker build --tag raft-node .
#   docker build --tag raft-node:etcd deploy/etcd

ARG NODE_IMAGE=raft-node
ARG DEBIAN_IMAGE=debian:bookworm-slim

FROM ${NODE_IMAGE} AS node

FROM ${DEBIAN_IMAGE}
RUN apt-get update \
 && apt-get install --yes --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/* \
 && ln -s ../local/bin/etcdctl /usr/bin/etcdctl \
 && ln -s raft-node /usr/local/bin/etcd
COPY --from=node /raft-node /etcdctl /etcdutl /usr/local/bin/
COPY --from=node /licenses/etcd /usr/share/doc/etcd-client/copyright

ARG VERSION=0.8.0
ARG REVISION=unknown
ARG SOURCE=unknown
LABEL org.opencontainers.image.title="raft-node" \
      org.opencontainers.image.description="raft-node in the layout of etcd's image" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.source="${SOURCE}"

# As in etcd's image: the user is root, who owns the existing volumes; a relative data directory is
# below /var/lib/etcd; and without an entry point, a deployment's command names the program.
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
