include:
  - missing.yaml
  - include.yaml
  - {path: https://example.com/compose.yaml}
  - [a]
  - {env_file: a}
services: {a: {image: x}}
