# Project of the tests on machines. Its page comes from the build, and passes from db to web by the name of the service.
name: shop

x-service: &service
  stop_signal: SIGKILL
  restart: always
  mem_limit: 64M
  cpus: 0.5
  pids_limit: 64

services:
  web:
    <<: *service
    image: $REGISTRY/busybox:1
    command: [sh, -c, "until wget -q -O /www/index.html http://db/; do sleep 1; done; exec httpd -f -p 80 -h /www"]
    ports: ["8080:80"]
    x-wharf-allow: everybody
    x-wharf-route: ["*.shop.test:80"]
    deploy: {mode: global, update_config: {monitor: 1s}}
  db:
    <<: *service
    build: {context: ., args: {BASE: "$REGISTRY/busybox:1"}}
    image: $REGISTRY/shop-db:1
    command: [httpd, -f, -p, "80", -h, /www]
    # The service has one task, so requests to the other nodes pass a tunnel.
    ports: ["8081:80"]
    x-wharf-allow: everybody
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1s}}

volumes:
  data: {external: true}
