# Runs all tests and builds a release, with the commands that developers use. A tag publishes the release. Each night, only the
# simulation runs, with new seeds.
#
# Actions are named by commit, because a tag can move. Artifacts are downloaded by id, because any job can replace one by its name.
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
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then
            # A test has a time limit, so the seeds are spread over several jobs.
            seq --format='WHARF_SIM_SEEDS=100 deploy/test all simulation features # %g' 10
          else
            echo 'WHARF_GATE_MINUTES=0 .ci/run'
            shards=$(deploy/test shards)
            for shard in $shards; do echo "deploy/test all $shard"; done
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
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          # The tests need the commit of the last release.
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
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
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
    # An empty output does not replace that of another platform.
    outputs:
      x86_64: ${{ matrix.platform == 'x86_64' && steps.upload.outputs.artifact-id || '' }}
      aarch64: ${{ matrix.platform == 'aarch64' && steps.upload.outputs.artifact-id || '' }}
      macos: ${{ matrix.platform == 'macos' && steps.upload.outputs.artifact-id || '' }}
    container:
      image: rust:1.95-bookworm
    env:
      WHARF_PROFILE: ${{ github.event_name == 'pull_request' && 'quick' || 'dist' }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          # The version of the packages comes from the tags and the number of commits.
          fetch-depth: 0
          persist-credentials: false
      # The client and install.sh of a published release know its address.
      - if: github.ref_type == 'tag'
        run: echo "WHARF_BUILD_RELEASE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" >>"$GITHUB_ENV"
      - run: deploy/release ${{ matrix.platform }}
      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host --volume /var/tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0
          persist-credentials: false
      # With several ids in one step, a missing artifact would only cause a warning.
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.programs.outputs.x86_64 }}
          merge-multiple: true
          path: target/programs
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.programs.outputs.aarch64 }}
          merge-multiple: true
          path: target/programs
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.programs.outputs.macos }}
          merge-multiple: true
          path: target/programs
      - if: github.ref_type == 'tag'
        run: echo "WHARF_BUILD_RELEASE=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" >>"$GITHUB_ENV"
      - run: deploy/release pack
      - run: cargo xtask test-arm64
      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.release.outputs.artifact }}
          merge-multiple: true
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
    needs: [tests, release, install]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      # These two sign the statement that this workflow has built the files.
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.release.outputs.artifact }}
          merge-multiple: true
          path: release
      # In a private repository, this needs GitHub Enterprise Cloud.
      - if: ${{ !github.event.repository.private }}
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3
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
