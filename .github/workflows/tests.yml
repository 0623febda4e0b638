# Runs the landing tier for main and for pull requests. Runs all stages every night, on request, and
# for the tag of a release.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

# A push to a pull request cancels the run of the commit before it.
concurrency:
  group: tests-${{ github.event_name }}-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
          rust-version: "1.100.1"

  stages:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      IS_LANDING: >-
        ${{ github.event_name == 'pull_request'
        || (github.event_name == 'push' && github.ref_type == 'branch') }}
    steps:
      # The upgrade tests build earlier releases from the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # One archive has the stages' cache, the crates, and docker's layers. Only a landing saves it,
      # because the release tier's tools and layers would exceed the space for caches.
      - uses: actions/cache/restore@v4
        id: cache
        with:
          path: ${{ runner.temp }}/cache
          key: landing-${{ hashFiles('Cargo.*', 'Dockerfile', '.cargo/*', '.ci/**') }}
      # The stages install Debian's packages, and the runner is Ubuntu. So they run in a container,
      # which has a docker engine of its own and may create namespaces and mounts.
      - name: Stages
        timeout-minutes: 290
        env:
          SCRIPT: |
            apt-get update
            apt-get install --yes docker.io procps python3 zstd
            archive=(--zstd --file /cache/state.tar.zst --numeric-owner --xattrs
              --xattrs-include='*' --directory /)
            [[ ! -e /cache/state.tar.zst ]] || tar --extract "${archive[@]}"
            rustup component add clippy rustfmt
            git config --global safe.directory /src
            # A control group with processes can give no controller to the containers below it.
            cd /sys/fs/cgroup && mkdir stages
            xargs --max-args 1 <cgroup.procs >stages/cgroup.procs || true
            dockerd >/var/log/dockerd.log 2>&1 &
            timeout 60 sh -c 'until docker version >/dev/null 2>&1; do sleep 1; done'
            "$IS_LANDING" || exec /src/.ci/run --all
            /src/.ci/run
            [[ ! -e /cache/state.tar.zst ]] || exit 0
            kill "$!" && wait
            tar --create "${archive[@]}" root/.cache/raft-node-ci usr/local/cargo/registry \
              var/lib/docker
        run: |
          docker run --rm --privileged --init --env CI=true --env DEBIAN_FRONTEND=noninteractive \
            --env IS_LANDING --volume /var/lib/docker --volume "$PWD:/src" \
            --volume "$RUNNER_TEMP/cache:/cache" \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" \
            rust:1.100-bookworm bash -euc "$SCRIPT"
      - uses: actions/cache/save@v4
        if: env.IS_LANDING == 'true' && steps.cache.outputs.cache-hit != 'true'
        with:
          path: ${{ runner.temp }}/cache
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: target/ci/logs/
