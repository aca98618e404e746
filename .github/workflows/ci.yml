# Runs the gate and builds a release, with the commands that developers use. It publishes nothing.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The tests create namespaces, cgroups and overlays. Overlays cannot store their files in the container's own overlay.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp --volume /var/lib
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run

  # This also runs for each change, because the gate compiles only for x86-64.
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host --volume /var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          # The version of the packages comes from the tags and the number of commits.
          fetch-depth: 0
          persist-credentials: false
      - run: deploy/release
      - run: cargo xtask test-arm64
      - uses: actions/upload-artifact@v4
        with:
          name: wharf-release
          path: target/package
          if-no-files-found: error

  # The other jobs run in Debian's containers. The runner itself is a real Ubuntu in a cloud, with systemd, AppArmor and Docker.
  ubuntu:
    needs: release
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: wharf-release
          path: release
      - run: sudo tests/package/this-machine.sh release
      - if: failure()
        run: sudo journalctl --no-pager --unit 'wharf-*'
