services:
  "bad name": {image: x}
  web:
    image: "two words"
    hostname: under_score-
    user: a:b:c
    working_dir: here
    stop_signal: SIGTREM
    network_mode: hots
    restart: sometimes
    extra_hosts: ["a=b", "lonely", "x=host-gateway"]
    cap_add: [NET_ADMN]
    ulimits: {nofiles: 1, nofile: {soft: 5, hard: 4}, core: {soft: 1}}
    sysctls: {nodot: 1}
    mem_limit: 1m
    logging: {driver: splunk, options: {max-files: 3}}
    tmpfs: ["run", "/run:size=x,color=red"]
    ports:
      - "70000:80"
      - "80"
      - target: 0
      - {published: 80}
      - {target: 80, host_ip: nowhere}
    volumes:
      - data:/data
      - ./x:relative
      - /a:/data
      - {type: tmpfs, target: /t, source: x, bind: {}}
      - {type: tmpfs, target: /u, tmpfs: {mode: 755}}
    healthcheck: {test: [curl, localhost], disable: true}
volumes:
  dat: {}
