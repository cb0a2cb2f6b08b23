# What .ci/run does, then the images; and by hand a deployment to Railway, which is watched until it serves.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:
    inputs:
      deploy:
        description: Apply .railway/railway.ts to the project that RAILWAY_TOKEN belongs to
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: make verify

  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    env:
      OGEL_CACHE_DIR: ${{ github.workspace }}/../ogel-cache
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ${{ github.workspace }}/../ogel-cache
          key: test-${{ hashFiles('Cargo.lock', 'pgxn/**', 'test_runner/requirements/*.txt', '.railway/package.json') }}
      - run: .ci/run

  images:
    needs: verify
    runs-on: ubuntu-latest
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - name: Compile once
        run: docker build --target artifacts -t ogelbase/artifacts .
      - name: Build the images
        run: |
          for target in safekeeper pageserver control-plane proxy compute ogel; do
            docker build --build-arg ARTIFACTS=ogelbase/artifacts --target "$target" -t "ogelbase/$target" .
          done
          docker image ls 'ogelbase/*'
      - name: Start them, ask a question
        run: |
          docker compose up -d --no-build
          docker compose exec -T computes psql postgresql://postgres:postgres@proxy:55432/postgres -c 'SELECT version()'
          docker compose down -v
      - name: Publish
        if: github.event_name == 'push'
        env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          echo "$TOKEN" | docker login ghcr.io -u "$GITHUB_ACTOR" --password-stdin
          repository="ghcr.io/${GITHUB_REPOSITORY,,}"
          for target in safekeeper pageserver control-plane proxy compute ogel; do
            docker tag "ogelbase/$target" "$repository/$target:$GITHUB_SHA"
            docker push "$repository/$target:$GITHUB_SHA"
          done

  packages:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [verify, test]
    strategy:
      matrix:
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    container: debian:12
    timeout-minutes: 180
    permissions:
      contents: write
    steps:
      - name: What the image lacks
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl debootstrap gcc gh git iproute2 libc6-dev make python3-venv sudo
      - uses: actions/checkout@v4
      - name: Rust
        run: |
          curl -fsSL https://sh.rustup.rs | sh -s -- -y --profile minimal
          echo "$HOME/.cargo/bin" >> "$GITHUB_PATH"
      - run: make package
      - name: Attach them to the release
        env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          git config --global --add safe.directory "$PWD"
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --generate-notes || true
          gh release upload "$GITHUB_REF_NAME" target/package/*.tar.gz target/package/*.deb --clobber

  deploy:
    if: github.event_name == 'workflow_dispatch' && inputs.deploy
    needs: [verify, test, images]
    runs-on: ubuntu-latest
    environment: production
    timeout-minutes: 60
    env:
      RAILWAY_TOKEN: ${{ secrets.RAILWAY_TOKEN }}
      OGEL_REPOSITORY: ${{ github.repository }}
      OGEL_PAGESERVERS: ${{ vars.OGEL_PAGESERVERS || '1' }}
      DATABASE_URL: ${{ secrets.DATABASE_URL }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - name: What is missing is said before anything changes
        run: |
          : "${RAILWAY_TOKEN:?add the secret RAILWAY_TOKEN, a project token of the environment}"
          : "${DATABASE_URL:?add the secret DATABASE_URL, the connection string by the TCP proxy, see docs/railway.md}"
      - run: npm install --global @railway/cli@5.63.1
      - run: npm install --no-package-lock
        working-directory: .railway
      - name: Plan
        run: railway config plan
      - name: Apply
        # Without --confirm-destructive the command refuses to delete a service or a volume.
        run: railway config apply --yes
      - name: It serves
        run: |
          end=$((SECONDS + 1200))
          until psql "$DATABASE_URL" -Atc 'SELECT 1' 2>last-error | grep -qx 1; do
            if [ $SECONDS -ge $end ]; then
              cat last-error >&2
              echo 'SQL was not served within 20 minutes of the deployment: railway logs --service compute tells why' >&2
              exit 1
            fi
            sleep 10
          done
