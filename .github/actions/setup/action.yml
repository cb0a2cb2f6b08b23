name: setup
description: Prepares a checkout in the Rust image for .ci/run

inputs:
  packages:
    description: Additional Debian packages
    default: ""

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v7.0.0
      with:
        node-version: 26
    - shell: bash
      env:
        PACKAGES: ${{ inputs.packages }}
      run: |
        git config --global --add safe.directory '*'
        # Cargo and make would otherwise consider the sources newer than a cached build of the same commit.
        date=$(git log -1 --format=%cI)
        find . \( -name .git -o -name target \) -prune -o -exec touch --no-dereference --date "$date" {} +
        rustup component add clippy rustfmt
        apt-get update -q
        read -ra packages <<<"$PACKAGES"
        # A cache is found only with the compression that it was saved with, so zstd must be there before any restore.
        apt-get install -qy --no-install-recommends iptables libipc-run-perl openjdk-17-jdk-headless sudo systemd zstd "${packages[@]}"
