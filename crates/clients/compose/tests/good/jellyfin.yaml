# A media server and what fills it: the same variables for all, the host's network and device for one.
x-common: &common
  environment: &ids
    PUID: 1000
    PGID: 1000
    TZ: Etc/UTC
  restart: unless-stopped

services:
  jellyfin:
    image: jellyfin/jellyfin
    user: 1000:1000
    group_add:
      - "109"
    network_mode: host
    volumes:
      - type: volume
        source: config
        target: /config
      - type: tmpfs
        target: /cache
      - type: bind
        source: /srv/media
        target: /media
        read_only: true
    devices:
      - /dev/dri/renderD128:/dev/dri/renderD128
    environment:
      - JELLYFIN_PublishedServerUrl=http://example.com
    extra_hosts:
      - 'host.docker.internal:host-gateway'
    restart: unless-stopped

  sonarr:
    <<: *common
    image: lscr.io/linuxserver/sonarr:latest
    volumes: [sonarr:/config, /srv/media:/data]
    ports: [8989:8989]

  qbittorrent:
    <<: *common
    image: lscr.io/linuxserver/qbittorrent:latest
    environment:
      <<: *ids
      WEBUI_PORT: 8080
    volumes: [qbittorrent:/config, /srv/media/downloads:/downloads]
    ports:
      - 8080:8080
      - 6881:6881
      - 6881:6881/udp
    stop_grace_period: 1m30s

volumes: {config: , sonarr: , qbittorrent: }
