networks:
  a: {driver: macvlan}
  b: {external: true, internal: true}
  c: {enable_ipv4: false, driver_opts: {encrypted: maybe, parent: eth0, com.docker.network.driver.mtu: 14}}
  d: {driver: bridge, driver_opts: {encrypted: "true"}}
  e: {ipam: {options: {}, config: [{subnet: 10.1.0.0/16, gateway: 10.1.0.1, ip_range: 10.1.2.0/24}, {subnet: 10.2.0.0/16}]}}
  f: {ipam: {driver: dhcp, config: [{subnet: "fd00::/64"}, {subnet: 10.1.2.3/24}, {subnet: 10.0.0.0/30}, {subnet: lan}]}}
  near: {driver: bridge, ipam: {config: [{subnet: 10.3.0.0/24}]}}
  free: {driver: bridge}
  front:
  host: {driver: host}
services:
  one:
    image: a
    networks: [frnt, backend, [x]]
  two:
    image: a
    networks:
      front: {ipv4_address: 10.1.0.7, gw_priority: 1, ipv6_address: "fd00::7"}
      near: {ipv4_address: 10.4.0.7, aliases: ["two words", ok]}
      free: {ipv4_address: 10.4.0.7, priority: high}
  three:
    image: a
    networks: [front, host]
  four:
    image: a
    networks: [front]
    network_mode: host
    x-wharf-traffic: site
  five:
    image: a
    ports:
      - {target: 80, published: 80, mode: ingress, host_ip: 127.0.0.1}
