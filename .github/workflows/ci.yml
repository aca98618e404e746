# Runs the gate and builds a release, with the commands that developers use. A tag publishes the release.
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
  programs:
    strategy:
      matrix:
        platform: [x86_64, aarch64, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          # The version of the packages comes from the tags and the number of commits.
          fetch-depth: 0
          persist-credentials: false
      # The client and install.sh of a published release know its address.
      - if: github.ref_type == 'tag'
        run: echo "WHARF_BUILD_RELEASE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" >>"$GITHUB_ENV"
      - run: deploy/release ${{ matrix.platform }}
      - uses: actions/upload-artifact@v4
        with:
          name: programs-${{ matrix.platform }}
          path: target/programs
          if-no-files-found: error

  release:
    needs: programs
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host --volume /var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: programs-*
          merge-multiple: true
          path: target/programs
      - if: github.ref_type == 'tag'
        run: echo "WHARF_BUILD_RELEASE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" >>"$GITHUB_ENV"
      - run: deploy/release pack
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

  publish:
    if: github.ref_type == 'tag'
    needs: [gate, ubuntu]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      # These two sign the statement that this workflow has built the files.
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: wharf-release
          path: release
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
      - env:
          GH_TOKEN: ${{ github.token }}
          # The address releases/latest skips a release candidate.
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
        run: >-
          gh release create "$GITHUB_REF_NAME" release/* --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$IS_CANDIDATE"
          --notes "The changes are in $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
