# Sets every key that is printed. It is no realistic file.
name: all
services:
  a:
    image: localhost:5000/a
    annotations: {a: b$$c}
    blkio_config: {weight: 20, weight_device: [{path: /dev/a, weight: 30}], device_read_bps: [{path: /dev/a, rate: 1k}], device_read_iops: [{path: /dev/a, rate: 2}], device_write_bps: [{path: /dev/a, rate: 3}], device_write_iops: [{path: /dev/a, rate: 4}]}
    cpu_period: 2000
    cpu_quota: 3000
    cpu_rt_period: 5ms
    cpu_rt_runtime: 100
    cpu_shares: 7
    cpuset: 0-1
    mem_swappiness: 0
    mem_limit: 64m
    memswap_limit: -1
    oom_kill_disable: true
    oom_score_adj: -5
    shm_size: 1m
    build: {context: ., dockerfile: D, args: {A: b}, target: t, labels: {a: b}, tags: [x], secrets: [s], cache_from: [a], cache_to: [b], platforms: [linux/amd64], network: host, extra_hosts: ["a=127.0.0.2"], shm_size: 1m, ulimits: {nofile: 5}, no_cache: true, pull: true, additional_contexts: {a: "docker-image://x", b: "service:b", c: ./d}}
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    command: []
    entrypoint: ""
    configs: [{source: c, target: /c, uid: "1", gid: "0", mode: 0440}]
    secrets: [s, e]
    depends_on: {b: {condition: service_healthy, restart: true, required: false}, c: {condition: service_completed_successfully}}
    expose: [80]
    healthcheck: {test: [CMD, a, b], interval: 1500us, timeout: 0s, retries: 0, start_period: 1m, start_interval: 2s}
    init: true
    privileged: true
    security_opt: [no-new-privileges=false, seccomp=profiles/none.json, systempaths=unconfined]
    ipc: "service:b"
    pid: "service:b"
    userns_mode: host
    cgroup: private
    devices: ["/dev/a:/dev/b:r", "x.org/y=z"]
    device_cgroup_rules: ["c 1:3 r"]
    group_add: [a]
    gpus: [{count: 2, driver: nvidia}, {capabilities: [x]}]
    labels: {a: b}
    logging: {driver: json-file, options: {max-size: 1m, max-file: "2", tag: x}}
    dns: [127.0.0.3]
    dns_opt: [a]
    dns_search: [b]
    domainname: d
    hostname: h
    extra_hosts: ["a=host-gateway"]
    mac_address: 02:42:AC:11:00:02
    networks: {n: {aliases: [z], ipv4_address: 10.9.0.200, priority: -3}, e: , k: }
    platform: linux/x86_64
    ports: ["80", "127.0.0.1:81:81/udp", "8000-8003:82", {name: w, target: 83, mode: host}]
    post_start: [{command: a b, user: u, privileged: true, working_dir: /w, environment: {A: b}}]
    pre_start: [{image: i, per_replica: false}, {command: a b, user: u, working_dir: /w, environment: [A=b]}]
    pre_stop: [{command: [x]}]
    pull_policy: missing
    read_only: true
    runtime: crun
    stdin_open: true
    tty: true
    stop_grace_period: 0s
    stop_signal: QUIT
    sysctls: {a.b: 1}
    tmpfs: [/t, "/u:size=1m,mode=700,uid=1,gid=2,exec"]
    ulimits: {nofile: {soft: 1, hard: -1}}
    user: "1:2"
    volumes: [/anon, "v:/v:ro", {type: volume, source: v, target: /v2, volume: {nocopy: true, subpath: s}}, {type: bind, source: /a, target: /a, read_only: true, bind: {propagation: rslave, recursive: writable}}, "./b:/b", {type: tmpfs, target: /x}, {type: tmpfs, target: /y, tmpfs: {size: 1k, mode: 0755}}]
    working_dir: /w
    x-wharf-disposable: [/var/cache/]
    x-wharf-restore-point: true
    x-wharf-traffic: local
    x-wharf-update: {follow: digest, interval: 15m, min_age: 3d, window: "* 2-4 * * *", time_zone: Europe/Berlin, report_only: true}
    deploy:
      replicas: 0
      labels: {a: b}
      endpoint_mode: dnsrr
      resources: {limits: {pids: 5}, reservations: {cpus: "0.25", memory: 8m}}
      placement: {constraints: ["NODE.Labels.A != b", "node.ID==x", "engine.labels.q==r", node.role==worker], preferences: [{spread: node.platform.arch}], max_replicas_per_node: 2, x-wharf-strategy: binpack}
      restart_policy: {condition: none, delay: 0s, max_attempts: 0, window: 1h}
      update_config: {max_failure_ratio: 0.1234567, order: start-first, monitor: 5s, failure_action: rollback}
      rollback_config: {}
      x-wharf-canary: {share: 5%, blue_green: true, duration: 90s, min_requests: 0, auto_promote: false}
  b: {image: b, ipc: none, pid: host, uts: host, cgroup: host, network_mode: host, healthcheck: {disable: true, retries: 2}, logging: {}, security_opt: [seccomp=profiles/none.json, seccomp=unconfined], cpus: 1.5, pids_limit: -1, shm_size: 0, mem_swappiness: -1, blkio_config: {}, deploy: {mode: global}}
  c: {image: c, network_mode: "service:b", healthcheck: {}, ipc: shareable, pull_policy: never, deploy: {mode: replicated-job}, logging: {driver: none}}
  d: {image: d, network_mode: none, healthcheck: {test: x y}, ipc: host, mem_limit: 8m, memswap_limit: 9m, deploy: {mode: global-job}, build: {dockerfile_inline: FROM scratch}}
  f: {image: d, network_mode: bridge, x-wharf-csi: {name: disks, role: controller}}
  g: {image: d, deploy: {x-wharf-schedule: {cron: "30 2 * * *", time_zone: Europe/Berlin, overlap: wait, start_deadline: 1h, suspended: true}}}
networks:
  n: {internal: true, attachable: true, enable_ipv6: true, driver_opts: {encrypted: "true"}, labels: {a: b}, ipam: {config: [{subnet: 10.9.0.0/16, ip_range: 10.9.1.0/24, gateway: 10.9.0.1}]}}
  e: {external: true}
  k: {driver: cni, driver_opts: {conflist: x}}
volumes: {v: {driver: local, driver_opts: {type: tmpfs}, labels: {a: b}}, w: {external: true},
  c: {driver: disks, x-cluster-spec: {access_mode: {scope: multi, sharing: onewriter, mount_volume: {fs_type: xfs, mount_flags: [noatime]}},
      accessibility_requirements: {requisite: [{segments: {zone: a}}], preferred: [{segments: {zone: a}}]},
      capacity_range: {required_bytes: 1G, limit_bytes: 2G}, secrets: [{key: token, secret: s}], x-wharf-id: vol-1,
      x-wharf-snapshot-opts: {tier: cold}}},
  b: {x-wharf-restore-point: false, x-wharf-backup: {repository: /backups, schedule: "30 2 * * *", time_zone: Europe/Berlin, programs: stop,
      secrets: {password: s, access_key: s, secret_key: s, ssh_key: s, known_hosts: s},
      keep: {last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6}}}}
secrets: {s: {file: ./profiles/none.json, labels: {a: b}}, e: {environment: HOME}, x: {external: true}}
configs: {c: {content: "a$$b"}}
