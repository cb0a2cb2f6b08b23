# Runs .ci/run, and publishes the images of each tested commit and the packages of each release tag. The deployment to
# Railway is started manually.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:
    inputs:
      deploy:
        description: Deploy this commit to the Railway project that RAILWAY_TOKEN belongs to
        type: boolean
        default: false

permissions:
  contents: read

env:
  REGISTRY: ghcr.io
  TAG: ${{ github.ref_type == 'tag' && github.ref_name || github.sha }}
  OGEL_COMMIT: ${{ github.sha }}
  OGEL_REPOSITORY: ${{ github.repository }}

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

# Compiler warnings are errors, so every job that compiles uses the Dockerfile's image, with fixed versions of Rust and GCC.
jobs:
  verify:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: ./.github/actions/setup
      - name: A release tag matches the version
        if: github.ref_type == 'tag'
        run: |
          for file in Cargo.toml kubernetes/controller/Cargo.toml; do grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" $file; done
      - run: .ci/run verify

  test:
    runs-on: ubuntu-24.04
    # Some tests need root, mounts and network namespaces. The init process reaps the children of killed services.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 4g
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: ./.github/actions/setup
      - uses: actions/cache@v6.1.0
        with:
          path: /usr/local/cargo/registry
          key: crates-${{ hashFiles('Cargo.lock') }}
      # A separate cache, so that a new crate does not rebuild PostgreSQL.
      - uses: actions/cache@v6.1.0
        with:
          path: /var/cache/ogelbase
          key: postgres-${{ hashFiles('Dockerfile', 'pgxn/**') }}-${{ hashFiles('test_runner/requirements/*.txt', '.railway/package.json') }}
          restore-keys: postgres-${{ hashFiles('Dockerfile', 'pgxn/**') }}-
      - run: .ci/run

  images:
    if: github.event_name != 'workflow_dispatch'
    needs: [verify, test]
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7.0.1
      - name: Compile once
        run: docker build --build-arg OGEL_COMMIT --build-arg OGEL_REPOSITORY --target artifacts -t localhost/ogelbase/artifacts .
      - name: Build the images
        run: |
          for target in safekeeper pageserver control-plane proxy compute ogel; do
            docker build --build-arg ARTIFACTS=localhost/ogelbase/artifacts --target "$target" -t "localhost/ogelbase/$target" .
          done
          docker build -f kubernetes/controller/Dockerfile -t localhost/ogelbase/controller .
          docker image ls 'localhost/ogelbase/*'
      - name: Start them, and run a query
        run: |
          docker compose up -d --no-build
          # `up` does not wait for the proxy and the compute host.
          url=postgresql://postgres:postgres@proxy:55432/postgres
          timeout 120 sh -c "until docker compose exec -T computes psql $url -c 'SELECT version()'; do sleep 2; done"
          docker compose down -v
      - name: Publish
        if: github.event_name == 'push'
        env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          echo "$TOKEN" | docker login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin
          repository="$REGISTRY/${GITHUB_REPOSITORY,,}"
          for target in safekeeper pageserver control-plane proxy compute ogel controller; do
            docker tag "localhost/ogelbase/$target" "$repository/$target:$TAG-${{ matrix.architecture }}"
            docker push "$repository/$target:$TAG-${{ matrix.architecture }}"
          done

  # Publishes each image under one tag for both architectures.
  manifests:
    if: github.event_name == 'push'
    needs: images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          echo "$TOKEN" | docker login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin
          for target in safekeeper pageserver control-plane proxy compute ogel controller; do
            image="$REGISTRY/${GITHUB_REPOSITORY,,}/$target:$TAG"
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          done

  packages:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: [verify, test]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 4g
    timeout-minutes: 240
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: ./.github/actions/setup
        with:
          packages: debootstrap gh
      - name: Build the packages, and start them on a minimal Debian system
        run: .ci/run test-package
      - name: Attach them to the release
        env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --generate-notes || true
          gh release upload "$GITHUB_REF_NAME" target/package/*.tar.gz target/package/*.deb --clobber

  chart:
    needs: [manifests, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7.0.1
      - env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          repository="$REGISTRY/${GITHUB_REPOSITORY,,}"
          sed -i "s|localhost/ogelbase|$repository|" kubernetes/chart/values.yaml
          helm package kubernetes/chart --version "${TAG#v}" --app-version "$TAG"
          echo "$GH_TOKEN" | helm registry login "$REGISTRY" -u "$GITHUB_ACTOR" --password-stdin
          helm push ogelbase-*.tgz "oci://$repository/charts"
          gh release upload "$TAG" ogelbase-*.tgz --clobber

  # `ogel install` needs one file with the checksums of all architectures.
  checksums:
    needs: [packages, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
      GH_REPO: ${{ github.repository }}
    steps:
      - run: |
          gh release download "$GITHUB_REF_NAME" --pattern 'ogelbase*'
          sha256sum ogelbase* >SHA256SUMS
          gh release upload "$GITHUB_REF_NAME" SHA256SUMS --clobber

  # Updates an existing project to the image that was published when this commit or tag was pushed.
  deploy:
    if: github.event_name == 'workflow_dispatch' && inputs.deploy
    needs: [verify, test]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
    defaults:
      run:
        shell: bash
    environment: production
    timeout-minutes: 60
    env:
      RAILWAY_TOKEN: ${{ secrets.RAILWAY_TOKEN }}
      # If these are empty, the project keeps its settings.
      OGEL_PAGESERVERS: ${{ vars.OGEL_PAGESERVERS }}
      OGEL_REGION: ${{ vars.OGEL_REGION }}
      DATABASE_URL: ${{ secrets.DATABASE_URL }}
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: actions/setup-node@v7.0.0
        with:
          node-version: 26
      - name: Check the secrets before anything changes
        run: |
          : "${RAILWAY_TOKEN:?add the secret RAILWAY_TOKEN, a project token of the environment}"
          : "${DATABASE_URL:?add the secret DATABASE_URL, the connection string that .railway/deploy prints}"
      - run: apt-get update && apt-get install -y --no-install-recommends postgresql-client
      - run: cargo install railwayapp --version 5.90.6 --locked
      - name: Update each service, and wait for its deployment
        # Standard output contains the password and the API key.
        run: OGEL_IMAGE="$REGISTRY/${GITHUB_REPOSITORY,,}/ogel:$TAG" .railway/deploy --yes >/dev/null
      - name: Run a query
        run: |
          for _ in 1 2 3 4 5; do
            psql "$DATABASE_URL" -Atc 'SELECT 1' && exit
            sleep 10
          done
          echo 'could not run a query after the deployment; see: railway logs --service computes' >&2
          exit 1
