FROM caddy:2.7-builder AS builder
RUN xcaddy build \
    --with github.com/caddy-dns/cloudflare \
    --with github.com/mholt/caddy-l4=./l4
FROM caddy:2.7
COPY --from=builder /usr/bin/caddy /usr/bin/caddy
