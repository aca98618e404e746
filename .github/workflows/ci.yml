# Runs all tests and builds a release, with the commands that developers use. A tag publishes the release. Each night, only the
# simulation runs, with new seeds.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "23 2 * * *"

# A push cancels the run of the previous push.
concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.ref_type != 'tag' }}

permissions:
  contents: read

jobs:
  # Lists the commands of the next job.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then
            # A test has a time limit, so the seeds are spread over several jobs.
            seq --format='WHARF_SIM_SEEDS=100 deploy/test all simulation # %g' 10
          else
            echo 'WHARF_GATE_MINUTES=0 .ci/run'
            echo 'deploy/test previous'
            shards=$(deploy/test shards)
            for shard in $shards; do [ "$shard" = core ] || echo "deploy/test all $shard"; done
          fi >"$RUNNER_TEMP/commands"
          jq --raw-input --null-input --raw-output '"commands=\([inputs])"' "$RUNNER_TEMP/commands" >>"$GITHUB_OUTPUT"

  tests:
    name: ${{ matrix.command }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The tests create namespaces, cgroups and overlays. Overlays cannot store their files in the container's own overlay.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp --volume /var/lib
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests need the commit of the last release, and the age of each shard's last run.
          fetch-depth: 0
          persist-credentials: false
      - name: Prepare the container
        run: |
          rustup component add clippy rustfmt
          # The clone belongs to the runner's user.
          git config --system safe.directory '*'
          # Ubuntu's kernel denies the user namespaces that rootless agents need.
          echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          # A container has only the devices that existed at its start.
          for n in $(seq 0 63); do [ -e "/dev/loop$n" ] || mknod "/dev/loop$n" b 7 "$n"; done
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ matrix.command }}
      - if: always()
        run: df -h . /tmp

  # This also runs for each change, because the tests compile only for x86-64.
  programs:
    if: github.event_name != 'schedule'
    strategy:
      matrix:
        platform: [x86_64, aarch64, macos]
    runs-on: ubuntu-24.04
    # The runners of a private repository have half of the processors.
    timeout-minutes: 300
    container:
      image: rust:1.95-bookworm
    env:
      WHARF_PROFILE: ${{ github.event_name == 'pull_request' && 'quick' || 'dist' }}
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
      - uses: actions/upload-artifact@v7
        with:
          name: programs-${{ matrix.platform }}
          path: target/programs
          if-no-files-found: error
      - if: always()
        run: df -h . && grep -H . /sys/fs/cgroup/memory.peak || true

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
      - uses: actions/download-artifact@v8
        with:
          pattern: programs-*
          merge-multiple: true
          path: target/programs
      - if: github.ref_type == 'tag'
        run: echo "WHARF_BUILD_RELEASE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" >>"$GITHUB_ENV"
      - run: deploy/release pack
      - run: cargo xtask test-arm64
      - uses: actions/upload-artifact@v7
        with:
          name: wharf-release
          path: target/package
          if-no-files-found: error
      - if: always()
        run: df -h .

  # The jobs above run in Debian's containers. These install the release on the runners themselves. Those with Ubuntu are real
  # machines in a cloud, with systemd, AppArmor and Docker.
  install:
    needs: release
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-26.04, ubuntu-24.04-arm, macos-15, macos-26]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: wharf-release
          path: release
      - uses: ./deploy/action
        with:
          release: release
      - run: wharf --version
      - if: runner.os == 'Linux'
        run: sudo tests/package/this-machine.sh release
      - if: failure() && runner.os == 'Linux'
        run: sudo journalctl --no-pager --unit 'wharf-*' && sudo journalctl --no-pager --dmesg --grep DENIED

  publish:
    if: github.ref_type == 'tag'
    needs: [tests, install]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      # These two sign the statement that this workflow has built the files.
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: wharf-release
          path: release
      # In a private repository, this needs GitHub Enterprise Cloud.
      - if: ${{ !github.event.repository.private }}
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          # The address releases/latest skips a release candidate.
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
        # GitHub's page for a new release creates the release together with its tag.
        run: |
          if gh release view "$GITHUB_REF_NAME"; then
            gh release upload "$GITHUB_REF_NAME" release/* --clobber
            gh release edit "$GITHUB_REF_NAME" --draft=false --prerelease="$IS_CANDIDATE"
          else
            gh release create "$GITHUB_REF_NAME" release/* --verify-tag --prerelease="$IS_CANDIDATE" \
              --notes "The changes are in $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          fi
