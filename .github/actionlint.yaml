self-hosted-runner:
  # GitHub has this runner, but it is newer than actionlint's list.
  labels: [ubuntu-26.04]
