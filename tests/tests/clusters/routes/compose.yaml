# Routes for the checks in checks.py.
name: site
x-app: &app
  image: $IMAGE
  command: [python3.11, -B, /app.py]
  init: true
  environment: {PYTHONPATH: /libraries, LD_LIBRARY_PATH: /libraries}
  volumes: [./app.py:/app.py:ro, $LIBRARIES:/libraries:ro]
  healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8080/"], interval: 1m, start_period: 5m, start_interval: 300ms}
services:
  app:
    <<: *app
    x-wharf-route: [app.test:8080, rpc.test:9090, "http://plain.test:8080", "*.any.test:8080", closed.test:1]
    deploy:
      replicas: 2
      labels:
        traefik.http.services.app.loadbalancer.server.port: 8080
        traefik.http.routers.api.rule: Host(`shop.test`, `www.shop.test`) && PathPrefix(`/api`)
        traefik.http.routers.api.service: app
        traefik.http.routers.api.tls.certresolver: le
        traefik.http.routers.api.middlewares: strip@docker,secure,gzip
        traefik.http.routers.shop.rule: Host(`shop.test`)
        traefik.http.routers.shop.entrypoints: websecure
        traefik.http.routers.shop.service: sticky
        traefik.http.services.sticky.loadbalancer.server.port: 8080
        traefik.http.services.sticky.loadbalancer.sticky.cookie.name: task
        traefik.http.routers.admin.rule: Host(`shop.test`) && PathPrefix(`/admin`)
        traefik.http.routers.admin.service: app
        traefik.http.routers.admin.middlewares: password
        traefik.http.routers.sso.rule: Host(`sso.test`)
        traefik.http.routers.sso.service: app
        traefik.http.routers.sso.middlewares: sso
        traefik.http.routers.old.rule: HostRegexp(`{name:[a-z]+}.old.test`)
        traefik.http.routers.old.service: noop@internal
        traefik.http.routers.old.middlewares: moved
        traefik.http.routers.office.rule: Host(`office.test`)
        traefik.http.routers.office.service: app
        traefik.http.routers.office.middlewares: office
        traefik.http.routers.small.rule: Host(`small.test`)
        traefik.http.routers.small.service: app
        traefik.http.routers.small.middlewares: small
        traefik.http.routers.rare.rule: Host(`rare.test`)
        traefik.http.routers.rare.service: app
        traefik.http.routers.rare.middlewares: rare
        traefik.http.routers.broken.rule: Host(`shop.test`) && PathPrefix(`/private`)
        traefik.http.routers.broken.service: app
        traefik.http.routers.broken.middlewares: guard@file
        traefik.http.routers.unreadable.rule: Host(`shop.test`) && PathPrefix(`/guarded`) && PathRegexp(`(?!public)`)
        traefik.http.routers.unreadable.service: app
        traefik.http.routers.shadowed.rule: Host(`shop.test`) && Path(`/api/old`)
        traefik.http.routers.shadowed.service: app
        traefik.http.routers.shadowed.tls: true
        traefik.http.routers.shadowed.priority: 1
        traefik.http.middlewares.strip.stripprefix.prefixes: /api
        traefik.http.middlewares.gzip.compress: true
        traefik.http.middlewares.secure.headers.stsSeconds: 600
        traefik.http.middlewares.secure.headers.customRequestHeaders.X-Shop: one
        traefik.http.middlewares.secure.headers.customResponseHeaders.Server: ""
        traefik.http.middlewares.secure.headers.accessControlAllowOriginList: https://app.test
        # MD5, SHA-1 and bcrypt. Each password is "secret".
        traefik.http.middlewares.password.basicauth.users: anna:$$apr1$$eewB.5sE$$TyXI3T1d1gRblFAZMbGQh.,ben:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=,cleo:$$2y$$05$$R5BXe0PBEbulHadcib3A8OJeE5Exvor086tChPpkV2.Gb4qNJhrHO
        traefik.http.middlewares.sso.forwardauth.address: http://app:8080/verify
        traefik.http.middlewares.sso.forwardauth.authResponseHeaders: Remote-User,Remote-Groups
        traefik.http.middlewares.moved.redirectregex.regex: ^http://([a-z]+)\.old\.test/(.*)
        traefik.http.middlewares.moved.redirectregex.replacement: https://shop.test/$${1}/$${2}
        traefik.http.middlewares.office.ipallowlist.sourcerange: 192.0.2.0/24
        traefik.http.middlewares.small.buffering.maxRequestBodyBytes: 1000
        traefik.http.middlewares.rare.ratelimit.average: 1
        traefik.http.middlewares.rare.ratelimit.period: 1h
        traefik.http.middlewares.rare.ratelimit.burst: 2
  # Its port is only in `expose`, and its network does not connect nodes.
  local:
    image: $IMAGE
    command: [httpd, -f, -p, "8000", -h, /etc]
    stop_signal: SIGKILL
    expose: [8000]
    networks: [local]
    labels: ["traefik.http.routers.local.rule=Host(`local.test`)"]
networks:
  local: {external: true}
