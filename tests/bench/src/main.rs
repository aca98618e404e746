//! Benchmarks of the figures in the documentation, with real processes on this machine. Each subcommand
//! measures one figure. `docs/figures.md` says how to build and run them.

mod adopt;
mod agents;
mod cluster;
mod clusters;
mod connection;
mod console;
mod controllers;
mod deploy;
mod disk;
mod docker;
mod docker_socket;
mod etcd;
mod failover;
mod features;
mod fsync;
mod history;
mod idle;
mod leader_kill;
mod load;
mod network;
mod node;
mod node_lost;
mod nomad;
mod plan;
mod protect;
mod proxy;
mod pull;
mod rates;
mod registry;
mod registry_client;
mod report;
mod scrape;
mod sites;
mod spread;
mod task_move;
mod tools;
mod usage;
mod volume_move;
mod watch;

use anyhow::Context;
use clap::{Parser, Subcommand};
use report::Report;
use std::path::PathBuf;

/// Measure Wharf on this machine with real processes, real TLS and real fsync
#[derive(Parser, Debug)]
#[command(name = "wharf-bench", max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    benchmark: Benchmark,

    /// Also write the results to this file as JSON
    #[arg(long, global = true, value_name = "FILE")]
    json: Option<PathBuf>,

    /// Directory for the data of the measured programs. Its disk affects the results [default: the system's
    /// directory for temporary files]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
enum Benchmark {
    /// Each feature through `wharf`, Docker's API, the console and gRPC, on a small and a large input, near
    /// and far, beside its peer or floor. The table is sorted by the gap
    Features(features::FeaturesArgs),
    /// Start and remove 50 replicas on one node, with the memory usage of controllers, agent and shims, then
    /// start 500 replicas and measure 100 idle ones
    Node,
    /// Time until a global service with a published port runs on many real agents, and the CPU time and
    /// processes that the restart of one task costs the other nodes
    Agents(agents::AgentsArgs),
    /// CPU time, memory and disk writes of three idle machines with 30 services, health checks, routes and a
    /// standby, compared with three separate dockerds
    Idle(idle::IdleArgs),
    /// CPU time that a scrape of the metrics costs an agent with 100 containers, and its controller
    Scrape,
    /// CPU time and disk space that the history of measurements costs an agent with 100 containers
    History,
    /// Time until Chromium shows the console's start page with 500 services, and the size of its first load
    Console,
    /// Time of the plan for 100 and for 1,000 new or updated services: with volumes, host paths, a chain of
    /// depends_on, local ports, and a bridge network. Fails if the larger one takes over 15 times as long
    Plan,
    /// Committed writes per second, compared with etcd 3.5. Wharf sets a node label of 100 bytes
    /// (SetNodeLabels), etcd puts a value of 100 bytes (Put); each client has its own node or key. Both run
    /// three members on the loopback interface with TLS, the same client and the same number of connections
    Writes(rates::RateArgs),
    /// Linearizable reads per second, compared with etcd 3.5. Wharf reads one node by name (Get), etcd one
    /// key (Range); otherwise like `writes`
    Reads(rates::RateArgs),
    /// Three controllers with 5,000 nodes and a million tasks: the start, the idle leader, reads, a killed
    /// leader, lost nodes, and a service with a network. The nodes have the agent's session, but start no
    /// containers
    Cluster(cluster::ClusterArgs),
    /// Time until a change reaches each of 1,000 watchers on three controllers
    Watch(watch::WatchArgs),
    /// Longest time without acknowledged writes when the leader is killed with SIGKILL
    LeaderKill(leader_kill::LeaderKillArgs),
    /// Time until the tasks of a lost node run elsewhere. The node is disconnected or killed with its
    /// containers
    NodeLost(node_lost::NodeLostArgs),
    /// Starts, scaling, an update, a drain, and the loss of a node and of the leader, compared with Nomad. An
    /// observer counts the containers that run
    Nomad(nomad::NomadArgs),
    /// Rate of PostgreSQL and SQLite on a volume with a standby, compared with a plain volume. Then the
    /// outage and the lost writes when their node loses its power
    Failover(failover::FailoverArgs),
    /// Pause of a program that writes 10 MB per second to random places of its volume, while the volume is
    /// moved to another node, and while a snapshot is made. Then the pause of Redis while it is moved with
    /// its memory
    Move(volume_move::MoveArgs),
    /// Disk space, time and pause of a nightly backup, compared with plain restic, and the space and outage
    /// of a restore point. A database of 300 MB changes on ext4, beside uploads that do not
    Protect(protect::ProtectArgs),
    /// Outage of a program with a small and with a large volume, while `wharf adopt` takes it over from
    /// Docker, and gives it back
    Adopt(adopt::AdoptArgs),
    /// Time from one changed line of a Python application of 200 MB until its new page is served, with its
    /// phases and failed requests: `wharf apply --build` compared with `docker compose up -d --build`, and
    /// `git push`
    Deploy(deploy::DeployArgs),
    /// Time to pull and unpack an image of 300 MB in 8 layers, compared with a separate dockerd and the same
    /// local registry. With --nodes, the time until a new image serves on all nodes
    Pull(pull::PullArgs),
    /// Downloads from the registry, and time until all tasks run, when 50 real agents start a new image
    /// together
    Spread(spread::SpreadArgs),
    /// Speed of `docker run`, `docker ps`, docker-py, and the output of containers at a node's Docker socket,
    /// compared with a separate dockerd, and the memory that the socket needs
    Docker(docker_socket::DockerArgs),
    /// Bits, requests and new connections per second between containers on one node and on two nodes, by a
    /// task's address and by a service's address, compared with Docker's bridge and overlay networks and
    /// direct links
    Network(network::NetworkArgs),
    /// Time of a request to a virtual IP, a name and a route in two sites that are 30 ms apart, with and
    /// without `x-wharf-traffic: near`
    Sites,
    /// Requests and new TLS connections per second of the proxy for routes, and its memory, compared with
    /// nginx, HAProxy and Caddy
    Proxy(proxy::ProxyArgs),
    /// Time of pushes to the registry and of lists of its tags, compared with Docker's registry
    Registry(registry::RegistryArgs),
}

impl Benchmark {
    /// Returns the paths below `target` that must exist before it starts. Those of dockerd and etcd are
    /// checked when these start, because options can leave them out.
    fn list_needs(&self) -> &'static [&'static str] {
        match self {
            Benchmark::Adopt(_) => &["dockerd/complete", tools::NEWEST_CLIENTS],
            Benchmark::Console => &["python-tools/bin/playwright"],
            Benchmark::Docker(_) => &["docker-clients/complete"],
            Benchmark::Failover(_) => &["servers/orders"],
            Benchmark::Features(_) => {
                &[tools::CURRENT_DOCKERD, tools::NEWEST_CLIENTS, "api-clients/complete"]
            }
            Benchmark::Move(_) => &["servers/cache", "criu/complete"],
            Benchmark::Nomad(args) if args.needs_nomad() => &[tools::NOMAD],
            Benchmark::Proxy(_) => &["peers/complete", "servers/web", "python-tools/complete"],
            Benchmark::Registry(_) => &[tools::DOCKER_REGISTRY],
            _ => &[],
        }
    }
}

/// With the allocator of the C library, clients and nodes would take more time from the measured programs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let Cli { benchmark, json, dir } = Cli::parse();
    for name in benchmark.list_needs() {
        tools::find(name)?;
    }
    let dir = dir.unwrap_or_else(std::env::temp_dir);
    let mut report = Report::start();
    match benchmark {
        Benchmark::Features(args) => features::measure(&args, &mut report)?,
        Benchmark::Node => node::measure(&mut report),
        Benchmark::Agents(args) => agents::measure(&args, &mut report)?,
        Benchmark::Idle(args) => idle::measure(&args, &dir, &mut report)?,
        Benchmark::Scrape => scrape::measure(&mut report),
        Benchmark::History => history::measure(&mut report),
        Benchmark::Console => console::measure(&mut report),
        Benchmark::Plan => runtime()?.block_on(plan::measure(&mut report))?,
        Benchmark::Writes(args) => runtime()?.block_on(rates::writes(&args, &dir, &mut report))?,
        Benchmark::Reads(args) => runtime()?.block_on(rates::reads(&args, &dir, &mut report))?,
        Benchmark::Cluster(args) => runtime()?.block_on(cluster::measure(&args, &dir, &mut report))?,
        Benchmark::Watch(args) => runtime()?.block_on(watch::measure(&args, &dir, &mut report))?,
        Benchmark::LeaderKill(args) => runtime()?.block_on(leader_kill::measure(&args, &dir, &mut report))?,
        Benchmark::NodeLost(args) => node_lost::measure(&args, &mut report),
        Benchmark::Nomad(args) => nomad::measure(&args, &mut report)?,
        Benchmark::Failover(args) => failover::measure(&args, &mut report)?,
        Benchmark::Move(args) => volume_move::measure(&args, &mut report),
        Benchmark::Protect(args) => protect::measure(&args, &mut report)?,
        Benchmark::Adopt(args) => adopt::measure(&args, &mut report)?,
        Benchmark::Deploy(args) => deploy::measure(&args, &dir, &mut report)?,
        Benchmark::Pull(args) if !args.nodes.is_empty() => pull::measure_serving(&args, &dir, &mut report)?,
        Benchmark::Pull(args) => runtime()?.block_on(pull::measure(&args, &dir, &mut report))?,
        Benchmark::Spread(args) => spread::measure(&args, &mut report)?,
        Benchmark::Docker(args) => docker_socket::measure(&args, &dir, &mut report)?,
        Benchmark::Network(args) => network::measure(&args, &dir, &mut report)?,
        Benchmark::Sites => sites::measure(&mut report)?,
        Benchmark::Proxy(args) => proxy::measure(&args, &mut report)?,
        Benchmark::Registry(args) => registry::measure(&args, &dir, &mut report)?,
    }
    report.finish(json.as_deref())
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")
}
