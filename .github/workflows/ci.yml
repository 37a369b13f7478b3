# Runs .ci/run: the lint and the gate, or all tests for a release. Also checks the client for macOS.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      long:
        type: boolean

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
        with:
          # The lint compares with an early commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      # GitHub guarantees 14 GB, which the build and the tools would fill.
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      # scripts/install needs Debian's packages, and the tests create namespaces, mounts and cgroups. The data directories
      # are on volumes, because an overlay cannot keep its upper layer on Docker's overlay.
      - name: Lint and test
        run: |
          docker run --rm --init --privileged --cgroupns=host \
            --volume /tmp --volume /var/tmp --volume /var/cache/coxswain-ci \
            --volume /lib/modules:/lib/modules:ro \
            --volume "$HOME/micromamba-bin/micromamba:/usr/local/bin/micromamba:ro" \
            --volume "$PWD:/source" --workdir /source rust:1.100-bookworm sh -ec '
              git config --global safe.directory "*"
              rustup component add clippy rustfmt
              .ci/run ${{ inputs.long && 'long' || '' }}'

  macos-client:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - name: Check
        run: PATH=$PATH:$HOME/micromamba-bin scripts/check-macos
