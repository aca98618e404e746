services:
  proxy:
    image: ${REGISTRY}/caddy:${VERSION}
    restart: unless-stopped
    ports: ["443:443"]
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile
      - data:/data
      - config:/config
    stop_grace_period: 1m
volumes:
  data:
  config:
