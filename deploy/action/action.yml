name: Install wharf
description: Installs the command wharf, on a runner with Linux or macOS.
inputs:
  release:
    description: URL or directory of the packages. The default has this action's version. Required inside another action.
    required: false
  checksum:
    description: SHA-256 of their file SHA256SUMS. With it, packages that were changed are refused.
    required: false
runs:
  using: composite
  steps:
    - shell: bash
      env:
        RELEASE: ${{ inputs.release }}
        CHECKSUM: ${{ inputs.checksum }}
        # In a composite action, only `env` can read this.
        ACTION_REPOSITORY: ${{ github.action_repository }}
      # The text after the @ in `uses` can also be a commit or a branch, so the version comes from the source.
      run: |
        version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$GITHUB_ACTION_PATH/../../Cargo.toml")
        bash "$GITHUB_ACTION_PATH/../install.sh" --client --to "$RUNNER_TEMP/wharf" ${CHECKSUM:+--checksum "$CHECKSUM"} \
          --from "${RELEASE:-$GITHUB_SERVER_URL/$ACTION_REPOSITORY/releases/download/v$version}"
        echo "$RUNNER_TEMP/wharf" >>"$GITHUB_PATH"
