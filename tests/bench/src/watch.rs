//! Time until a change reaches every watcher.

use crate::{
    connection::{label_request, node_name},
    controllers::{Client, Controllers},
    load::{histogram, micros},
    report::Report,
};
use anyhow::{Context, bail};
use clap::Args;
use hdrhistogram::Histogram;
use serde_json::json;
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinSet};
use tonic::Streaming;
use wharf_proto::v1::{GetRequest, Kind, WatchResponse, object::Object, watch_response::Change};

/// Arguments of `watch`.
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Number of watchers, all of the same node
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    watchers: u32,

    /// Number of connections that they share, spread over the three controllers
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(3..=1000))]
    connections: u16,

    /// Number of changes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    events: u32,

    /// Time between two changes in milliseconds
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    interval: u64,
}

/// Longest time until the last change reaches all watchers.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Changes that one watcher received: number and time.
type ReceivedChanges = Vec<(usize, Instant)>;

/// Runs the benchmark and prints the results.
pub async fn measure(args: &WatchArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let cluster = Controllers::start(dir).await?;
    cluster.add_nodes(1).await?;
    let mut clients: Vec<Client> = Vec::new();
    for connection in 0..usize::from(args.connections) {
        clients.push(cluster.client(connection % 3).await?);
    }
    let (ready, mut ready_signals) = mpsc::channel(args.watchers as usize);
    let last = args.events as usize - 1;
    let mut watchers = JoinSet::new();
    for number in 0..args.watchers as usize {
        let mut client = clients[number % clients.len()].clone();
        let ready = ready.clone();
        watchers.spawn(async move {
            let names = vec![node_name(0)];
            let request = GetRequest {
                kind: Kind::Node.into(),
                names,
                level: wharf_model::level::Level::NEWEST.0.into(),
                ..GetRequest::default()
            };
            let stream = client.watch(request).await?.into_inner();
            receive_changes(stream, last, ready).await
        });
    }
    // Now only watchers that are not ready hold senders. If one of them fails, `recv` returns `None` after
    // the others are ready.
    drop(ready);
    for _ in 0..args.watchers {
        ready_signals.recv().await.context("a watcher cannot start")?;
    }
    // Times at which each change was sent and acknowledged.
    let mut sent: Vec<(Instant, Instant)> = Vec::new();
    let mut writer = cluster.client(cluster.leader().await?).await?;
    for number in 0..args.events {
        tokio::time::sleep(Duration::from_millis(args.interval)).await;
        let sent_at = Instant::now();
        writer.set_node_labels(label_request(&node_name(0), number.to_string())).await?;
        sent.push((sent_at, Instant::now()));
    }
    let all = tokio::time::timeout(DELIVERY_TIMEOUT, async {
        let mut all: Vec<ReceivedChanges> = Vec::new();
        while let Some(ended) = watchers.join_next().await {
            all.push(ended??);
        }
        anyhow::Ok(all)
    });
    let all = all.await.context("the last change did not reach every watcher")??;
    print_results(args, &all, &sent, report)
}

/// Receives the changes of one watcher until the last one.
async fn receive_changes(
    mut stream: Streaming<WatchResponse>,
    last: usize,
    ready: mpsc::Sender<()>,
) -> anyhow::Result<ReceivedChanges> {
    let mut received = ReceivedChanges::new();
    let mut ready = Some(ready);
    while let Some(response) = stream.message().await? {
        let now = Instant::now();
        match response.change() {
            // A bookmark follows the existing objects. From then on, the stream contains changes.
            Change::Bookmark => {
                if let Some(ready) = ready.take() {
                    ready.send(()).await.context("the benchmark has ended")?;
                }
            }
            Change::Modified => {
                let Some(Object::Node(node)) = response.object.and_then(|object| object.object) else {
                    continue;
                };
                let Some(number) = node.labels.get("bench") else { continue };
                let number = number.parse().context("the label is not a number")?;
                // The node can also change for other reasons.
                if received.last().is_none_or(|(before, _)| *before < number) {
                    received.push((number, now));
                }
                if number == last {
                    return Ok(received);
                }
            }
            _ => {}
        }
    }
    bail!("a watcher's stream ended")
}

fn print_results(
    args: &WatchArgs,
    all: &[ReceivedChanges],
    sent: &[(Instant, Instant)],
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut from_send = histogram()?;
    let mut from_ack = histogram()?;
    for (number, at) in all.iter().flatten() {
        let (sent_at, acknowledged) = sent[*number];
        from_send.record(micros(*at - sent_at)).context("a time is out of bounds")?;
        from_ack
            .record(micros(at.saturating_duration_since(acknowledged)))
            .context("a time is out of bounds")?;
    }
    let arrived = all.iter().map(Vec::len).sum::<usize>();
    // A controller can merge several changes of a node into one message.
    let merged_count = all.len() * args.events as usize - arrived;
    println!(
        "{} watchers on {} connections to three controllers, {} changes, one every {} ms: {arrived} received, {merged_count} \
         merged into a later one",
        args.watchers, args.connections, args.events, args.interval
    );
    for (what, times) in [("the write's sending", &from_send), ("its acknowledgement", &from_ack)] {
        let [p50, p99, max] = quantiles_in_ms(times);
        println!("from {what} to a watcher: p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms");
        report.add(&format!("watch, from {what}"), &json!({ "p50_ms": p50, "p99_ms": p99, "max_ms": max }));
    }
    Ok(())
}

/// Returns the median, the 99th percentile and the maximum of times in microseconds, each in milliseconds.
#[expect(clippy::cast_precision_loss, reason = "the times are only printed")]
fn quantiles_in_ms(times: &Histogram<u64>) -> [f64; 3] {
    [times.value_at_quantile(0.5), times.value_at_quantile(0.99), times.max()]
        .map(|micros| micros as f64 / 1000.0)
}
