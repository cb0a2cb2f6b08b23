# The suites that take too long to run on every commit. test_runner/qualify/suites.py lists them.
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
      image: rust:1.100-bookworm
    timeout-minutes: 180
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: actions/cache@v6.1.0
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ogelbase
            target
          key: nightly-${{ github.sha }}
      - run: .ci/run qualify BUILD=1
      - id: list
        name: List the suites that hosted runners can run
        run: |
          make -s qualify LIST=1 JSON=1 >suites.json
          python3 - >>"$GITHUB_OUTPUT" <<'EOF'
          import json
          suites = json.load(open("suites.json"))
          print("suites=" + json.dumps([one["suite"] for one in suites if not one["needs_own_runner"]]))
          EOF

  # Checks the documented requirement of 4 GB of memory.
  first-build:
    needs: changed
    if: github.event_name != 'schedule' || needs.changed.outputs.passes == '0'
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --memory 3700m --memory-swap 3700m
    timeout-minutes: 120
    env:
      OGEL_DIR: /srv/ogel
    steps:
      - uses: actions/checkout@v7.0.1
      - name: Build and start a cluster without a cache
        run: make up && target/release/ogel psql -- -c 'SELECT version()' && make down

  # Hosted runners have only cgroup v2. The variable names the label of a runner with cgroup v1 and micromamba.
  kubernetes:
    needs: changed
    if: vars.KUBERNETES_RUNNER != '' && (github.event_name != 'schedule' || needs.changed.outputs.passes == '0')
    runs-on: ${{ vars.KUBERNETES_RUNNER }}
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 4g --cgroupns private
      volumes: [/var/cache/ogelbase, "/usr/local/bin/micromamba:/usr/local/bin/micromamba:ro"]
    env:
      DOCKER_HOST: unix:///var/cache/ogelbase/docker/docker.sock
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: ./.github/actions/setup
      - run: .ci/run qualify ONLY=test-kubernetes

  suite:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.build.outputs.suites) }}
    runs-on: ubuntu-24.04
    # Some tests need root, mounts and network namespaces. The init process reaps the children of killed services.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 4g
      # The storage driver of the tests' Docker engine does not work on the container's own file system.
      volumes: [/var/cache/ogelbase/docker]
    timeout-minutes: 360
    env:
      # Tests start their own Docker engine, because they cannot reach the containers of the runner's.
      DOCKER_HOST: unix:///var/cache/ogelbase/docker/docker.sock
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          fetch-depth: 0 # Compatibility tests build earlier releases.
      - uses: ./.github/actions/setup
      - uses: azure/setup-helm@v5.0.0
        with:
          version: v4.2.0
      - uses: actions/cache/restore@v6.1.0
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ogelbase
            target
          key: nightly-${{ github.sha }}
      - run: .ci/run qualify ONLY='${{ matrix.suite }}'
      - if: failure()
        run: tail -n 2000 target/qualify/runs/*/*.log
