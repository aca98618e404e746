# Vaultwarden behind Caddy, whose configuration stands in the same file.
services:
  vaultwarden:
    image: vaultwarden/server:latest
    container_name: vaultwarden
    restart: always
    environment:
      DOMAIN: "https://vault.example.com"
      SIGNUPS_ALLOWED: "false"
    volumes:
      - vw-data:/data
    read_only: true
    security_opt:
      - no-new-privileges:true
    cap_drop: [ALL]
  caddy:
    image: caddy:2
    container_name: caddy
    restart: always
    ports:
      - 80:80
      - 443:443
      - 443:443/udp
    configs:
      - source: caddyfile
        target: /etc/caddy/Caddyfile
    volumes:
      - caddy-config:/config
      - caddy-data:/data
configs:
  caddyfile:
    content: |
      vault.example.com {
        encode zstd gzip
        reverse_proxy vaultwarden:80 {
          header_up X-Real-IP {remote_host}
        }
      }
volumes:
  vw-data:
  caddy-config:
  caddy-data:
