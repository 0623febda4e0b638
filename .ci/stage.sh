# The set-up of a stage, and the builds and tools that several stages need; sourced, never run.
# Each `need_*` is quick if its result exists, so a stage names all that it needs and can run alone.
# shellcheck shell=bash
set -euo pipefail
exec </dev/null

cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=.ci/lib.sh
. .ci/lib.sh
# shellcheck source=.ci/cache.sh
. .ci/cache.sh

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CARGO_NET_RETRY=5
# Nobody needs protoc to build this: a build that looks for it fails here.
export PROTOC=/nonexistent

scratch=$(mktemp -d)
has_containers=false
finish() {
    ! "$has_containers" || compose_down || true
    rm -rf "$scratch"
}
trap finish EXIT

# ---- cargo

digest() { sha256sum | cut -c 1-12; }

# The manifest has the profiles and the features.
COMPILER=dependencies/$(rustc -vV | digest)
DEPENDENCIES=$COMPILER-$(cat Cargo.lock Cargo.toml | digest)

# copy_build FROM TO: between target folders, without the linked programs at their top.
copy_build() {
    mkdir -p "$2/debug"
    cp -a "$1"/debug/build "$2/debug"
    # `cargo clean` refuses a folder without this tag.
    cp "$1/CACHEDIR.TAG" "$2"
}

# newest_dependencies KIND: the folder that was built last by this compiler, for any manifest.
newest_dependencies() {
    local marker newest=
    for marker in "$CI_CACHE/$COMPILER"-*/"$1/.complete"; do
        [[ ! $marker -nt $newest ]] || newest=$marker
    done
    echo "${newest%/*}"
}

# build_dependencies test|check FOLDER: with empty stand-ins for our own packages, as in the
# Dockerfile. cargo recompiles only what differs from the newest such folder. The checks begin with
# the tests' build scripts and macros.
build_dependencies() (
    local earlier command=(test --no-run)
    earlier=$(newest_dependencies "$1")
    [[ -n $earlier ]] || earlier=$(newest_dependencies test)
    [[ -z $earlier ]] || copy_build "$earlier" "$2"
    mkdir -p "$scratch/$1"/{src,tests/harness}
    cp --parents Cargo.toml Cargo.lock tests/harness/Cargo.toml "$scratch/$1"
    cd "$scratch/$1"
    touch src/lib.rs tests/harness/lib.rs
    echo 'fn main() {}' >build.rs
    [[ $1 == test ]] || command=(check --profile test)
    quietly cargo "${command[@]}" --locked --lib --target-dir "$2"
    # cargo judges our own packages by the times of their files, and could take a stand-in for new.
    quietly cargo clean --locked --target-dir "$2" --package raft-node --package harness
)

# use_target NAME [FOLDER]: cargo locks its target folder, so stages that compile at the same time
# have one each. A new one begins with the compiled dependencies. Those of unused manifests go after
# a week.
use_target() {
    local kind=test
    [[ $1 != lints ]] || kind=check
    export CARGO_TARGET_DIR=${2:-$PWD/target/ci/$1}
    [[ ! -d $CARGO_TARGET_DIR ]] || return 0
    cached "$DEPENDENCIES/$kind" build_dependencies "$kind"
    copy_build "$FOLDER" "$CARGO_TARGET_DIR"
    touch "$CI_CACHE/$DEPENDENCIES"
    find "$CI_CACHE/dependencies" -mindepth 1 -maxdepth 1 -mtime +7 -exec rm -rf {} +
}

# run_suites SUITE... [-- ARGUMENT...]: optimised, with whole sweeps and the tests that need a tool.
# tests/tidy reads the stages' calls, to give each suite one stage.
run_suites() {
    local targets=()
    while (($#)) && [[ $1 != -- ]]; do
        targets+=("--test=$1")
        shift
    done
    run_tests "${targets[@]}" -- --include-ignored "${@:2}"
}

# The target folder and the cargo alias of the tests. A stage that needs another build sets both.
test_target=optimised
test_alias=test-optimised

# run_tests ARGUMENT...: runs the optimised tests, and fails if a suite selects no test at all.
run_tests() {
    use_target "$test_target"
    cargo "$test_alias" --locked --no-fail-fast "$@" 2>&1 | tee "$scratch/tests.log"
    ! grep -q '^test result: ok. 0 passed' "$scratch/tests.log" || die "a suite has run no test"
}

# Puts the optimised `raft-drill` and `raft-node` of the tests on the PATH.
need_lab() {
    use_target optimised
    cargo test-optimised --locked --no-run --quiet --test image
    mkdir "$scratch/bin"
    cp "$CARGO_TARGET_DIR"/debug/raft-{drill,node} "$scratch/bin"
    PATH=$scratch/bin:$PATH
}

# ---- earlier releases

# shellcheck disable=SC2034 # The stages use it.
PREVIOUS_RELEASE=$(awk 'END { print $2 }' .ci/releases)

need_commit() {
    git cat-file -e "$1^{commit}" 2>/dev/null || [[ -z ${CI:-} ]] || git fetch --quiet --unshallow
}

build_release() (
    need_commit "$1"
    use_target release "$scratch/releases-target"
    .ci/earlier-release "$@"
)

# need_release COMMIT: the binary is $FOLDER/raft-node, which is $RELEASES/COMMIT/raft-node.
need_release() {
    cached "releases/$1" build_release "$1"
    export RELEASES=$CI_CACHE/releases
}

# ---- tools

need_debian_tools() {
    need_packages chromium-driver chromium-headless-shell curl e2fsprogs etcd-client g++ haproxy \
        iproute2 openssl python3-venv systemd util-linux valgrind
}

fetch_etcd() { quietly .ci/fetch-etcd "${!#}" "${@:1:$#-1}"; }

# Real etcd, as Debian's sid had it when it was first fetched.
need_etcd() {
    cached tools/etcd-sid fetch_etcd
    export ETCD=$FOLDER/usr/bin/etcd
    note "$("$ETCD" --version | sed -n 1p) to compare with"
}

unpack_prometheus() (
    cd "$scratch"
    apt-get download prometheus >/dev/null 2>&1 ||
        { quietly apt-get update && quietly apt-get download prometheus; }
    dpkg-deb --extract prometheus_*.deb "$1"
)

# Unpacked and not installed: the package would start a server.
need_prometheus() {
    cached "tools/prometheus-debian-$(cut -d . -f 1 /etc/debian_version)" unpack_prometheus
    PATH=$PATH:$FOLDER/usr/bin
}

# A real S3 server, which the tests of the archive start on loopback.
need_weed() {
    conda_tools seaweedfs=4.18
    export WEED=$FOLDER/bin/weed
}

# ---- docker

# The README's `docker compose`. On a machine without that plugin, only this stage sees one.
need_compose_v2() {
    if ! docker compose version >/dev/null 2>&1; then
        conda_tools docker-compose=2.40.1
        mkdir -p "$scratch/docker/cli-plugins"
        ln -s "$FOLDER/bin/docker-compose" "$scratch/docker/cli-plugins"
        local config=${DOCKER_CONFIG:-$HOME/.docker}/config.json
        [[ ! -e $config ]] || cp "$config" "$scratch/docker"
        export DOCKER_CONFIG=$scratch/docker
    fi
    note "$(docker compose version), engine $(docker version --format '{{.Server.Version}}')"
}

# In the project of tests/harness/compose.
compose() { docker compose --project-name raft-node-test "$@"; }
compose_down() { compose down --volumes --remove-orphans --timeout 0 >/dev/null 2>&1; }

# Builds the image `raft-node` in the profile NODE_PROFILE; docker's own cache keeps the layer of
# the dependencies. The image's binary is then SHIPPED_NODE.
need_image() {
    local container
    need_compose_v2
    .ci/standin-images
    unset NODE_IMAGE
    NODE_REVISION=$(git rev-parse HEAD 2>/dev/null || echo unknown)
    export NODE_REVISION SHIPPED_NODE=$scratch/raft-node
    quietly compose build image
    container=$(docker create raft-node)
    docker cp "$container:/raft-node" "$SHIPPED_NODE" >/dev/null
    docker rm --volumes "$container" >/dev/null
}

# For a stage that starts the cluster of the compose file. The names of its containers and networks
# are the users' own, so only CI removes what holds them.
need_containers() {
    need_image
    has_containers=true
    compose_down
    [[ ${CI:-} == true ]] || return 0
    docker rm --force --volumes node{1..6} >/dev/null 2>&1 || true
    docker network rm raft_peers raft_clients >/dev/null 2>&1 || true
}
