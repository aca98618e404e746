services:
  server:
    image: ${REGISTRY}/gitea:${VERSION}
    restart: always
    ports: ["3000:3000"]
    volumes: ["./data:/data"]
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:3000/api/healthz
      start_period: 5m
      start_interval: 1s
    stop_grace_period: 1m
