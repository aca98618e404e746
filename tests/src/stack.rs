//! Compose files for tests.

/// Returns a busybox web service that listens on port 8080 and has a health check.
#[must_use]
pub fn web(image: &str, replicas: u32) -> String {
    format!(
        r#"name: shop
services:
  web:
    image: {image}
    command: ["/bin/sh", "-c", "mkdir -p /tmp/www; hostname > /tmp/www/index.html; echo up; exec httpd -f -p 8080 -h /tmp/www"]
    ports: [{{ target: 8080, mode: host }}]
    stop_grace_period: 1s
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8080/"]
      interval: 2s
      timeout: 2s
      start_interval: 200ms
      start_period: 10s
    deploy:
      replicas: {replicas}
      resources: {{ limits: {{ memory: 32M, pids: 32 }} }}
      restart_policy: {{ condition: any, delay: 500ms }}
      update_config: {{ parallelism: 2, delay: 200ms, monitor: 2s, failure_action: rollback, order: stop-first }}
"#
    )
}

/// Returns a service whose containers only sleep. They need `init` to stop at once: the kernel does not
/// deliver SIGTERM to the first process of a container if that process has no handler, like `sleep`.
#[must_use]
pub fn sleeper(image: &str, replicas: u32) -> String {
    format!(
        r#"name: idle
services:
  sleeper:
    image: {image}
    command: ["sleep", "1000000"]
    init: true
    stop_grace_period: 1s
    deploy:
      replicas: {replicas}
      restart_policy: {{ condition: any, delay: 500ms }}
      update_config: {{ monitor: 500ms }}
"#
    )
}

/// Returns a stack with this number of networks and as many services, whose containers only sleep. Each
/// service is in two networks and publishes a port on all nodes. Every second network has IPv6.
#[must_use]
pub fn networks(image: &str, networks: usize, replicas: usize) -> String {
    let mut text = "name: many\nservices:\n".to_owned();
    for index in 0..networks {
        let next = (index + 1) % networks;
        let port = 18_000 + index;
        text += &format!(
            "  s{index}:\n    image: {image}\n    command: [sleep, '1000000']\n    init: true\n    stop_grace_period: 1s\n    \
             networks: [n{index}, n{next}]\n    ports: ['{port}:80']\n    \
             deploy: {{replicas: {replicas}, update_config: {{monitor: 500ms}}}}\n"
        );
    }
    let declared = (0..networks).map(|index| format!("  n{index}: {{enable_ipv6: {}}}\n", index % 2 == 0));
    text + "networks:\n" + &declared.collect::<String>()
}

/// Returns the web servers `web` with a port that all nodes publish, and two services behind them, `api` and
/// `db`. `image` must have the test program `hello`, a web server. `order` is the order of updates of `web`:
/// `start-first` or `stop-first`.
#[must_use]
pub fn shop(image: &str, replicas: u32, order: &str) -> String {
    format!(
        r#"name: shop
services:
  web:
    image: {image}
    command: ["/bin/hello", "80"]
    ports: ["8080:80"]
    networks: [front]
    stop_grace_period: 5s
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/"]
      interval: 5s
      start_interval: 100ms
      start_period: 10s
    deploy:
      replicas: {replicas}
      update_config: {{ parallelism: 1, monitor: 1s, order: {order} }}
      restart_policy: {{ delay: 200ms }}
  api:
    image: {image}
    command: ["/bin/hello", "80"]
    networks: [front, back]
    init: true
  db:
    image: {image}
    command: ["/bin/hello", "80"]
    networks: [back]
    init: true
networks:
  front:
  back:
    internal: true
    driver_opts: {{encrypted: "true"}}
"#
    )
}

/// Returns a stack with this value of `x-wharf-traffic`. `web` has a virtual IP, the published port 8080 and
/// a route for the host `test`, and the name `direct` resolves to tasks. Both run on each node without the
/// label `web=no`, and answer with the name of that node. `image` must have the test program `hello`.
/// `client` sleeps on `a1`, and has its own image, so that an update leaves it alone.
#[must_use]
pub fn sites(image: &str, client_image: &str, traffic: &str) -> String {
    format!(
        r#"name: geo
x-server: &server
  image: {image}
  command: [/bin/hello, "80"]
  hostname: "{{{{.Node.Hostname}}}}"
  stop_grace_period: 5s
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1/"]
    interval: 5s
    start_interval: 100ms
    start_period: 10s
x-everywhere: &everywhere
  mode: global
  placement: {{constraints: [node.labels.web != no]}}
  update_config: {{parallelism: 1, monitor: 1s, order: stop-first}}
services:
  web:
    <<: *server
    x-wharf-traffic: {traffic}
    ports: ["8080:80"]
    labels:
      traefik.enable: "true"
      traefik.http.routers.web.rule: Host(`test`)
      traefik.http.routers.web.entrypoints: web
      traefik.http.services.web.loadbalancer.server.port: "80"
    deploy: *everywhere
  direct:
    <<: *server
    x-wharf-traffic: {traffic}
    deploy: {{<<: *everywhere, endpoint_mode: dnsrr}}
  client:
    image: {client_image}
    command: [sleep, "1000000"]
    init: true
    deploy: {{placement: {{constraints: [node.hostname == a1]}}, update_config: {{monitor: 1s}}}}
"#
    )
}
