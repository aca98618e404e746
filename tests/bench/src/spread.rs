//! Downloads from the registry when many nodes start a new image together.

use crate::{report::Report, usage::raise_priority};
use anyhow::Context;
use clap::Args;
use std::{fs, time::Instant};
use wharf_tests::{Cluster, Options, busybox_rootfs};

/// Arguments of `spread`.
#[derive(Args, Debug)]
pub struct SpreadArgs {
    /// Number of agents
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(1..=200))]
    nodes: u8,

    /// Size of the image's layer in MB. Each node stores it twice
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=2000))]
    megabytes: u16,

    /// Close the nodes' port for images, so that each node pulls from the registry
    #[arg(long)]
    without_neighbours: bool,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &SpreadArgs, report: &mut Report) -> anyhow::Result<()> {
    let agent_args = if args.without_neighbours { vec!["--image-port=0".to_owned()] } else { Vec::new() };
    // All agents unpack at once on this machine's processors, and must not count as lost meanwhile.
    let controller_args = vec!["--missed-heartbeats=60".to_owned()];
    let options =
        Options { controllers: 1, agents: args.nodes, agent_args, controller_args, ..Options::realistic() };
    let cluster = Cluster::start_with(options);
    // Nodes that get no answer from the leader ask the registry.
    raise_priority(cluster.controller(0).context("the controller does not run")?.pid())?;
    raise_priority(std::process::id())?;
    let root = tempfile::tempdir()?;
    busybox_rootfs(root.path());
    let mut data = vec![0; usize::from(args.megabytes) * 1_000_000];
    fastrand::fill(&mut data);
    fs::write(root.path().join("data/random"), data)?;
    let image = format!("{}/spread:1", cluster.registry_address());
    cluster.run_ok(&["image", "import", &root.path().to_string_lossy(), &image]);
    let details: serde_json::Value =
        serde_json::from_str(&cluster.run_ok(&["image", "inspect", &image, "-o", "json"]))?;
    let layer = &details["layers"][0];

    let service = format!(
        "{{image: {image}, command: [sleep, 1h], stop_signal: SIGKILL, network_mode: none, deploy: {{mode: global}}}}"
    );
    let file = cluster.write_file("stack.yaml", &format!("name: spread\nservices:\n  main: {service}\n"));
    let start = Instant::now();
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    cluster.wait_for_running("spread/main", args.nodes.into(), 600);
    let seconds = start.elapsed().as_secs_f64();

    let downloads = cluster.count_blob_downloads(layer["digest"].as_str().unwrap_or_default());
    let megabytes = layer["size"].as_f64().unwrap_or_default() * downloads as f64 / 1e6;
    println!(
        "{} nodes run the image after {seconds:.1} s; downloads of its layer from the registry: {downloads} ({megabytes:.0} MB)",
        args.nodes
    );
    report.add("seconds until all tasks run", &seconds);
    report.add("downloads of the layer from the registry", &downloads);
    Ok(())
}
