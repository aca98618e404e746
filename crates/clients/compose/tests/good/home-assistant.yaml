services:
  homeassistant:
    image: "ghcr.io/home-assistant/home-assistant:stable"
    volumes:
      - ~/config:/config
      - /etc/localtime:/etc/localtime:ro
    restart: unless-stopped
    network_mode: host
  mosquitto:
    image: eclipse-mosquitto:2
    restart: on-failure:5
    ports: ["1883:1883", "[::1]:9001:9001"]
    volumes: [mosquitto:/mosquitto/data]
    logging: {driver: local, options: {max-size: "-1"}}
volumes:
  mosquitto: {name: home_mosquitto}
