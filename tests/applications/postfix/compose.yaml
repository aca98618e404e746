services:
  server:
    image: ${REGISTRY}/postfix:${VERSION}
    restart: always
    ports: ["2525:25"]
    volumes: ["state:/state"]
    healthcheck:
      test: echo QUIT | nc 127.0.0.1 25 | grep -q '^220 '
      start_period: 5m
      start_interval: 1s
volumes:
  state:
