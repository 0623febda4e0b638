# `just` lists what there is; nothing here is needed to build, run or test with cargo alone.

_default:
    @just --list

# What CI holds beside the tests: format, lints, documentation
check: fmt-check docs
    cargo clippy --all-targets -- -D warnings
    cargo clippy --test '*' -- -D warnings

# Format everything
fmt:
    cargo fmt

[private]
fmt-check:
    cargo fmt --check

# Build the documentation; a broken link fails
docs:
    RUSTDOCFLAGS='-D warnings' cargo doc --no-deps

# A verdict on the core: Raft, the store, the log and the event loop
quick:
    cargo test --lib -- raft:: kv:: storage:: node::
    cargo test --test sim -- model::
    cargo test --test tidy

# The quick tier of tests
test *ARGS:
    cargo test {{ARGS}}

# The image and the compose file, on real containers (needs docker)
test-compose *ARGS:
    cargo test-optimised --test image --test compose -- --include-ignored {{ARGS}}

# The chart, the manifests and kubeadm's migration, on a real kubelet (needs root and docker)
test-chart *TESTS:
    .ci/stages/chart {{TESTS}}

# Members on slow, lossy and one-way networks (needs network namespaces)
test-network *ARGS:
    cargo test-optimised --test network -- --include-ignored {{ARGS}}

# Floods and heavy loads beside ordinary clients
test-floods *ARGS:
    cargo test-optimised --test latency -- {{ARGS}}

# Count the instructions per operation of the hot paths (needs valgrind): `just instructions kv_`
instructions WORKLOAD="":
    CARGO_INCREMENTAL=0 cargo test-one-unit --quiet --test instructions -- {{WORKLOAD}}

# Check that the fuzz targets compile
fuzz-check:
    cargo check --locked --manifest-path fuzz/.crate/Cargo.toml

# What guards a landing; `just ci --all`, `just ci NAME` (needs docker, and root on Debian)
ci *ARGS:
    .ci/run {{ARGS}}

# Compare every answer with real etcd's: `just differential 7 20000`
differential SEED="1" REQUESTS="5000":
    .ci/fetch-etcd target/etcd
    ETCD=$PWD/target/etcd/usr/bin/etcd DIFFERENTIAL_SEED={{SEED}} \
        DIFFERENTIAL_REQUESTS={{REQUESTS}} \
        cargo test-optimised --test differential -- --include-ignored

# Import what three releases of etcd leave after random histories: `just histories 7..8 3_4`
histories SEEDS="0..120" RELEASE="":
    .ci/fetch-etcd target/etcd
    .ci/fetch-etcd target/etcd-3.4 3.4
    .ci/fetch-etcd target/etcd-3.5.16 3.5.16
    ETCD=$PWD/target/etcd/usr/bin/etcd OLDER_ETCDS=$PWD/target HISTORY_SEEDS={{SEEDS}} \
        cargo test-optimised --test histories -- \
        --ignored --nocapture --test-threads 1 {{RELEASE}}

# The latency of a client beside each flood, here and at etcd: `just latency --only pings`
latency *ARGS:
    cargo build --release --bin raft-node
    .ci/fetch-etcd target/etcd
    ETCD=$PWD/target/etcd/usr/bin/etcd cargo test-optimised --quiet --test latency -- \
        table --node target/release/raft-node --etcd {{ARGS}}

# Run the benchmark of the log
bench *ARGS:
    cargo bench {{ARGS}}

# Whole members in a simulated cluster: `just sim sweep --seeds 1000`, `just sim seed 17 --trace`
sim *ARGS:
    cargo test-optimised --test sim -- {{ARGS}}

# The core through the states of small worlds: `just model check`, `just model list`
model *ARGS="check":
    cargo test-optimised --test sim -- model {{ARGS}}

# Turn every deliberate bug on, and see what finds it
mutants:
    cargo test-optimised --test verification
    .ci/proof mutants

# Mutants, a long simulation and a long search; the report is target/proof/report.md
proof SEEDS="1200" STATES="650000":
    .ci/proof {{SEEDS}} {{STATES}}

# Measure etcd and this under the same load, in turns, for hours; the table is target/compare.txt
compare ROUNDS="5":
    cargo build --profile dist
    .ci/fetch-etcd target/etcd
    ETCD=$PWD/target/etcd/usr/bin/etcd benches/compare/compare.sh {{ROUNDS}} > target/compare.txt
    benches/compare/join.sh >> target/compare.txt
    cat target/compare.txt

# Build `dist` with profile-guided optimisation, into target/HOST/dist (needs llvm-profdata)
pgo:
    cargo build --release --bin raft-drill
    deploy/pgo target/release/raft-drill

# Compare the documented Rust API with that of the previous release (builds cargo-semver-checks)
public-api:
    .ci/run public-api

# Build the image twice, and compare the two
reproducible:
    .ci/reproducible

# Build for 64-bit ARM, and run the result under emulation
arm64:
    .ci/arm64

# Take the README's pictures
pictures: status-page lab-page

# Render the man pages from the programs' help
man:
    UPDATE_GOLDENFILES=1 cargo test --lib --bins -- man_page docs_

# Take the picture of the console for the docs
status-page:
    cargo build --release
    .ci/status-page

# Start the three members in containers
compose-up:
    docker compose up --build --detach

# Remove all members, their data, their ids and any overlay
compose-down:
    docker compose --profile '*' down --volumes --remove-orphans
    rm -f .env docker-compose.override.yml

# Install from the repository and from the package, and run what was installed
install-check *ARGS:
    .ci/install {{ARGS}}

# Inject a fault into the leader again and again: stop, kill, freeze or partition
failover FAULT="kill" *ARGS:
    cargo run --release --bin raft-drill -- drill {{FAULT}} {{ARGS}}

# A game day on the running containers: every fault, every planned change, and a report
drill *ARGS:
    cargo run --release --bin raft-drill -- game-day {{ARGS}}

# The lab's examples on raft-node and etcd; needs Debian's golang-go and golang-etcd-server-dev
lab-seeds SEEDS="20" AT_ONCE="8":
    cargo build --release
    python3 -m venv target/lab && target/lab/bin/pip install --quiet aetcd==1.0.0
    .ci/fetch-etcd target/etcd
    tests/clients/build-go-example careful.go target/lab/careful
    DRILL=target/release/raft-drill target/lab/bin/python tests/clients/walk_lab.py \
        target/release/raft-node target/etcd/usr/bin/etcd target/lab/careful {{SEEDS}} {{AT_ONCE}}

# The lab's elections, with two and three instances and on etcd; needs the same packages
lab-elections SEEDS="10" AT_ONCE="8":
    cargo build --release
    .ci/fetch-etcd target/etcd
    mkdir -p target/elections
    tests/clients/build-go-example election/careful.go target/elections/careful
    tests/clients/build-go-example election/careless.go target/elections/careless
    PATH=$PWD/target/release:$PATH python3 tests/clients/walk_elections.py \
        target/etcd/usr/bin/etcd target/elections {{SEEDS}} {{AT_ONCE}}

# The table of docs/libraries.md, or some rows: `just lab-libraries aetcd etcd3:plain`
lab-libraries *LIBRARIES:
    cargo build --release
    tests/clients/libraries/run target/release/raft-drill target/libraries {{LIBRARIES}}

# Take the picture of the lab for the docs
lab-page:
    cargo build --release
    .ci/lab-page

# Licences, advisories, duplicates and origins of the dependencies (needs cargo-deny)
deny:
    cargo deny check
