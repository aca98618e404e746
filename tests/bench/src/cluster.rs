//! The whole way in a large cluster: three real controllers, the real `wharf`, and nodes that start no
//! containers.
//!
//! * `rows`: what happens in each measurement; `client`: runs `wharf`
//! * `node`: the session and the tasks of one node; `nodes`: joins them; `counters`: what they receive

mod client;
mod counters;
mod node;
mod nodes;
mod rows;

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum, value_parser};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{
    controllers::Controllers,
    node::kib,
    report::Report,
    usage::{cpu_time, own_cpu_time},
};
use client::Wharf;
use counters::Counters;
use nodes::RunningNode;

/// Interval at which the counters of the nodes are read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `cluster`.
#[derive(Args, Debug)]
pub struct ClusterArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(4..=7500))]
    nodes: u32,

    /// Number of tasks without a network [default: 200 for each node]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    tasks: Option<u32>,

    /// Number of tasks in each of their services
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
    service_size: u32,

    /// Number of services in each stack
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    stack_size: u32,

    /// Number of nodes that are lost at once, at most a quarter [default: a tenth]
    #[arg(long)]
    lost_nodes: Option<u32>,

    /// Number of tasks of the service with a network [default: 2 for each node]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    network_tasks: Option<u32>,

    /// Number of services that start and are removed in each round of `memory` [default: no such row]
    #[arg(long, value_parser = value_parser!(u32).range(1..=1000))]
    short_services: Option<u32>,

    /// Number of these rounds
    #[arg(long, default_value_t = 40, value_parser = value_parser!(u32).range(4..))]
    rounds: u32,

    /// Seconds for which the idle cluster is measured
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=3600))]
    idle_seconds: u64,

    /// Seconds after which a row is given up, and the benchmark ends
    #[arg(long, default_value_t = 600)]
    limit: u64,

    /// Rows to leave out, separated by commas
    #[arg(long, value_delimiter = ',')]
    skip: Vec<Row>,
}

/// Measurement. They are made in this order, in one cluster.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Row {
    /// The nodes join and become ready
    Join,
    /// `wharf apply` of all stacks, until all tasks are reported running
    Start,
    /// Nothing changes
    Idle,
    /// `wharf get services`, and the console's first page
    Reads,
    /// One task fails, and is replaced
    Restart,
    /// The leader is killed, until the next one has the reports of all nodes
    LeaderKill,
    /// Nodes end with their tasks, until these run elsewhere
    NodesLost,
    /// A service with a network starts
    NetworkStart,
    /// One of its tasks fails, and is replaced
    NetworkRestart,
    /// One of its nodes gets another address
    NetworkAddress,
    /// The service is updated, a tenth of its tasks at a time
    NetworkUpdate,
    /// Short services come and go, with a request for each. The leader's memory should level off
    Memory,
}

/// Cluster under measurement.
struct Bench<'a> {
    args: &'a ClusterArgs,
    nodes: Vec<RunningNode>,
    counters: Arc<Counters>,
    wharf: Wharf,
    controllers: Controllers,
    /// Number of tasks that should run.
    wanted_tasks: u64,
    /// Beginning of the current row.
    started: Instant,
    /// Results that only the current row has.
    figures: Vec<(&'static str, f64)>,
}

/// Runs the benchmark, and prints each row as soon as it is known.
pub async fn measure(args: &ClusterArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    // Each node needs a connection. The controllers inherit this limit.
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
    println!(
        "Three real controllers with their disks. The {} nodes run in this process: they have the agent's session over gRPC \
         and TLS, but START NO CONTAINERS and configure no networks.",
        args.nodes
    );
    let controllers = Controllers::start(dir).await?;
    let mut bench = Bench {
        args,
        nodes: Vec::new(),
        counters: Arc::default(),
        wharf: Wharf::configure(&controllers).await?,
        controllers,
        wanted_tasks: 0,
        started: Instant::now(),
        figures: Vec::new(),
    };
    let is_wanted =
        |row: &&Row| !args.skip.contains(row) && (**row != Row::Memory || args.short_services.is_some());
    for row in Row::value_variants().iter().filter(is_wanted) {
        let name = row.to_possible_value().context("a row has no name")?.get_name().to_owned();
        let result = timeout(Duration::from_secs(args.limit), bench.measure_row(*row, &name, report)).await;
        if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("not finished within {} s", args.limit))) {
            eprintln!("{}", bench.controllers.read_log_ends());
            return Err(error.context(format!("{name} ({})", bench.describe_progress())));
        }
    }
    Ok(())
}

impl Bench<'_> {
    async fn measure_row(&mut self, row: Row, name: &str, report: &mut Report) -> anyhow::Result<()> {
        if row == Row::Idle {
            // The controllers may still be writing snapshots.
            sleep(Duration::from_secs(self.args.idle_seconds) / 2).await;
        }
        let traffic = self.counters.read_traffic();
        let term = self.counters.term.load(Relaxed);
        let pids = self.controllers.pids();
        let own_time = own_cpu_time();
        let times: Vec<Duration> = pids.iter().map(|pid| cpu_time(&[*pid])).collect();
        self.started = Instant::now();
        self.run_row(row).await?;
        let seconds = self.wait_until_quiet().await.duration_since(self.started).as_secs_f64();
        let traffic = self.counters.read_traffic().since(traffic);
        let spent = pids.iter().zip(times).map(|(pid, before)| cpu_time(&[*pid]).saturating_sub(before));
        let spent: Vec<f64> = spent.map(|time| time.as_secs_f64()).collect();
        let own_time = (own_cpu_time() - own_time).as_secs_f64();
        let memory: Vec<u64> = pids.iter().map(|pid| kib(*pid, "VmRSS").unwrap_or(0) / 1024).collect();
        let elections = if term == 0 { 0 } else { self.counters.term.load(Relaxed) - term };
        let figures = std::mem::take(&mut self.figures);
        let described: String = figures.iter().map(|(what, value)| format!("; {what}: {value:.2}")).collect();
        println!("{name}: {seconds:.2} s{described}");
        println!(
            "    to nodes: {} changes with {} bytes, {} full messages with {} bytes; from nodes: {} reports; elections: {elections}",
            traffic.changes, traffic.change_bytes, traffic.full_messages, traffic.full_bytes, traffic.reports
        );
        println!("    controllers: {spent:.1?} s of CPU, {memory:?} MiB; nodes: {own_time:.1} s of CPU");
        let figures: serde_json::Map<_, _> =
            figures.into_iter().map(|(what, value)| (what.to_owned(), json!(value))).collect();
        let result = json!({
            "seconds": seconds, "figures": figures, "traffic": traffic, "elections": elections,
            "controller_cpu_seconds": spent, "controller_mib": memory, "node_cpu_seconds": own_time,
        });
        report.add(name, &result);
        if row == Row::LeaderKill {
            self.controllers.restart_killed();
            self.controllers.wait_until_healthy().await?;
        }
        Ok(())
    }

    /// Waits until the nodes have had two heartbeats each without another message. Returns when the last one
    /// was seen.
    async fn wait_until_quiet(&self) -> Instant {
        let read = || (self.counters.read_traffic(), self.counters.heartbeats.load(Relaxed), Instant::now());
        let mut last = read();
        loop {
            sleep(POLL_INTERVAL).await;
            let now = read();
            if now.0 != last.0 {
                last = now;
            } else if now.1 >= last.1 + 2 * self.nodes.len() as u64 {
                return last.2;
            }
        }
    }

    fn describe_progress(&self) -> String {
        let Counters { running, started, term, .. } = &*self.counters;
        let sessions = self.counters.count_sessions_after(0);
        format!(
            "{running:?} of {} tasks run, {started:?} have started, {sessions} nodes have a session, term {term:?}, {:?}",
            self.wanted_tasks,
            self.counters.read_traffic()
        )
    }
}
