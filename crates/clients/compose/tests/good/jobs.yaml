name: nightly
services:
  migrate:
    image: registry.example.com:5000/shop/migrate@sha256:6f4d5b1ec1dcb8a7ac4bdd3bd4b3e5b8a93a5e3d1e1b6d7a4f2c1b0a99887766
    entrypoint: ["/bin/sh", "-ec"]
    command:
      - |
        for step in one two; do
          echo "step $$step"
        done
    network_mode: none
    deploy:
      mode: replicated-job
      replicas: 4
      restart_policy: {condition: on-failure, max_attempts: 2}
  prune:
    image: alpine
    command: []
    entrypoint: ""
    deploy:
      mode: global-job
      restart_policy: {condition: none}
