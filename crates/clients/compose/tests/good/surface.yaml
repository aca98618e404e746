# Every key that says how a container is isolated, bounded and named.
name: surface
services:
  first:
    image: busybox:1.36
    container_name: first
    privileged: true
    cap_add: [NET_ADMIN]
    security_opt: [no-new-privileges, "seccomp:unconfined", systempaths=unconfined, apparmor=unconfined]
    ipc: host
    pid: host
    uts: host
    userns_mode: host
    cgroup: host
    devices: [/dev/full, "/dev/zero:/dev/nothing", "/dev/random:r", {source: /dev/null, target: /dev/void, permissions: rw}]
    device_cgroup_rules: ["c 189:* rmw", "a *:* r"]
    group_add: [audio, 4711]
    tty: true
    stdin_open: true
    annotations: {org.example.team: shop}
    platform: linux/x86_64
    pull_policy: if_not_present
    scale: 3
    expose: [80, "8000-8010", 53/udp]
    ports: ["8000-8010:80", {target: 81, published: 8100-8101, mode: host}]
    healthcheck: {interval: 5s}
    tmpfs: ["/run:uid=1000,gid=1000,exec,size=1m"]
    extra_hosts: ["host.docker.internal:host-gateway", "db=10.0.0.9"]
  second:
    image: busybox:1.36
    security_opt: [no-new-privileges=false, seccomp=profiles/none.json]
    ipc: shareable
    cgroup: private
    cpu_shares: 512
    cpu_period: 50ms
    cpu_quota: 25000
    cpu_rt_period: 1s
    cpu_rt_runtime: 400ms
    cpuset: 0-1,3
    mem_limit: 64m
    memswap_limit: 128m
    mem_swappiness: 10
    mem_reservation: 32m
    oom_kill_disable: true
    oom_score_adj: -500
    shm_size: 128m
    pids_limit: 100
    blkio_config:
      weight: 300
      weight_device: [{path: /dev/sda, weight: 400}]
      device_read_bps: [{path: /dev/sda, rate: 12mb}]
      device_read_iops: [{path: /dev/sda, rate: 120}]
      device_write_bps: [{path: /dev/sda, rate: 1024k}]
      device_write_iops: [{path: /dev/sda, rate: 30}]
    dns: 9.9.9.9
    dns_search: [lan, example.com]
    dns_opt: ["ndots:2"]
    hostname: box
    domainname: lan
    mac_address: 02-42-AC-11-00-02
    label_file: labels.env
    labels: {own: "1"}
    annotations: ["a=b"]
  swap:
    image: busybox:1.36
    mem_limit: 64m
    memswap_limit: -1
    pull_policy: always
  off:
    image: busybox:1.36
    profiles: [debug]
