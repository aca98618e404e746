name: Install wharf
description: Installs the command wharf, on a runner with Linux or macOS.
inputs:
  release:
    description: URL or directory of the release. The default is the release of the tag after the @ in `uses`.
    required: false
runs:
  using: composite
  steps:
    - shell: bash
      env:
        RELEASE: ${{ inputs.release }}
        # In a composite action, only `env` can read these two.
        ACTION_REPOSITORY: ${{ github.action_repository }}
        ACTION_TAG: ${{ github.action_ref }}
      run: |
        bash "$GITHUB_ACTION_PATH/../install.sh" --client --to "$RUNNER_TEMP/wharf" \
          --from "${RELEASE:-$GITHUB_SERVER_URL/$ACTION_REPOSITORY/releases/download/$ACTION_TAG}"
        echo "$RUNNER_TEMP/wharf" >>"$GITHUB_PATH"
