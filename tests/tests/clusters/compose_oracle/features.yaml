# Parts of the generated projects. A project is this first document and some of the others, which Compose merges.
#
# A part begins with `--- # NAME SEED TAGS`. SEED is the fixed seed that has it, or 0. Other seeds choose parts at random, but
# no two with the same tag. Write values in flow style, and in double quotes if they contain a colon or a brace.
#
#   @ANY                  `web` for odd seeds, `db` for even seeds
#   @N                    three digits, which make ports, subnets and names unique
#   @STACK                the name of the project
#   #ask ADDRESS          the test connects to it from the machine
#   #order EVENT: A < B   the test compares whether the note A comes before the note B
#   #local                the client runs on a node's machine
#   #expect EVENT: SERVICE/FACT = TEXT
#                         the project goes through this event of events.rs, and then Docker's fact must contain the text
#
# Each service runs tests/guest/oracle_probe.rs, which explains its variables.
#expect Up: web/reach db = db
#expect Crash: db/notes = 1 × start
#expect Restart: db/notes = 1 × start
#expect Typo: db/running = 1
#expect Change: web/variable SETTING = 2
#expect Reboot: db/notes = 1 × start
#expect Down: db/running = (nothing)
#expect UpAgain: db/notes = 1 × start
services: {db: {restart: always, environment: {REACH: db web}},
  web: {restart: unless-stopped, environment: {REACH: db web, SETTING: "${SETTING:-1}"}}}

--- # image-volume 3 image
services: {@ANY: {image: "${IMAGES}/stateful:1"}}
--- # image-settings 6 image user non-root
services: {@ANY: {image: "${IMAGES}/strict:1"}}
--- # image-overridden 0 image user health signal
services: {@ANY: {image: "${IMAGES}/strict:1", user: "0", healthcheck: {disable: true}, stop_signal: SIGHUP}}
--- # moving-tag 4 image volume db-settings
#expect Change: db/variable VERSION = 1
#expect Pull: db/variable VERSION = 2
#expect Pull: db/files /volume = "Reboot"
#expect UpAgain: db/variable VERSION = 2
#expect UpAgain: db/files /volume = "Pull"
services: {db: {image: "${MOVING_IMAGE}", volumes: ["data:/volume"]}}
volumes: {data: {}}
--- # pushed-tag 8
# It has no writable mount. This registry is not the cluster's own, so Wharf would then keep the old image.
#expect Up: app/variable VERSION = 1
#expect Push: app/variable VERSION = 2
#expect UpAgain: app/variable VERSION = 2
services: {app: {image: "${IMAGES}/app:latest", restart: always}, web: {environment: {REACH_APP: app}}}

--- # command 2 command
services: {@ANY: {command: "/probe serve 'a b' $$HOME"}}
--- # entrypoint 5 command
services: {@ANY: {entrypoint: [/probe, serve, ""]}}
--- # environment 0
services: {@ANY: {environment: ["EMPTY=", "WORD", "SIGNS=a=b $$c", "PATH=/opt:/bin", "HOME=/own"]}}
--- # env-file 1
services: {@ANY: {env_file: [{path: app.env}, {path: raw.env, format: raw}, {path: absent.env, required: false}]}}
--- # shared-env-file 7 db-settings
#expect Edit: db/variable SHARED = 2
#expect Edit: db/variable DROPPED = (nothing)
#expect Edit: web/variable ADDED = 2
services: {db: {env_file: [shared.env]}, web: {env_file: [shared.env]}}
--- # extends 1
services: {@ANY: {extends: {file: common.yaml, service: common}}}
--- # include 5 copied
include: [{path: included.yaml, env_file: app.env, project_directory: .}]
services: {@ANY: {configs: [{source: included, target: /run/included}], environment: {READ_INCLUDED: /run/included}}}
--- # profiles 1
services: {extra: {profiles: [other]}}
--- # active-profiles 7
#expect Up: worker/running = 1
#expect Up: debug/running = (nothing)
#expect Profile: debug/reach worker = worker
#expect Profile: worker/notes = (nothing)
#expect Down: debug/running = (nothing)
#expect UpAgain: debug/running = 1
services: {worker: {profiles: [other, workers], restart: always, environment: {REACH: db debug}},
  debug: {profiles: [debug], restart: always, depends_on: [worker], environment: {REACH: worker}}}
--- # namesake 8 namesake
#expect Up: web/reach @STACK = @STACK
#expect Change: @STACK/notes = (nothing)
#expect Down: @STACK/running = (nothing)
services: {@STACK: {restart: always, environment: {REACH: db @STACK}}, web: {environment: {REACH_STACK: @STACK}}}
--- # renamed-with-volume 7 renamed
#order rename: former exit < latter start
#expect Rename: /order former exit < latter start = true
#ask 10.88.0.32:1@N7
#expect Rename: latter/files /volume = former (
#expect Rename: web/reach former = nobody
#expect Rename: /port 10.88.0.32:1@N7 = latter
#expect UpAgain: latter/files /volume = latter (
services: {former: {restart: always, volumes: ["kept:/volume"], ports: ["1@N7:8000"]},
  web: {environment: {REACH_RENAMED: former latter}}}
volumes: {kept: {}}
--- # renamed-with-directory 8 renamed
#order rename: former exit < latter start
#expect Rename: /order former exit < latter start = true
#expect Rename: latter/files /project = former (
#expect UpAgain: latter/files /project = latter (
services: {former: {restart: always, volumes: ["./state:/project"]}, web: {environment: {REACH_RENAMED: former latter}}}
--- # working-dir 1
services: {@ANY: {working_dir: /new/place}}
--- # init 1
services: {@ANY: {init: true}}
--- # terminal 2 input
services: {@ANY: {tty: true, stdin_open: true}}
--- # open-input 0 input
services: {@ANY: {stdin_open: true}}

--- # numeric-user 3 user non-root
services: {@ANY: {user: "1234"}}
--- # named-user 0 user non-root
services: {@ANY: {user: app}}
--- # user-and-group 0 user non-root
services: {@ANY: {user: "app:90"}}
--- # groups 3
services: {@ANY: {group_add: [mail, "77"]}}
--- # more-capabilities 3 capabilities
services: {@ANY: {cap_add: [NET_ADMIN, SYS_NICE]}}
--- # few-capabilities 1 capabilities
services: {@ANY: {cap_drop: [ALL], cap_add: [CHOWN]}}
--- # privileged 5 capabilities
services: {@ANY: {privileged: true}}
--- # no-new-privileges 6
services: {@ANY: {security_opt: ["no-new-privileges:true"]}}
--- # unconfined 0
services: {@ANY: {security_opt: [seccomp=unconfined, systempaths=unconfined]}}
--- # read-only 4 copied
services: {@ANY: {read_only: true}}
--- # devices 2 capabilities
services: {@ANY: {devices: [{source: /dev/null, target: /dev/probe, permissions: rw}], device_cgroup_rules: ["c 42:* rwm"],
  environment: {READ_DEVICE: /dev/probe, READ_RULE: "/sys/fs/cgroup/devices/devices.list#c 42:* rwm"}}}
--- # private-cgroups 2 cgroup
services: {@ANY: {cgroup: private}}
--- # host-cgroups 0 cgroup
services: {@ANY: {cgroup: host}}

--- # memory 1 memory
services: {@ANY: {mem_limit: 64m, memswap_limit: 96m, mem_reservation: 16m, mem_swappiness: 10, oom_kill_disable: true}}
--- # processors 1 processors
services: {@ANY: {cpus: 1.0, cpu_shares: 512, cpuset: "0", pids_limit: 100}}
--- # quota 6 processors
services: {@ANY: {cpu_period: 50000, cpu_quota: 40000}}
--- # resources 4 memory processors
services: {@ANY: {deploy: {resources: {limits: {cpus: "0.9", memory: 64M, pids: 90}, reservations: {cpus: "0.01", memory: 8M}}}}}
--- # ulimits 1
services: {@ANY: {oom_score_adj: 200, ulimits: {nofile: {soft: 500, hard: 900}, core: 4096},
  environment: {READ_FILES: "/proc/self/limits#open files 500 900", READ_CORE: "/proc/self/limits#size 4096 4096"}}}
--- # shared-memory 2
services: {@ANY: {shm_size: 32m}}
--- # sysctls 2
services: {@ANY: {sysctls: {net.core.somaxconn: 777}, environment: {READ_SYSCTL: /proc/sys/net/core/somaxconn}}}

--- # named-volume 0 volume
services: {@ANY: {volumes: ["data:/volume"]}}
volumes: {data: {}}
--- # anonymous-volume 3 volume anonymous
services: {@ANY: {volumes: [/volume]}}
--- # shared-volume 6 volume
services: {db: {volumes: ["data:/volume"]},
  web: {volumes: [{type: volume, source: data, target: /volume, read_only: true, volume: {nocopy: true}}]}}
volumes: {data: {name: data@N, driver: local}}
--- # subpath 2 volume
# The link lets `db` start first. `depends_on` would replace the condition of another part.
services: {db: {volumes: ["data:/volume"]},
  web: {links: [db], volumes: [{type: volume, source: data, target: /volume, volume: {subpath: part}}]}}
volumes: {data: {}}
--- # volumes-from 5 volume image inherited
services: {db: {volumes: ["data:/volume"]}, web: {volumes_from: [db]}}
volumes: {data: {}}
--- # tmpfs 1 scratch
services: {@ANY: {tmpfs: [/scratch]}}
--- # tmpfs-mount 4 scratch steps inherited
# Docker fails to pass such a mount on through `volumes_from`, and so to a step of `pre_start`.
# The images lack the target, because runc before 1.1.8 would prefer its mode.
services: {@ANY: {volumes: [{type: tmpfs, target: /scratch, tmpfs: {size: 1m, mode: 0750}}]}}
--- # project-files 1 project
services: {@ANY: {volumes: [{type: bind, source: ./conf, target: /project, read_only: true, bind: {propagation: rprivate}}]}}
--- # project-data 5 project replicas
services: {@ANY: {volumes: ["./conf:/project"]}}
--- # shared-settings 7
#expect Up: db/mount /etc/shared.conf = rw
#expect Up: web/content /etc/shared.conf = mounted
services: {db: {volumes: ["./app.conf:/etc/shared.conf"], environment: {READ_SHARED: /etc/shared.conf}},
  web: {volumes: ["./app.conf:/etc/shared.conf"], environment: {READ_SHARED: /etc/shared.conf}}}
--- # edited-settings 8
#expect Up: tuned/mount /etc/tuned.d = rw
#expect Configure: tuned/content /etc/tuned.conf = second
#expect Configure: tuned/content /etc/tuned.d/part.conf = second
#expect UpAgain: tuned/content /etc/tuned.d/new.conf = added
services: {tuned: {restart: always, volumes: ["./tuned.conf:/etc/tuned.conf", "./tuned.d:/etc/tuned.d"],
  environment: {READ: /etc/tuned.conf, READ_PART: /etc/tuned.d/part.conf, READ_NEW: /etc/tuned.d/new.conf}}}
--- # inbox 3
#local
services: {@ANY: {volumes: ["./inbox:/inbox"]}}
--- # missing-source 2
# Among several nodes, only a path of the system is created. dockerd has its own /run.
services: {web: {volumes: ["${RUN}/missing@N:/missing:ro"]}}
--- # mistyped-source 6 typo
services: {web: {environment: {READ_MOUNT: /etc/app.conf},
  volumes: [{type: bind, source: "./app${TYPO:-}.conf", target: /etc/app.conf, bind: {create_host_path: false}}]}}
--- # stored-files 3
services: {@ANY: {secrets: [key], configs: [{source: settings, target: /run/settings}],
  environment: {READ_KEY: /run/secrets/key, READ_SETTINGS: /run/settings}}}
secrets: {key: {file: key.txt}}
configs: {settings: {file: key.txt}}
--- # stored-values 2 copied user
# dockerd would give these files to the container's user, whatever `uid` says.
services: {@ANY: {secrets: [{source: word, target: renamed, uid: "1000", gid: "90", mode: 0440}],
  configs: [{source: text, target: /run/text, uid: "5", gid: "6", mode: 0644}, {source: value, target: /run/value}],
  environment: {READ_WORD: /run/secrets/renamed, READ_TEXT: /run/text, READ_VALUE: /run/value}}}
secrets: {word: {environment: WORD}}
configs: {text: {content: "${WORD} $$"}, value: {environment: WORD}}

--- # bridge 1
networks: {default: {driver: bridge}}
--- # network-name 4
services: {web: {environment: {REACH_NETWORK: db.net@N}}}
networks: {default: {name: net@N}}
--- # two-networks 2 interface
services: {inner: {restart: always, networks: [back], environment: {REACH: db web}}, db: {environment: {REACH_INNER: inner}},
  web: {networks: {default: {priority: 10}, back: {}}, environment: {REACH_INNER: inner}}}
networks: {back: {internal: true}}
--- # aliases 1
services: {db: {networks: {default: {aliases: [store, db.example]}}}, web: {environment: {REACH_ALIAS: store db.example}}}
--- # links 4
services: {web: {links: ["db:database"], environment: {REACH_LINK: database}}}
--- # hostname 5 hostname
services: {db: {hostname: main, domainname: shop.example, environment: {REACH_OWN: main.shop.example}},
  web: {environment: {REACH_HOST: main}}}
--- # extra-hosts 1
services: {@ANY: {extra_hosts: ["near=127.0.0.1"], environment: {REACH_EXTRA: near}}}
--- # resolver 2
services: {@ANY: {dns_search: [shop.example], dns_opt: [rotate],
  environment: {READ_SEARCH: "/etc/resolv.conf#search shop.example", READ_OPTION: "/etc/resolv.conf#rotate"}}}
--- # mtu 4 interface
services: {@ANY: {environment: {READ_MTU: /sys/class/net/eth0/mtu}}}
networks: {default: {driver_opts: {com.docker.network.driver.mtu: "1300"}}}
--- # mac-address 5 interface
services: {db: {mac_address: "02:42:ac:11:00:77", environment: {READ_MAC: /sys/class/net/eth0/address}}}
--- # fixed-address 6 replicas
services: {web: {networks: {default: {ipv4_address: 172.30.@N.200}}, environment: {FIXED: 172.30.@N.200}},
  db: {environment: {REACH_FIXED: 172.30.@N.200}}}
networks: {default: {ipam: {driver: default, config: [{subnet: 172.30.@N.0/24, gateway: 172.30.@N.1, ip_range: 172.30.@N.0/25}]}}}
--- # listens-on-hostname 3 interface
#ask 10.88.0.32:1@N0
services: {db: {ports: ["1@N0:8000"], environment: {LISTEN: hostname}}}
--- # listens-on-name 0 interface
#ask 10.88.0.32:1@N0
services: {db: {ports: ["1@N0:8000"], environment: {LISTEN: db}}}
--- # ports 1
#ask 10.88.0.32:1@N1/udp
#ask 127.0.0.1:1@N1
services: {db: {ports: [{target: 8000, published: "1@N1", protocol: udp}, {target: 8000, published: "1@N1", mode: ingress}]}}
--- # loopback-ports 6 loopback
#ask 127.0.0.1:1@N2
#ask 127.0.0.1:1@N3
#ask 10.88.0.32:1@N2
services: {db: {ports: ["127.0.0.1:1@N2:8000"]}, edge: {restart: always, ports: ["127.0.0.1:1@N3:8000"]}}
--- # port-at-address 4 loopback
#ask 10.88.0.32:1@N4
#ask 127.0.0.1:1@N4
services: {edge: {restart: always, ports: [{target: 8000, published: "1@N4", host_ip: 10.88.0.32}]}}
--- # socket 4 hostname user
services: {db: {container_name: main@N, volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"], labels: {direct: one},
  label_file: [app.labels], environment: {CONTAINER: main@N}}, web: {environment: {REACH_CONTAINER: main@N}}}
--- # shared-namespaces 5
services: {db: {ipc: shareable, sysctls: {kernel.shmmni: 555}}, side: {restart: always, network_mode: "service:db",
  ipc: "service:db", pid: "service:db", environment: {PORT: 8001, REACH: web, READ_IPC: /proc/sys/kernel/shmmni}}}
--- # no-network 5 solo
services: {solo: {restart: "no", network_mode: none, uts: host, dns: [127.0.1.53],
  environment: {READ_DNS: "/etc/resolv.conf#nameserver 127.0.1.53"}}}
--- # host-network 6 solo
#ask 127.0.0.1:1@N5
services: {solo: {restart: on-failure, network_mode: host, environment: {PORT: 1@N5}}}
--- # default-restart 0 solo default-restart
services: {solo: {}}

--- # scale 1 replicas
services: {web: {scale: 3}}
--- # replicas 4 replicas
services: {web: {deploy: {replicas: 2}}}
--- # restart-policy 3
services: {@ANY: {deploy: {restart_policy: {condition: on-failure, delay: 1s, max_attempts: 9, window: 1m}}}}
--- # seed 4 seed
services: {seed: {command: [/probe, once]}}
--- # awaits-seed 5 seed
#order up: seed exit < web start
services: {seed: {command: [/probe, once]}, web: {depends_on: {seed: {condition: service_completed_successfully}}}}
--- # awaits-start 1 dependency signal
#order down: web exit < db signal
services: {web: {depends_on: {db: {condition: service_started, restart: true, required: true}}}}
--- # awaits-check-by-name 2 dependency health
#order up: db healthy < web start
services: {web: {depends_on: {db: {condition: service_healthy}}},
  db: {healthcheck: {test: [CMD, /probe, check, db], start_period: 1h, start_interval: 200ms, interval: 1h, timeout: 1m}}}
--- # shell-check 0 health
services: {@ANY: {healthcheck: {test: "/probe check", start_period: 1h, start_interval: 200ms, interval: 1h, timeout: 1m}}}
--- # slow-start 3
#ask 10.88.0.32:1@N6
services: {db: {environment: {REACH_LATE: late}}, late: {restart: always, ports: ["1@N6:8000"], environment: {LATE: "1"},
  healthcheck: {test: [CMD, /probe, check], interval: 1s, retries: 1, timeout: 1m}}}
--- # no-check 1 health
services: {@ANY: {healthcheck: {disable: true}}}
--- # stop-signal 2 signal
services: {@ANY: {stop_signal: SIGQUIT}}
--- # grace-period 4 signal grace
services: {@ANY: {stop_grace_period: 1s, environment: {STUBBORN: "1"}}}
--- # hooks 5 grace
services: {@ANY: {
  post_start: [{command: [/probe, post_start], user: app, working_dir: /own, environment: {HOOK: a}, privileged: false}],
  pre_stop: [{command: [/probe, pre_stop], user: root, working_dir: /own, environment: {HOOK: b}, privileged: false}]}}
--- # pre-start 5 steps
#order up: db pre_start < db start
services: {db: {pre_start: [{command: [/probe, pre_start], user: app, working_dir: /own, environment: {HOOK: c}}]}}
