//! Clients that send the next request as soon as they receive a response.

use crate::{
    connection::{Connection, Operation},
    usage::{cpu_time, own_cpu_time},
};
use anyhow::{Context, bail};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Longest time in the histogram, in microseconds.
const MAX_MICROS: u64 = 60_000_000;

/// Settings of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Type of operation.
    pub operation: Operation,
    /// Number of clients. Each has one operation in progress.
    pub clients: usize,
    /// Time before the measurement starts.
    pub warm_up: Duration,
    /// Duration of the measurement.
    pub time: Duration,
}

/// Results of a measurement.
#[derive(Debug, Serialize)]
pub struct LoadResult {
    /// Operations per second.
    pub rate: f64,
    /// Median response time in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the response times in microseconds.
    pub p99_us: u64,
    /// Longest response time in microseconds.
    pub max_us: u64,
    /// CPU time of all servers per operation, in microseconds.
    pub server_cpu_us: f64,
    /// CPU time of the clients per operation, in microseconds.
    pub client_cpu_us: f64,
    /// Average number of CPUs that servers and clients kept busy.
    pub busy_cpus: f64,
}

/// Creates an empty histogram of microseconds with three significant digits.
pub fn histogram() -> anyhow::Result<Histogram<u64>> {
    Histogram::new_with_bounds(1, MAX_MICROS, 3).context("the histogram's bounds are wrong")
}

/// Converts a time to microseconds within the histogram's range.
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(MAX_MICROS).clamp(1, MAX_MICROS)
}

/// Sends requests to the servers with the process ids `pids`. The clients share `connections` evenly.
pub async fn run(connections: &[Connection], load: Load, pids: &[u32]) -> anyhow::Result<LoadResult> {
    let from = Instant::now() + load.warm_up;
    let until = from + load.time;
    let mut clients = JoinSet::new();
    for client in 0..load.clients {
        let connection = connections[client % connections.len()].clone();
        clients.spawn(run_client(connection, load.operation, client, from, until));
    }
    tokio::time::sleep_until(from.into()).await;
    let before = (cpu_time(pids), own_cpu_time());
    tokio::time::sleep_until(until.into()).await;
    let after = (cpu_time(pids), own_cpu_time());
    let mut all = histogram()?;
    while let Some(ended) = clients.join_next().await {
        all.add(ended??).context("histograms of one kind can be added")?;
    }
    if all.is_empty() {
        bail!("no operation succeeded within {} s", load.time.as_secs());
    }
    let servers = after.0.saturating_sub(before.0);
    let own = after.1.saturating_sub(before.1);
    let operations = float(all.len());
    Ok(LoadResult {
        rate: operations / load.time.as_secs_f64(),
        p50_us: all.value_at_quantile(0.5),
        p99_us: all.value_at_quantile(0.99),
        max_us: all.max(),
        server_cpu_us: servers.as_secs_f64() * 1e6 / operations,
        client_cpu_us: own.as_secs_f64() * 1e6 / operations,
        busy_cpus: (servers + own).as_secs_f64() / load.time.as_secs_f64(),
    })
}

async fn run_client(
    mut connection: Connection,
    operation: Operation,
    client: usize,
    from: Instant,
    until: Instant,
) -> anyhow::Result<Histogram<u64>> {
    let mut times = histogram()?;
    // A write without a change is cheaper. So each run starts at a random multiple of 2^20, and writes other
    // values than earlier runs.
    let first = fastrand::u64(0..u64::from(u32::MAX)) << 20;
    for count in first.. {
        let start = Instant::now();
        if start >= until {
            break;
        }
        connection.call(operation, client, count).await.context("an operation failed")?;
        let ended = Instant::now();
        if ended >= from && ended < until {
            times.record(micros(ended - start)).context("a time is out of bounds")?;
        }
    }
    Ok(times)
}

#[expect(clippy::cast_precision_loss, reason = "the figure is only printed")]
fn float(number: u64) -> f64 {
    number as f64
}
