# Every way to say what network a service is in, and where its ports are published.
name: shop
networks:
  lan: {driver: cni, driver_opts: {conflist: office}}
  front:
    attachable: true
    labels: [tier=front]
  back:
    driver: overlay
    driver_opts: {encrypted: ""}
    internal: true
    enable_ipv6: true
    enable_ipv4: true
    ipam: {driver: default, config: [{subnet: 10.90.0.0/16}]}
  near:
    name: near
    driver: bridge
    ipam: {config: [{subnet: 10.91.2.0/24}]}
  shared: {external: true}
  old: {external: {name: legacy}}
  node: {driver: host}
  nothing: {external: true, name: none}
services:
  web:
    image: web:1
    networks: [front, back]
    ports:
      - "8080:80"
      - "5353:53/udp"
      - "9000-9002:9000-9002"
      - "127.0.0.1:9100:9100"
      - "0.0.0.0:81:81"
      - {target: 443, published: 443, mode: host, host_ip: "::1"}
      - {target: 90}
    x-wharf-traffic: local
  api:
    image: api:1
    networks:
      back: {aliases: [backend, api.internal], priority: 10}
      front:
      near: {ipv4_address: 10.91.2.7}
    x-wharf-traffic: cluster
  db:
    image: db:1
    networks: [back, shared, old]
  plain: {image: a}
  alone: {image: a, network_mode: bridge}
  host: {image: a, networks: [node]}
  none: {image: a, networks: {nothing: {}}}
