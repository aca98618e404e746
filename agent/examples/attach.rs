//! Measures how long it takes to connect containers to a network and to disconnect them, one by one and in
//! parallel. Run it as root: `cargo run --release -p wharf-agent --example attach -- [CONTAINERS]`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use tokio::task::JoinSet;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Network, NetworkError};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{NetworkNews, NodeNetwork};

/// Name of the network that the containers join.
const NETWORK: &str = "shop_default";

fn main() -> Result<()> {
    let count: u64 = std::env::args().nth(1).map_or(Ok(200), |text| text.parse())?;
    // The machine's own network is not changed. Threads that start from here on are in the new namespace.
    unshare(CloneFlags::CLONE_NEWNET).context("this needs root")?;
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?
        .block_on(measure(count))
}

async fn measure(count: u64) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let options =
        RouterOptions { name: "wharf0".into(), run_dir: directory.path().into(), ..RouterOptions::default() };
    let router = Arc::new(Router::open(options).await?);
    let network = NodeNetwork {
        vni: 4096,
        name: NETWORK.to_owned(),
        subnet: "10.64.0.0/14".to_owned(),
        // Part of the subnet from which this node's containers get their addresses.
        own: "10.64.64.0/18".to_owned(),
        ..NodeNetwork::default()
    };
    router
        .apply_update(NetworkNews { full: true, networks: vec![network], ..NetworkNews::default() })
        .await?;

    let mut times = Vec::new();
    for task in 1..=count {
        let start = Instant::now();
        attach(&router, task).await?;
        times.push(start.elapsed());
    }
    print_times("connected one by one", &mut times);
    let start = Instant::now();
    run_in_parallel(count, |task| detach(router.clone(), task)).await?;
    println!("disconnected in parallel: {:.2?} each", start.elapsed() / u32::try_from(count)?);
    let start = Instant::now();
    let router_of = router.clone();
    run_in_parallel(count, move |task| {
        let router = router_of.clone();
        async move { attach(&router, task).await }
    })
    .await?;
    println!("connected in parallel: {:.2?} each", start.elapsed() / u32::try_from(count)?);
    run_in_parallel(count, |task| detach(router.clone(), task)).await?;
    router.remove().await?;
    Ok(())
}

async fn attach(router: &Router, task: u64) -> Result<(), NetworkError> {
    router
        .attach(TaskId(task), AttachOptions { networks: &[(NETWORK, None)], ..AttachOptions::default() })
        .await
        .map(drop)
}

async fn detach(router: Arc<Router>, task: u64) -> Result<(), NetworkError> {
    router.detach(TaskId(task)).await
}

async fn run_in_parallel<F>(count: u64, work: impl Fn(u64) -> F) -> Result<()>
where
    F: Future<Output = Result<(), NetworkError>> + Send + 'static,
{
    let mut tasks: JoinSet<_> = (1..=count).map(work).collect();
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

fn print_times(what: &str, times: &mut [Duration]) {
    times.sort_unstable();
    let at = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or_default();
    println!("{what}: median {:.2?}, 99th percentile {:.2?}", at(50), at(99));
}
