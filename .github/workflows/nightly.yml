# The suites that take too long to run on every commit. CONTRIBUTING.md describes each target.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  # A scheduled run skips a commit that an earlier one has passed.
  changed:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      actions: read
    outputs:
      passes: ${{ steps.earlier.outputs.passes }}
    steps:
      - id: earlier
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          runs="repos/$GITHUB_REPOSITORY/actions/workflows/nightly.yml/runs?head_sha=$GITHUB_SHA&status=success"
          passes=$(gh api "$runs" --jq .total_count)
          echo "passes=$passes" >>"$GITHUB_OUTPUT"

  # Compiles PostgreSQL and both profiles once, for all suites.
  build:
    needs: changed
    if: github.event_name != 'schedule' || needs.changed.outputs.passes == '0'
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ogelbase
            target
          key: nightly-${{ github.sha }}
      - run: |
          OGEL_PG_MAJOR=17 .ci/run postgres-all
          .ci/run postgres-all build
          OGEL_PROFILE=checked .ci/run build

  # Checks the documented requirements: 4 GB of memory, and the oldest supported Rust version.
  first-build:
    needs: changed
    if: github.event_name != 'schedule' || needs.changed.outputs.passes == '0'
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --init --memory 3700m --memory-swap 3700m
    timeout-minutes: 120
    env:
      OGEL_DIR: /srv/ogel
    steps:
      - uses: actions/checkout@v5
      - name: Build and start a cluster without a cache
        run: make up && target/release/ogel psql -- -c 'SELECT version()' && make down
      - name: Compile with the oldest Rust version
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          pgxn/limit-memory cargo "+$version" check --locked --workspace

  # Hosted runners have only cgroup v2. The variable names the label of a runner with cgroup v1 and micromamba.
  kubernetes:
    needs: changed
    if: vars.KUBERNETES_RUNNER != '' && (github.event_name != 'schedule' || needs.changed.outputs.passes == '0')
    runs-on: ${{ vars.KUBERNETES_RUNNER }}
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 4g --cgroupns private
      volumes: [/var/cache/ogelbase, "/usr/local/bin/micromamba:/usr/local/bin/micromamba:ro"]
    env:
      DOCKER_HOST: unix:///var/cache/ogelbase/docker/docker.sock
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
        with:
          packages: debootstrap docker-compose docker.io
      - run: .ci/run test-kubernetes

  suite:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        postgres: ["18"]
        target:
          - test
          - test-slow
          - test-heavy
          - test-random
          - test-import
          - test-row-history
          - test-random-import
          - test-random-masking
          - test-random-undo
          - test-years
          - test-restore
          - test-export
          - test-changes
          - test-extensions
          - test-apps
          - test-listeners
          - test-own-writes
          - test-older-program
          - test-machines
          - test-railway
          - test-compose
          - test-upgrade
          - test-package
          - test-console
          - chaos
          - moves
          - mutate-layers
          - mutate-masking
          - mutate-replica
          - regress
          - regress-proxy
          - regress-drivers
          - twin
          - twin-proxy
          - twin-replica
          - twin-upgrade
          - restless
          - walcheck
          - pagecheck
          - storemodel
          - sim
          - sim-tiers
          - model
          - fuzz
          # With scaled-down limits, even small databases use leveled compaction.
          - chaos OGEL_COMPACTION_SCALE=1
          - pagecheck OGEL_COMPACTION_SCALE=1
          - regress OGEL_COMPACTION_SCALE=1
          - test-random OGEL_COMPACTION_SCALE=1
          - twin OGEL_COMPACTION_SCALE=1
        include:
          - { postgres: "17", target: test }
          - { postgres: "17", target: test-major-upgrade }
          - { postgres: "17", target: regress }
          - { postgres: "17", target: tap }
          - { postgres: "17", target: twin }
          - { postgres: "17", target: walcheck }
    runs-on: ubuntu-24.04
    # Some tests need root, mounts and network namespaces. The init process reaps the children of killed services.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 4g
      # The storage driver of the tests' Docker engine does not work on the container's own file system.
      volumes: [/var/cache/ogelbase/docker]
    timeout-minutes: 360
    env:
      OGEL_PG_MAJOR: ${{ matrix.postgres }}
      # Tests start their own Docker engine, because they cannot reach the containers of the runner's.
      DOCKER_HOST: unix:///var/cache/ogelbase/docker/docker.sock
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Compatibility tests build earlier releases.
      - uses: ./.github/actions/setup
        with:
          packages: >-
            debootstrap
            ${{ contains(fromJSON('["test-apps", "test-compose", "test-extensions", "test-railway", "test-upgrade"]'), matrix.target) && 'docker-compose docker.io' || '' }}
      - uses: actions/cache/restore@v5
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ogelbase
            target
          key: nightly-${{ github.sha }}
      - run: .ci/run ${{ matrix.target }}
