# Runs all tests on Linux and the portable ones on macOS and Windows, and builds the packages and
# the image. Nothing is published.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # from release.yml

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6]
    # check.py installs Debian's packages. Fault injection needs namespaces and loop devices.
    # The image has the version in .python-version. setup-python has no builds for Debian.
    container:
      image: python:3.15-slim-bookworm
      options: --init --privileged --volume /dev:/dev
    steps:
      - name: Install the tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends \
            bzip2 ca-certificates curl gcc git libc6-dev make openssl procps
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The upgrade tests run earlier releases.
          persist-credentials: false
      # npm and micromamba install the S3 clients and the JavaScript checkers.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run --all --shard ${{ matrix.shard }}/6

  portable:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python scripts/check.py

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: python3 scripts/release.py --strict python chart

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      COMPOSE_FILE: deploy/compose.single.yaml
      MINIO_ROOT_USER: admin
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: echo "MINIO_ROOT_PASSWORD=$(openssl rand -hex 16)" >> "$GITHUB_ENV"
      - name: Build and start the image
        run: |
          docker compose up --build --detach --wait
          docker compose exec -T sos mc ready local
          curl --fail --location --output /dev/null http://127.0.0.1:9001/
      - if: failure()
        run: docker compose logs
