//! Time without acknowledged writes after the leader is killed.

use crate::{
    connection::{label_request, node_name},
    controllers::{Client, Controllers},
    report::{Report, report_times},
};
use anyhow::Context;
use clap::Args;
use serde_json::json;
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Arguments of `leader-kill`.
#[derive(Args, Debug)]
pub struct LeaderKillArgs {
    /// Number of times that the leader is killed
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,

    /// Number of clients that write continuously, spread over the three controllers
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=256))]
    writers: u32,
}

/// Pause of a writer after an acknowledged write.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);
/// Pause after a failed write, before the next controller is tried.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Time after which a writer tries another controller.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without faults before a kill and after writes have resumed.
const STEADY_TIME: Duration = Duration::from_secs(1);
/// Longest time until writes resume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Times at which writes were acknowledged.
type Acknowledged = Arc<Mutex<Vec<Instant>>>;

/// Runs the benchmark and prints the results.
pub async fn measure(args: &LeaderKillArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let mut cluster = Controllers::start(dir).await?;
    cluster.add_nodes(args.writers as usize).await?;
    let acknowledged = Acknowledged::default();
    let mut writers = JoinSet::new();
    for writer in 0..args.writers as usize {
        let clients = (0..3).map(|index| cluster.lazy_client(index)).collect::<anyhow::Result<Vec<_>>>()?;
        writers.spawn(write(writer, clients, acknowledged.clone()));
    }
    let mut gaps = Vec::new();
    for round in 1..=args.rounds {
        tokio::time::sleep(STEADY_TIME).await;
        let leader = cluster.leader().await?;
        acknowledged.lock().expect("no thread panics while it holds the lock").clear();
        tokio::time::sleep(STEADY_TIME).await;
        let killed = Instant::now();
        cluster.kill(leader);
        wait_for_new_leader(&acknowledged, killed).await?;
        tokio::time::sleep(STEADY_TIME).await;
        let gap = longest_gap(&acknowledged.lock().expect("no thread panics while it holds the lock"));
        println!("round {round}: no write was acknowledged for {:.3} s", gap.as_secs_f64());
        gaps.push(gap);
        cluster.restart_killed();
        cluster.wait_until_healthy().await?;
    }
    writers.abort_all();
    report_times(report, "leader killed, longest gap in acknowledged writes", &gaps);
    report.add("gaps in seconds", &json!(gaps.iter().map(Duration::as_secs_f64).collect::<Vec<_>>()));
    Ok(())
}

/// Writes until it is cancelled, and tries the next controller after a failure.
async fn write(writer: usize, mut clients: Vec<Client>, acknowledged: Acknowledged) {
    let mut target = writer % clients.len();
    for count in 0u64.. {
        let request = label_request(&node_name(writer), count.to_string());
        // The request id stays the same, so that the write happens only once.
        loop {
            let response =
                tokio::time::timeout(RESPONSE_TIMEOUT, clients[target].set_node_labels(request.clone()))
                    .await;
            if matches!(response, Ok(Ok(_))) {
                acknowledged.lock().expect("no thread panics while it holds the lock").push(Instant::now());
                break;
            }
            target = (target + 1) % clients.len();
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Waits until a write is acknowledged more than 100 ms after the kill. Only a new leader can have committed
/// such a write.
async fn wait_for_new_leader(acknowledged: &Acknowledged, killed: Instant) -> anyhow::Result<()> {
    let new_write = async {
        loop {
            let last = acknowledged.lock().expect("no thread panics while it holds the lock").last().copied();
            if last.is_some_and(|last| last > killed + Duration::from_millis(100)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(RECOVERY_TIMEOUT, new_write)
        .await
        .context("no write was acknowledged after the leader was killed")
}

fn longest_gap(acknowledged: &[Instant]) -> Duration {
    let mut times = acknowledged.to_vec();
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}
