name: Slow checks

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        part: [agent, simulator, faults, integrations, library, python, release]
    # The checks need root on Debian, and create network namespaces and containers.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # Some checks build earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version: 20
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: bash .ci/run long ${{ matrix.part }}

  # This job runs directly on the runner, which has Docker, kind and kubectl.
  containers:
    runs-on: ubuntu-24.04
    env:
      TEST_IMAGE: tidings:check
      TEST_RELEASED_IMAGE: tidings:released
      TEST_DOCKER_HOST: unix:///var/run/docker.sock
      TEST_KUBECONFIG: /tmp/kind.kubeconfig
      TEST_REWIND_ADDRESSES: docker exec kind-control-plane find /run/cni-ipam-state -name 'last_reserved_ip.*' -delete
    steps:
      - uses: actions/checkout@v6
        with:
          # The checks upgrade from the last release.
          fetch-depth: 0
      - run: docker build --file deploy/Dockerfile --tag "$TEST_IMAGE" .
      - run: git archive "$(cat .ci/released)" | docker build --file deploy/Dockerfile --tag "$TEST_RELEASED_IMAGE" -
      - run: bash .ci/containers compose
      - run: kind create cluster --kubeconfig "$TEST_KUBECONFIG" --wait 5m
      - run: kind load docker-image "$TEST_IMAGE" "$TEST_RELEASED_IMAGE"
      - run: bash .ci/containers kubernetes
