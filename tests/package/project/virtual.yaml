# What the test on emulated machines adds to compose.yaml: encryption, and a single task on the second machine, too.
services:
  single:
    image: $REGISTRY/busybox:1
    command: [sh, -c, "echo hello >/www/index.html; exec httpd -f -p 80 -h /www"]
    stop_signal: SIGKILL
    restart: always
    ports: ["8082:80"]
    x-wharf-allow: everybody
    deploy:
      placement: {constraints: [node.hostname == docker]}
      update_config: {monitor: 1s}

networks:
  default:
    driver_opts: {encrypted: "true"}
