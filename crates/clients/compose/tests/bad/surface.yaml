services:
  web:
    image: nginx
    security_opt: [seccomp=missing.json, seccomp=surface.yaml, apparmor=mine, "label:type:x", nothing, no-new-privileges=perhaps]
    ipc: service:db
    pid: container:db
    uts: private
    hostname: web
    cgroup: own
    cgroup_parent: /x
    devices: [vendor.com/gpu=0, /dev/a:/etc/a, "/dev/a:b:c:d", {source: /dev/a, permissions: x}]
    device_cgroup_rules: ["c 1 r"]
    group_add: ["a b"]
    cpus: 2
    cpu_quota: 10
    cpu_period: 5s
    cpuset: "3-1"
    mem_swappiness: 200
    memswap_limit: 1g
    oom_score_adj: 5000
    blkio_config: {weight: 5, device_read_bps: [{path: sda, rate: 1m}, {path: /dev/sda, rate: 0}, {path: /dev/sda}]}
    dns: [dns.example.com]
    dns_search: ["a b"]
    domainname: "-"
    mac_address: "01:00:00:00:00:00"
    platform: windows/amd64
    pull_policy: weekly
    expose: [http]
    storage_opt: {size: 1g}
    gpus: all
    links: ["db:db", db]
  db:
    image: postgres
    uts: host
    domainname: lan
    scale: 2
    mem_limit: 64m
    memswap_limit: 32m
    mac_address: zz
    deploy: {replicas: 3, resources: {reservations: {devices: [{capabilities: [gpu]}]}}}
  named:
    image: x
    profiles: ["?"]
