# The order of the stages, for `.ci/run`: a stage starts when its prerequisites have ended.
#
# Compilers run beside each other, or at low priority beside tests that mostly wait. The suite
# `serial`, the lab's fixtures, the networks and the floods run alone.

STAGES := $(notdir $(wildcard .ci/stages/*))
.PHONY: landing release $(STAGES)
landing: fixtures
release: landing $(STAGES)

# A failure of one of these ends the run. After any other failure the run goes on, to show them all.
GATE := format quick tools
LOW_PRIORITY := sweeps clippy deployments scripts mutants small-sweeps rustdoc fuzz public-api \
	rust-clients instructions

$(STAGES):
	@$(if $(filter $@,$(LOW_PRIORITY)),nice -n 19) .ci/run --stage $@ \
		$(if $(filter $@,$(GATE)),,|| true)

# ---- landing

quick: format
build build-image: quick tools
cluster sweeps clippy: build build-image
upgrade: cluster
differential: upgrade
etcdctl: differential
image: etcdctl
deployments: clippy
deny: deployments
scripts: deny
serial: image sweeps scripts
fixtures: serial

# ---- release

network: fixtures
floods: network

# The stages that mostly wait run one after the other, because they share docker and some ports.
game-day: floods
failover: game-day
engines: failover
hosts: engines
clients: hosts rust-clients
chart: clients
migration: chart

# The stages that mostly compute run beside them, in two chains.
rust-clients instructions: floods
rustdoc: rust-clients
fuzz: rustdoc
public-api: fuzz
mutants: instructions
small-sweeps: mutants

# These suites run last, beside low-priority stages only. Their members keep every core busy, and
# time out if they must share the cores with Kubernetes.
histories: migration
older-releases: histories
benchmarks: older-releases
