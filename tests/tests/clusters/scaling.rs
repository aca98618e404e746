//! The number of tasks follows the load, down to none, and no request fails.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::routes::start_cluster;
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread::{scope, sleep},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use wharf_tests::{Cluster, Host, Options, import_busybox, wait_until};

const WEB: &str = "site/web";
/// Pause of a client between two requests.
const PAUSE: Duration = Duration::from_millis(250);

fn create_stack(image: &str, cooldown: &str) -> String {
    format!(
        "name: site
services:
  web:
    image: {image}
    command: [sh, -c, 'mkdir -p /tmp/www; echo hello > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
    init: true
    labels:
      traefik.http.routers.web.rule: Host(`web.test`)
      traefik.http.routers.web.entrypoints: web
      traefik.http.services.web.loadbalancer.server.port: '8080'
    deploy:
      x-wharf-scale: {{min: 0, max: 3, requests: 5, cooldown: {cooldown}}}
"
    )
}

/// Sends a request for a path. Returns the whole answer.
fn exchange(client: &Host, node: &str, path: &str) -> Result<String, String> {
    let address = format!("{node}:80");
    let head = format!("GET {path} HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n");
    let exchange = async move {
        let mut answer = String::new();
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(head.as_bytes()).await?;
        stream.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    match client.spawn(async move { timeout(Duration::from_secs(90), exchange).await }).join().unwrap() {
        Ok(Ok(answer)) => Ok(answer),
        other => Err(format!("{other:?}")),
    }
}

/// Requests the page. Returns the duration, or what has come instead of the page.
fn request(client: &Host, node: &str) -> Result<Duration, String> {
    let started = Instant::now();
    let answer = exchange(client, node, "/")?;
    if answer.starts_with("HTTP/1.1 200") && answer.contains("hello") {
        Ok(started.elapsed())
    } else {
        Err(answer)
    }
}

/// Stops clients when it is dropped, so also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs `steps` while some further clients send 4 requests per second each, to both nodes in turn.
fn run_with_clients(cluster: &Cluster, clients: usize, steps: impl FnOnce()) {
    let host = cluster.client_host();
    let stop = AtomicBool::new(false);
    let nodes = [0, 1].map(|agent| cluster.agent_host(agent).address.as_str());
    let send_requests = || {
        let mut failures = Vec::new();
        for node in nodes.iter().cycle().take_while(|_| !stop.load(Relaxed)) {
            failures.extend(request(host, node).err());
            sleep(PAUSE);
        }
        failures
    };
    let failures = scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|_| scope.spawn(send_requests)));
        let guard = StopOnDrop(&stop);
        steps();
        drop(guard);
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    assert!(failures.is_empty(), "{failures:?}\n{}", cluster.run_ok(&["proxy", "logs", "--problems"]));
}

fn wait_for_number(cluster: &Cluster, service: &str, number: u32) {
    wait_until(
        &format!("{service} wants {number} tasks"),
        120,
        || cluster.service(service),
        |view| view.desired == number,
    );
}

#[test]
fn no_request_fails_while_a_service_scales_up_down_to_zero_and_back() {
    let mut cluster = start_cluster(2, Vec::new());
    let image = import_busybox(&cluster, "1");
    cluster.apply(&create_stack(&image, "1h"));
    for agent in [0, 1] {
        cluster.wait_for_route(agent, "http://web.test/", &[]);
    }
    run_with_clients(&cluster, 1, || {
        // The report of a node has the requests of the last 4 seconds.
        sleep(Duration::from_secs(4));
        let started = Instant::now();
        run_with_clients(&cluster, 9, || {
            wait_for_number(&cluster, WEB, 3);
            let decided = started.elapsed();
            cluster.wait_for_running(WEB, 3, 120);
            println!(
                "tenfold load: 3 tasks are wanted after {decided:.1?}, and run after {:.1?}",
                started.elapsed()
            );
            let tasks = || Vec::from_iter(cluster.running_tasks(WEB).into_iter().map(|task| task.id));
            let before = tasks();
            let output = cluster.apply(&create_stack(&image, "1h"));
            assert_eq!(tasks(), before, "{output}");
        });
        cluster.apply(&create_stack(&image, "3s"));
        cluster.wait_for_running(WEB, 1, 120);
    });

    // The first request comes while the last task stops, the next ones when it is gone, and the last one
    // under a new leader.
    for round in 0..4 {
        wait_for_number(&cluster, WEB, 0);
        if round > 0 {
            cluster.wait_for_running(WEB, 0, 120);
        }
        if round == 1 {
            cluster.wait_for_output("get services", &["asleep"]);
            let status = cluster.read_status("");
            assert!(!status.contains(WEB), "{status}");
            let description = cluster.run_line("describe site/web");
            for expected in [
                "and the target for a task is 5 requests per second",
                "it was idle for 3s",
                "it has a request",
            ] {
                assert!(description.contains(expected), "{description}");
            }
        }
        if round == 3 {
            cluster.kill_controller(0);
            cluster.start_controller(0);
        }
        let waited = request(cluster.client_host(), &cluster.agent_host(round % 2).address).unwrap();
        println!("first request after sleep {round}: {waited:.0?}");
        if round == 0 {
            // If the stopping task has answered, the service wakes only with the node's next report.
            let describe = || cluster.run_line("describe site/web");
            wait_until("the service has woken", 60, describe, |text| text.contains("it has a request"));
        }
    }
    cluster.expect_refusal("scale site/web=4", "scales by itself between 0 and 3 tasks");
}

#[test]
fn processor_time_and_memory_add_tasks() {
    // The file of `reader` must be in the page cache of a disk, which does not count as its memory.
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: work
services:
  busy:
    image: {image}
    command: [sh, -c, 'while :; do :; done']
    init: true
    deploy: {{resources: {{limits: {{cpus: 0.05}}}}, x-wharf-scale: {{max: 2, cpus: 20%}}}}
  large:
    image: {image}
    command: [sleep, '1000']
    init: true
    deploy: {{x-wharf-scale: {{max: 2, memory: 4k}}}}
  idle:
    image: {image}
    command: [sleep, '1000']
    init: true
    deploy: {{replicas: 2, x-wharf-scale: {{max: 2, cpus: 0.5, cooldown: 3s}}}}
  reader:
    image: {image}
    command: [sh, -c, 'dd if=/dev/zero of=/big bs=1M count=24; sync /big; cat /big /big /big > /dev/null; touch /read; exec sleep 1000']
    init: true
    healthcheck: {{test: [CMD, test, -e, /read], start_period: 5m, start_interval: 1s}}
    deploy: {{replicas: 2, x-wharf-scale: {{max: 2, memory: 16m, cooldown: 14s}}}}
"
    ));
    for (service, number, reason) in [
        ("work/busy", 2, "0.01 CPUs"),
        ("work/large", 2, "of memory"),
        ("work/idle", 1, "not higher"),
        ("work/reader", 1, "not higher"),
    ] {
        wait_for_number(&cluster, service, number);
        let description = cluster.run_ok(&["describe", service]);
        assert!(description.contains(reason), "{description}");
    }
}

#[test]
fn whatever_needs_a_sleeping_service_wakes_it_and_keeps_it_awake() {
    let cluster = start_cluster(1, Vec::new());
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: site
x-sleeper: &sleeper
  image: {image}
  command: [sh, -c, 'echo started; mkdir -p /tmp/www; echo hello > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
  init: true
  healthcheck: {{test: [CMD, wget, -qO-, 'http://127.0.0.1:8080/'], interval: 1h}}
  deploy: {{x-wharf-scale: {{min: 0, cooldown: 1s}}}}
services:
  db:
    <<: *sleeper
    volumes: [data:/data]
    labels: {{wharf.backup.before: 'sleep 3; echo dumped > /data/dump'}}
  web:
    <<: *sleeper
    depends_on: [db]
    x-wharf-route: http://web.test:8080
    labels: {{wharf.route.monitor: 'Path(`/health`)'}}
volumes:
  data:
"
    ));
    let wait_until_asleep = || {
        let list_tasks = || cluster.run_line("get tasks -o name");
        wait_until("both services are asleep", 120, list_tasks, |tasks| !tasks.contains("site/"));
    };
    let node = &cluster.agent_host(0).address;
    wait_until_asleep();
    let ask_monitor = || exchange(cluster.client_host(), node, "/health").unwrap_or_else(|error| error);
    wait_until("the proxy answers the monitor", 120, ask_monitor, |answer| {
        answer.starts_with("HTTP/1.1 200") && answer.contains("asleep")
    });
    for (line, expected) in [
        ("get stacks", "asleep"),
        ("get routes", "asleep"),
        ("plan --without-node a1", "it is asleep, and could not wake"),
        ("node drain a1 --dry-run", "site/db.1 is asleep, and could not wake"),
    ] {
        let output = cluster.run_line(line);
        assert!(output.contains(expected), "{line}: {output}");
    }
    let read_log = || cluster.run_line("logs site/db");
    wait_until("the log of the last task is kept", 60, read_log, |log| log.contains("started"));

    // Each command takes longer than the cooldown.
    cluster.run_line("volume snapshot site_data");
    wait_until_asleep();
    let script = "cat /data/dump; while ! test -e /data/end; do sleep 1; done; sleep 3; echo finished";
    scope(|scope| {
        let command = scope.spawn(|| cluster.run_ok(&["exec", "site/db", "--", "sh", "-c", script]));
        let describe = || cluster.run_line("describe site/db");
        wait_until("the reason is shown", 60, describe, |text| text.contains("awake: a user has a command"));
        cluster.run_line("exec site/db.1 touch /data/end");
        assert_eq!(Vec::from_iter(command.join().unwrap().lines()), ["dumped", "finished"]);
    });
    request(cluster.client_host(), node).unwrap();

    cluster.run_line("scale site/web=0");
    wait_until("the stop is known", 60, ask_monitor, |answer| answer.starts_with("HTTP/1.1 503"));
}
