//! Time to run a single task from the start of the command to its end, compared with Docker.

use crate::{
    docker::Docker,
    report::{Millis, Report},
    usage::tree_cpu_time,
};
use anyhow::{Context, ensure};
use clap::Args;
use std::{
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, Process, Switch, busybox_rootfs, import_busybox};

/// Arguments of `run`.
#[derive(Args, Debug)]
pub struct RunArgs {
    /// Number of rounds. Each runs every case once
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,

    /// Pause between two runs in milliseconds, so that cleaning up after one run does not slow down the next
    #[arg(long, default_value_t = 200, value_name = "MS")]
    pause: u64,

    /// Do not measure Docker
    #[arg(long)]
    without_docker: bool,
}

/// Name of the image in Docker.
const IMAGE: &str = "bench:1";

/// Measured command with its times.
struct Case<'a> {
    name: &'static str,
    command: Box<dyn Fn() -> Command + 'a>,
    times: Vec<Duration>,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &RunArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for Docker")?;
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    // Docker runs on a simulated host of its own, so that its bridge and firewall rules do not affect the
    // cluster. The host's address ends with 2.
    let switch = Switch::new();
    let host = switch.add_host("docker", 2);
    let docker = if args.without_docker { None } else { Some(Docker::start_on(&host, directory.path())?) };
    if let Some(docker) = &docker {
        let root = directory.path().join("root");
        busybox_rootfs(&root);
        docker.import(&root, IMAGE)?;
    }
    let wharf =
        |more: &[&str]| cluster.client_command(&[&["run", "--rm"], more, &[&*image, "true"]].concat());
    let case = |name, command| Case { name, command, times: Vec::new() };
    let mut cases = vec![
        case("wharf run", Box::new(|| wharf(&[]))),
        case("wharf run --network none", Box::new(|| wharf(&["--network", "none"]))),
    ];
    if let Some(docker) = &docker {
        let run = |network| move || docker.command(&["run", "--rm", "--network", network, IMAGE, "true"]);
        cases.push(case("docker run", Box::new(run("bridge"))));
        cases.push(case("docker run --network none", Box::new(run("none"))));
    }
    // Warm up: the first runs pull the image, compile the seccomp filters and find the leader.
    for case in &cases {
        for _ in 0..3 {
            run_once(case)?;
        }
    }
    let programs = |name: &'static str, processes: Vec<Option<&Process>>| {
        let pids: Vec<u32> = processes.into_iter().flatten().map(Process::pid).collect();
        (name, move || pids.iter().map(|pid| tree_cpu_time(*pid)).sum::<Duration>())
    };
    let programs = [
        programs("the controllers", (0..3).map(|index| cluster.controller(index)).collect()),
        programs("the agent", vec![cluster.agent(0)]),
    ];
    let before: Vec<Duration> = programs.iter().map(|(_, used)| used()).collect();
    for _ in 0..args.rounds {
        for case in &mut cases {
            std::thread::sleep(Duration::from_millis(args.pause));
            case.times.push(run_once(case)?);
        }
    }
    for case in &cases {
        Millis::of(&case.times).report(report, case.name);
    }
    for ((name, used), before) in programs.iter().zip(before) {
        // Each round runs `wharf run` twice: with and without a network.
        let each = (used() - before) / (2 * args.rounds);
        println!("CPU time of {name} per wharf run, including background work: {each:.1?}");
        report.add(&format!("seconds of CPU time of {name}"), &each.as_secs_f64());
    }
    Ok(())
}

fn run_once(case: &Case<'_>) -> anyhow::Result<Duration> {
    let mut command = (case.command)();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let start = Instant::now();
    let output = command.output().with_context(|| format!("cannot start {}", case.name))?;
    let duration = start.elapsed();
    ensure!(output.status.success(), "{}: {}", case.name, String::from_utf8_lossy(&output.stderr));
    Ok(duration)
}
