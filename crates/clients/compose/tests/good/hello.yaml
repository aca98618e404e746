# Everything that a first look at Wharf needs.
name: hello
services:
  web:
    image: ${REGISTRY:-registry.local:5000}/busybox:latest
    command: ["httpd", "-f", "-p", "8080"]
    stop_grace_period: 2s
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/"]
      interval: 2s
    deploy:
      replicas: ${REPLICAS:-6}
      placement:
        x-wharf-strategy: ${STRATEGY:-binpack}
      resources:
        limits: {cpus: "0.25", memory: 32m, pids: 32}
  agent:
    image: ${REGISTRY:-registry.local:5000}/busybox:latest
    command: [sleep, infinity]
    deploy: {mode: global}
