# The order of the stages, for `.ci/run`: a stage starts when its prerequisites have ended.
#
# Compilers run beside each other, or at low priority beside tests that mostly wait. The suite
# `serial`, the lab, the networks and the floods run alone.

STAGES := $(notdir $(wildcard .ci/stages/*))
.PHONY: landing release $(STAGES)
landing: fixtures
release: landing $(STAGES)

# A failure of one of these ends the run. After any other failure the run goes on, to show them all.
GATE := format quick tools
LOW_PRIORITY := sweeps clippy deployments scripts mutants small-sweeps rustdoc fuzz public-api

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

instructions rust-clients: fixtures
hosts: rust-clients
engines: hosts
network: instructions engines
floods: network
game-day: floods
failover: game-day
clients: failover
chart mutants rustdoc: clients
migration: chart
histories: migration
older-releases: histories
small-sweeps: mutants
fuzz: rustdoc
public-api: fuzz
