# An image without a shell: the member, `raft-drill`, and etcd's own `etcdctl` and `etcdutl`. It
# builds with BuildKit and with the legacy builder alike, so it uses neither `RUN --mount` nor
# heredocs.

ARG RUST_IMAGE=rust:1.100-slim-bookworm

FROM ${RUST_IMAGE} AS tools
COPY deploy/etcd-tools /
RUN /etcd-tools /tools

FROM ${RUST_IMAGE} AS docker-tools
COPY deploy/lab/docker-tools /
RUN /docker-tools /tools

FROM ${RUST_IMAGE} AS builder
WORKDIR /build

# Static glibc: an empty image has no loader, and names still resolve without one. cargo must be
# told the target even though it is the host's own, else it links proc-macros statically too and
# fails; the triple is asked of the compiler, so that the image builds on arm64 as well.
# getrandom finds no function in a static glibc, so without the `cfg` it would need /dev/urandom.
ENV RUSTFLAGS="-C target-feature=+crt-static --cfg getrandom_backend=\"linux_getrandom\" \
        --remap-path-prefix=/usr/local/cargo=/cargo --remap-path-prefix=/root/.cargo=/cargo" \
    CARGO_TERM_COLOR=never CARGO_NET_RETRY=5

# The same source on the same base image is to make the same binaries, which `.ci/reproducible`
# checks. They name the source files of dependencies, whose folder is not the same in each image
# with Rust: hence the paths above. And C code may record when it was compiled, which gcc takes
# from this variable.
ENV SOURCE_DATE_EPOCH=0

# A profile of Cargo.toml. `--build-arg PROFILE=dist` is for images that are published: it compiles
# several times as long. `dev` compiles fastest, and makes a slow member. LTO and CODEGEN_UNITS
# change the profile `release`.
ARG PROFILE=release
ARG LTO=off
ARG CODEGEN_UNITS=8
ENV CARGO_PROFILE_RELEASE_LTO=${LTO} CARGO_PROFILE_RELEASE_CODEGEN_UNITS=${CODEGEN_UNITS}
RUN rustc -vV | sed -n 's/^host: //p' > /target

# Dependencies, in a layer of their own: rebuilt only when the manifest or the lock file changes.
# The sources are stand-ins, and so is the build script, whose own dependencies build here too.
# cargo reads the manifest of the tests' harness too, and compiles nothing of it.
COPY Cargo.toml Cargo.lock ./
COPY tests/harness/Cargo.toml tests/harness/
RUN mkdir src \
 && touch src/lib.rs \
 && echo 'fn main() {}' | tee src/main.rs > build.rs \
 && cargo build --locked --profile "$PROFILE" --bin raft-node --target "$(cat /target)"

# COPY keeps the files' own times, which may be older than the stand-ins': cargo would call the
# stand-ins up to date.
COPY build.rs ./
COPY docs docs
COPY proto proto
COPY src src
RUN find build.rs proto src -exec touch {} + \
 && cargo build --locked --profile "$PROFILE" --bin raft-drill --target "$(cat /target)"

# The library is compiled by now, so another commit of the same source rebuilds only `main.rs`.
ARG REVISION=unknown
ENV SOURCE_COMMIT=${REVISION}
RUN cargo build --locked --profile "$PROFILE" --bin raft-node --target "$(cat /target)" \
 && mkdir /out /out/data \
 && cp "target/$(cat /target)"/*/raft-node "target/$(cat /target)"/*/raft-drill /out/

# `--build-arg PGO=on` builds raft-node twice more, for profile-guided optimisation.
ARG PGO=off
COPY deploy/pgo deploy/
RUN case "$PGO" in \
      off) ;; \
      on) rustup component add llvm-tools && deploy/pgo /out/raft-drill \
          && cp "target/$(cat /target)/dist/raft-node" /out/ ;; \
      *) echo "PGO must be on or off" >&2 && exit 1 ;; \
    esac

# Each program must start in an otherwise empty image. These steps run in a stage instead of a
# `chroot`, because an emulator such as Rosetta needs /proc.
FROM scratch AS checked
COPY --from=tools /tools /
COPY --from=builder /out/raft-node /out/raft-drill /
RUN ["/raft-node", "--version"]
RUN ["/raft-drill", "--version"]
RUN ["/etcdctl", "version"]
RUN ["/etcdutl", "version"]

FROM scratch AS node

# The version is Cargo.toml's, and tests/tidy holds it to that. The revision and where the source is
# are the builder's to give: `--build-arg REVISION="$(git rev-parse HEAD)" --build-arg SOURCE=URL`.
# No date: the same source makes the same labels.
ARG VERSION=0.8.0
ARG REVISION=unknown
ARG SOURCE=unknown
LABEL org.opencontainers.image.title="raft-node" \
      org.opencontainers.image.description="A replicated, linearizable, etcd-compatible store" \
      org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.source="${SOURCE}"

# By number: there is no /etc/passwd here. A new named volume takes its owner from this directory.
COPY --from=builder --chown=65532:65532 /out/data /data
COPY --from=builder --chown=65532:65532 /out/data /archive
# The CA roots, for an archive in a bucket.
COPY --from=builder /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=tools /tools /
COPY --from=checked /raft-node /raft-drill /
USER 65532:65532
VOLUME /data

# `docker exec` finds the programs by their names.
ENV PATH=/

# Listening on 127.0.0.1, the defaults, nobody outside the container would reach it.
ENV RAFT_PEER_LISTEN=0.0.0.0:5001 \
    RAFT_CLIENT_LISTEN=0.0.0.0:2379 \
    RAFT_DATA_DIR=/data
EXPOSE 2379 5001

# The check asks for liveness, which needs no quorum: Swarm resolves a task's name only while the
# task is healthy, and kills an unhealthy task. docker-compose.yml asks for readiness instead. The
# start period covers the reading of a large data directory, and the first success ends it.
HEALTHCHECK --interval=3s --timeout=5s --start-period=10m CMD ["/raft-node", "health", ""]

STOPSIGNAL SIGTERM
ENTRYPOINT ["/raft-node"]

# The image of deploy/lab/compose.yml. Only this image has the docker command.
FROM node AS lab
COPY --from=docker-tools /tools /
ENV HOME=/tmp

# The last stage is the default.
FROM node
