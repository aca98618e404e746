//! Clients of the proxies: wrk for requests, OpenSSL for handshakes, and Python for idle connections.

use super::{Candidate, OPENSSL_DEFAULTS};
use crate::{node::mib, tools, usage::read_pss_kib};
use anyhow::{Context, ensure};
use std::{
    io::{BufRead, BufReader},
    process::Stdio,
    time::{Duration, Instant},
};
use wharf_tests::Cluster;

/// Number of `openssl s_time` processes. Each makes one handshake at a time.
const HANDSHAKE_CLIENTS: usize = 4;
/// Time after which idle connections are measured. Programs return freed memory with a delay.
const SETTLE_TIME: Duration = Duration::from_secs(8);

/// Result of a client.
pub struct Measurement {
    pub count: f64,
    pub seconds: f64,
    /// 99th percentile of the latency in milliseconds.
    pub p99: Option<f64>,
}

fn format_address(cluster: &Cluster, candidate: &Candidate, is_tls: bool) -> String {
    format!("{}:{}", cluster.agent_host(0).address, candidate.ports[usize::from(is_tls)])
}

/// Sends requests on 64 connections. They go to the first route, which is the best case for a proxy that
/// tries one after the other.
pub fn count_requests(
    cluster: &Cluster,
    candidate: &Candidate,
    is_tls: bool,
    seconds: u32,
) -> anyhow::Result<Measurement> {
    let summary = "done = function(s, latency) local e = s.errors \
        print(s.requests, s.duration, latency:percentile(99), e.connect + e.read + e.write + e.status + e.timeout) end";
    let url = format!(
        "{}://{}/",
        if is_tls { "https" } else { "http" },
        format_address(cluster, candidate, is_tls)
    );
    let mut wrk = cluster.client_host().command(&tools::find(tools::WRK)?.to_string_lossy());
    wrk.envs(OPENSSL_DEFAULTS).args([
        "-t1",
        "-c64",
        &format!("-d{seconds}"),
        "-H",
        "Host: h0.site.test",
        "-s",
        &cluster.write_file("summary.lua", summary),
        &url,
    ]);
    let output = String::from_utf8(wrk.output()?.stdout)?;
    let numbers: Vec<f64> = output
        .lines()
        .last()
        .unwrap_or_default()
        .split('\t')
        .filter_map(|number| number.parse().ok())
        .collect();
    let [count, micros, p99, errors] = numbers[..] else { anyhow::bail!("wrk has printed: {output}") };
    ensure!(errors == 0.0, "requests to {} have failed: {output}", candidate.name);
    Ok(Measurement { count, seconds: micros / 1e6, p99: Some(p99 / 1000.0) })
}

/// Opens connections with full handshakes of TLS 1.3.
pub fn count_handshakes(
    cluster: &Cluster,
    candidate: &Candidate,
    seconds: u32,
) -> anyhow::Result<Measurement> {
    let start = Instant::now();
    let args = [
        "s_time",
        "-new",
        "-time",
        &seconds.to_string(),
        "-connect",
        &format_address(cluster, candidate, true),
    ];
    let clients = (0..HANDSHAKE_CLIENTS).map(|_| {
        cluster
            .client_host()
            .command("openssl")
            .envs(OPENSSL_DEFAULTS)
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
    });
    let mut count = 0.0;
    for client in clients.collect::<Result<Vec<_>, _>>()? {
        let output = String::from_utf8(client.wait_with_output()?.stdout)?;
        let number =
            output.lines().find_map(|line| line.split_once(" connections in ")?.0.parse::<f64>().ok());
        count += number.with_context(|| format!("openssl has printed: {output}"))?;
    }
    Ok(Measurement { count, seconds: start.elapsed().as_secs_f64(), p99: None })
}

/// Returns the MiB of a proxy (PSS) while it has 3,000 connections that have each made one request.
pub fn measure_memory(cluster: &Cluster, candidate: &Candidate, is_tls: bool) -> anyhow::Result<f64> {
    let mut client = cluster.python_command("bench/src/proxy/idle.py");
    client.args([format_address(cluster, candidate, is_tls).as_str(), if is_tls { "tls" } else { "plain" }]);
    let mut client = client.envs(OPENSSL_DEFAULTS).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let opened = client.stdout.as_mut().and_then(|output| BufReader::new(output).lines().next());
    ensure!(
        opened.transpose()?.as_deref() == Some("open"),
        "{} has not taken all connections",
        candidate.name
    );
    std::thread::sleep(SETTLE_TIME);
    let kibibytes: u64 = candidate.pids.iter().map(|pid| read_pss_kib(*pid)).sum::<anyhow::Result<_>>()?;
    ensure!(client.wait()?.success(), "{} has closed idle connections", candidate.name);
    Ok(mib(kibibytes))
}
