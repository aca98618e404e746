//! Pause of Redis while it is moved with its memory, as a client on a third node sees it.

use crate::report::{Report, report_times};
use std::time::{Duration, Instant};
use wharf_tests::{Cluster, Criu, Options, wait_until};

const TIMEOUT_SECONDS: u64 = 300;
/// Bytes of each value.
const VALUE_SIZE: u64 = 1000;

/// Returns a stack whose client asks for the server's time a hundred times a second, through a single
/// connection.
fn create_stack(image: &str) -> String {
    format!(
        r#"name: bench
services:
  cache:
    image: {image}
    command: [redis-server, --save, "", --protected-mode, "no", --enable-debug-command, "yes"]
    healthcheck: {{test: [CMD, redis-cli, ping], interval: 1h, start_period: 1m, start_interval: 1s}}
    deploy: {{placement: {{constraints: [node.hostname != a3]}}}}
  client:
    image: {image}
    command: [redis-cli, -h, cache, -r, "-1", -i, "0.01", --csv, time]
    depends_on: {{cache: {{condition: service_healthy}}}}
    restart: "no"
    deploy: {{placement: {{constraints: [node.hostname == a3]}}}}
"#
    )
}

/// Moves a Redis with `size` MiB of values `rounds` times, and prints the results.
pub fn measure(rounds: u32, size: u32, report: &mut Report) {
    let criu = Criu::install();
    let cluster = Cluster::start_with(Options { agent_path: criu.search_path(), ..Options::realistic() });
    cluster.apply(&create_stack(&cluster.import_server("cache")));
    let redis = |args: &[&str]| cluster.run_ok(&[&["exec", "bench/cache", "--", "redis-cli"], args].concat());
    let keys = ((u64::from(size) << 20) / 1024).to_string();
    redis(&["debug", "populate", &keys, "key", &VALUE_SIZE.to_string()]);
    let digest = redis(&["debug", "digest"]);
    let mut moves = Vec::new();
    let mut pauses = Vec::new();
    for _ in 0..rounds {
        let node = &cluster.wait_for_running("bench/cache", 1, TIMEOUT_SECONDS)[0].node;
        let before = wait_for_answers(&cluster).len();
        let start = Instant::now();
        let moved = cluster.run(&["move", "bench/cache", "--to", if node == "a1" { "a2" } else { "a1" }]);
        assert!(moved.status.success(), "{}", String::from_utf8_lossy(&moved.stderr));
        moves.push(start.elapsed());
        let times = wait_for_answers(&cluster);
        pauses.extend(times[before - 1..].windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max());
    }
    assert_eq!(redis(&["debug", "digest"]), digest, "Redis has all its data");
    report_times(report, "whole move of Redis", &moves);
    report_times(report, "longest time between two answers of Redis", &pauses);
}

/// Waits until the client has got more answers, and returns the times of all.
fn wait_for_answers(cluster: &Cluster) -> Vec<Duration> {
    let parse = |line: &str| {
        let (seconds, micros) = line.split_whitespace().last()?.trim_matches('"').split_once("\",\"")?;
        Some(Duration::from_secs(seconds.parse().ok()?) + Duration::from_micros(micros.parse().ok()?))
    };
    let read =
        || -> Vec<Duration> { cluster.run_ok(&["logs", "bench/client"]).lines().filter_map(parse).collect() };
    let before = read().len();
    wait_until("Redis answers", TIMEOUT_SECONDS, read, |times| times.len() > before + 5)
}
