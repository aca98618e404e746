//! Cost of a small cluster in which nothing happens, as most users have it: three machines, and 30 web
//! servers with routes and health checks. Three dockerds run the same containers at the same time.
//!
//! Both sides count their daemons and shims, and the processes that these have waited for, such as health
//! checks. The containers' own processes and the kernel's threads do not count.

use crate::{
    docker::Docker,
    node::{mib, parent_of},
    report::Report,
    usage::{ProcessUsage, read_pss_kib},
};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::{
    fmt::Write,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Process, busybox_rootfs, import_busybox, node_resources::children, wait_until};

const MACHINES: usize = 3;
const SERVICES: usize = 30;
const SERVER: &str = "echo ok > /tmp/index.html && exec httpd -f -h /tmp";
const HEALTH_CHECK: &str = "wget -q -O /dev/null http://127.0.0.1/";
const DOCKER_IMAGE: &str = "busybox:1";
/// Time for the work after the starts, and for allocators to return memory.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Arguments of `idle`.
#[derive(Args, Debug)]
pub struct IdleArgs {
    /// Duration of the measurement
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(10..=86_400))]
    seconds: u64,

    /// Give no volume a standby. Docker has nothing comparable
    #[arg(long)]
    no_standby: bool,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &IdleArgs, dir: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::start_with(wharf_tests::Options::realistic());
    let wharf_shims = start_services(&cluster, args);
    let directory = tempfile::tempdir_in(dir)?;
    let daemons =
        (0..MACHINES).map(|index| start_docker(&cluster, &directory.path().join(index.to_string())));
    let daemons: Vec<Docker> = daemons.collect::<Result<_>>()?;
    sleep(SETTLE_TIME);

    let agents = (0..MACHINES).filter_map(|index| cluster.agent(index).map(Process::pid));
    let controllers = (0..MACHINES).filter_map(|index| cluster.controller(index).map(Process::pid));
    let groups: [(&str, Vec<u32>); 4] = [
        ("dockerd, containerd and shims", list_docker_processes(&daemons)?),
        ("agents and shims", agents.chain(wharf_shims).collect()),
        ("proxies", (0..MACHINES).flat_map(|index| cluster.list_proxies(index)).collect()),
        ("controllers", controllers.collect()),
    ];
    let before = groups.each_ref().map(|(_, pids)| ProcessUsage::read(pids));
    let start = Instant::now();
    sleep(Duration::from_secs(args.seconds));
    let seconds = start.elapsed().as_secs_f64();

    println!("sums for {MACHINES} machines:");
    for ((name, pids), before) in groups.iter().zip(before) {
        let before = before?;
        let after = ProcessUsage::read(pids)?;
        let percent = (after.cpu_time - before.cpu_time).as_secs_f64() / seconds * 100.0;
        let memory = mib(pids.iter().map(|pid| read_pss_kib(*pid)).sum::<Result<u64>>()?);
        let written = (after.written_bytes - before.written_bytes) as f64 / 1000.0 / seconds;
        println!("{name}: {percent:.2} % of a core, {memory:.0} MiB, {written:.1} kB written per second");
        let figures = serde_json::json!({ "cpu_percent": percent, "pss_mib": memory, "written_kb_per_second": written });
        report.add(name, &figures);
    }
    for daemon in &daemons {
        let healthy = daemon.run_for_output(&["ps", "--quiet", "--filter", "health=healthy"])?;
        ensure!(healthy.lines().count() == SERVICES / MACHINES, "the health checks of dockerd have failed");
    }
    Ok(())
}

/// Starts the services, and returns the process ids of their shims.
fn start_services(cluster: &Cluster, args: &IdleArgs) -> Vec<u32> {
    let image = import_busybox(cluster, "1");
    let settings = if args.no_standby { "{}" } else { "{x-wharf-standby: {}}" };
    let mut stack = format!("name: sites\nvolumes:\n  data: {settings}\nservices:\n");
    for index in 0..SERVICES {
        let volumes = if index == 0 { "[data:/data]" } else { "[]" };
        // Writing to a string cannot fail.
        let _ = write!(
            stack,
            "  s{index}:\n    image: {image}\n    command: [sh, -c, '{SERVER}']\n    stop_grace_period: 1s\n    \
             x-wharf-route: s{index}.site.test:80\n    volumes: {volumes}\n    \
             healthcheck: {{test: '{HEALTH_CHECK}', interval: 10s}}\n"
        );
    }
    cluster.apply(&stack);
    cluster.wait_for_route(0, "https://s0.site.test/", &["-k"]);
    if !args.no_standby {
        let list_volumes = || cluster.run_ok(&["volume", "ls"]);
        wait_until("the standby has a copy", 120, list_volumes, |list| list.contains("s old)"));
    }
    let tasks = (0..SERVICES).flat_map(|index| cluster.running_tasks(&format!("sites/s{index}")));
    let shims: Vec<u32> = tasks.filter_map(|task| parent_of(task.pid?)).collect();
    assert_eq!(shims.len(), SERVICES, "every service has a running container");
    shims
}

/// Starts a dockerd with the containers of one machine.
fn start_docker(cluster: &Cluster, directory: &Path) -> Result<Docker> {
    let docker = Docker::without_network(&cluster.registry_address(), directory)?;
    let root = directory.join("root");
    busybox_rootfs(&root);
    docker.import(&root, DOCKER_IMAGE)?;
    for _ in 0..SERVICES / MACHINES {
        let check = ["--health-cmd", HEALTH_CHECK, "--health-interval", "10s"];
        docker.run(
            &[&["run", "--detach", "--network", "none"], &check[..], &[DOCKER_IMAGE, "sh", "-c", SERVER]]
                .concat(),
        )?;
    }
    Ok(docker)
}

/// Returns the process ids of each dockerd, its containerd, and the shims of its containers.
fn list_docker_processes(daemons: &[Docker]) -> Result<Vec<u32>> {
    let mut pids = Vec::new();
    for daemon in daemons {
        pids.push(daemon.pid());
        pids.extend(children(&[daemon.pid()]));
        for id in daemon.run_for_output(&["ps", "--quiet"])?.lines() {
            let pid = daemon.run_for_output(&["inspect", "--format", "{{.State.Pid}}", id])?.parse()?;
            pids.push(parent_of(pid).context("a container of dockerd has ended")?);
        }
    }
    Ok(pids)
}
