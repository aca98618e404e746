//! Time until a global service runs on many real agents, and the cost of one restarted task for the other
//! nodes.

use crate::{
    report::Report,
    usage::{TreeUsage, raise_priority, read_machine_times},
};
use anyhow::{Context, ensure};
use clap::Args;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, TaskView, import_busybox};

/// Arguments of `agents`.
#[derive(Args, Debug)]
pub struct AgentsArgs {
    /// Number of agents
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u8).range(2..=220))]
    agents: u8,

    /// Number of restarted tasks. Each is on another node, and only the remaining nodes are measured
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..))]
    restarts: u8,

    /// Start the tasks without a network, and restart none. This shows what images and containers alone cost
    #[arg(long)]
    no_network: bool,
}

const SERVICE: &str = "all/web";
const TIMEOUT: Duration = Duration::from_secs(600);
/// Each poll takes processor time from the agents.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Time after a change in which each agent has made its periodic checks.
const SETTLING_TIME: Duration = Duration::from_secs(6);

/// Runs the benchmark and prints the results.
pub fn measure(args: &AgentsArgs, report: &mut Report) -> anyhow::Result<()> {
    ensure!(args.no_network || args.restarts < args.agents, "--restarts must be less than --agents");
    let agents = usize::from(args.agents);
    let restarts = usize::from(args.restarts);
    let cluster = Cluster::start_with(Options { agents: args.agents, ..Options::realistic() });
    fix_neighbours(&cluster, agents)?;
    for controller in
        (0..usize::from(Options::realistic().controllers)).filter_map(|index| cluster.controller(index))
    {
        raise_priority(controller.pid())?;
    }
    let file =
        cluster.write_file("stack.yaml", &create_stack(&import_busybox(&cluster, "1"), args.no_network));
    let (user_before, kernel_before) = read_machine_times()?;
    let start = Instant::now();
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let tasks = wait_for_tasks(&cluster, agents, "")?;
    let seconds = start.elapsed().as_secs_f64();
    println!("from apply until a task runs on each of {agents} nodes: {seconds:.1} s");
    report.add("from apply until all tasks run (s)", &seconds);
    let (user, kernel) = read_machine_times()?;
    let (user, kernel) = (user.saturating_sub(user_before), kernel.saturating_sub(kernel_before));
    println!("processor time of the machine: {user:.1?} in programs, {kernel:.1?} in the kernel");
    if args.no_network {
        return Ok(());
    }

    sleep(SETTLING_TIME * 2);
    let others: Vec<u32> = (restarts..agents).filter_map(|index| Some(cluster.agent(index)?.pid())).collect();
    let before = TreeUsage::read(&others);
    let start = Instant::now();
    for node in 1..=restarts {
        let task = tasks.iter().find(|task| task.node == format!("a{node}")).context("a node has no task")?;
        kill(Pid::from_raw(task.pid.context("a task has no process")?.cast_signed()), Signal::SIGKILL)?;
        wait_for_tasks(&cluster, agents, &task.id)?;
    }
    sleep(SETTLING_TIME);
    let after = TreeUsage::read(&others);
    let duration = start.elapsed();
    sleep(duration);
    let idle = TreeUsage::read(&others).cpu_time.saturating_sub(after.cpu_time).as_secs_f64();
    let busy = after.cpu_time.saturating_sub(before.cpu_time).as_secs_f64();
    let millis = (busy - idle) * 1000.0 / (restarts * others.len()) as f64;
    let idle_percent = idle * 100.0 / duration.as_secs_f64() / others.len() as f64;
    let with_processes =
        before.child_faults.iter().zip(&after.child_faults).filter(|(old, new)| old != new).count();
    println!(
        "restart of one task: {millis:.1} ms of processor time on each other node, beyond that of an idle one"
    );
    println!(
        "other nodes that started any process during {restarts} restarts: {with_processes} of {}",
        others.len()
    );
    println!("idle node: {idle_percent:.2} % of a core");
    report.add("restart of one task: processor time on each other node (ms)", &millis);
    report.add("other nodes that started a process", &with_processes);
    report.add("idle node (% of a core)", &idle_percent);
    Ok(())
}

fn create_stack(image: &str, no_network: bool) -> String {
    let network = if no_network { "network_mode: none" } else { "ports: ['8080:8080']" };
    format!(
        r#"name: all
services:
  web:
    image: {image}
    command: ["httpd", "-f", "-p", "8080"]
    {network}
    deploy:
      mode: global
      restart_policy: {{ condition: any, delay: 100ms }}
"#
    )
}

/// Waits until this number of tasks runs, without the one that has the id `ended`.
fn wait_for_tasks(cluster: &Cluster, count: usize, ended: &str) -> anyhow::Result<Vec<TaskView>> {
    let start = Instant::now();
    loop {
        sleep(POLL_INTERVAL);
        let mut tasks = cluster.running_tasks(SERVICE);
        tasks.retain(|task| task.id != ended);
        if tasks.len() == count {
            return Ok(tasks);
        }
        ensure!(start.elapsed() < TIMEOUT, "only {} of {count} tasks run", tasks.len());
    }
}

/// Tells each node the hardware addresses of the others. All network namespaces of a machine share one table
/// for the addresses that they learn, and it has only 1,024 entries.
fn fix_neighbours(cluster: &Cluster, agents: usize) -> anyhow::Result<()> {
    let mut commands = String::new();
    let file = cluster.path("neighbours");
    for host in (0..agents).map(|index| cluster.agent_host(index)) {
        let link = host.command("ip").args(["-brief", "link", "show", "eth0"]).output()?.stdout;
        let link = String::from_utf8_lossy(&link);
        let hardware_address = link.split_whitespace().nth(2).context("a node has no hardware address")?;
        commands +=
            &format!("neigh replace {} lladdr {hardware_address} dev eth0 nud permanent\n", host.address);
    }
    fs::write(&file, commands)?;
    for index in 0..agents {
        let status = cluster.agent_host(index).command("ip").args(["-batch", &file]).status()?;
        ensure!(status.success(), "cannot add the neighbours of a node");
    }
    Ok(())
}
