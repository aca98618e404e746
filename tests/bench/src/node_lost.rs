//! Time until the tasks of a lost node run elsewhere.

use crate::{
    node::parent_of,
    report::{Report, report_times},
};
use clap::Args;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, TaskView, import_busybox, stack, wait_until};

/// Arguments of `node-lost`.
#[derive(Args, Debug)]
pub struct NodeLostArgs {
    /// Number of lost nodes. They are alternately disconnected and killed with all containers
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,

    /// Number of tasks, spread over three nodes
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(3..=1000))]
    tasks: u32,
}

const SERVICE: &str = "idle/sleeper";
const TIMEOUT_SECONDS: u64 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Type of failure. A machine without power looks like a disconnected one. After a kill, its kernel still
/// answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Disconnected,
    Killed,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &NodeLostArgs, report: &mut Report) {
    let mut cluster = Cluster::start_with(Options::realistic());
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, args.tasks));
    let mut disconnected = Vec::new();
    let mut killed = Vec::new();
    for round in 0..args.rounds {
        let loss = if round % 2 == 0 { Loss::Disconnected } else { Loss::Killed };
        let tasks = cluster.wait_for_running(SERVICE, args.tasks as usize, TIMEOUT_SECONDS);
        // Each node is first disconnected and then killed, before the next node's turn.
        let index = (round / 2 % 3) as usize;
        let name = format!("a{}", index + 1);
        let tasks_on_node: Vec<&TaskView> = tasks.iter().filter(|task| task.node == name).collect();
        if tasks_on_node.is_empty() {
            // No task has moved to the node since it was lost in an earlier round, so there is nothing to
            // measure.
            cluster.run_ok(&["rollout", "restart", SERVICE]);
            continue;
        }
        // A node can be lost at any moment between two heartbeats.
        sleep(Duration::from_millis(fastrand::u64(..1000)));
        let start = Instant::now();
        match loss {
            Loss::Disconnected => cluster.agent_host(index).disconnect(),
            Loss::Killed => {
                cluster.kill_agent(index);
                tasks_on_node.iter().filter_map(|task| task.pid).for_each(kill_with_shim);
            }
        }
        // `wait_until` would pause for up to a tenth of the measured time.
        while cluster.running_tasks(SERVICE).iter().filter(|task| task.node != name).count()
            < args.tasks as usize
        {
            assert!(
                start.elapsed().as_secs() < TIMEOUT_SECONDS,
                "the lost node's tasks do not run elsewhere"
            );
            sleep(POLL_INTERVAL);
        }
        let duration = start.elapsed();
        println!(
            "round {}: {name} {loss:?} with {} tasks: all run elsewhere after {:.2} s",
            round + 1,
            tasks_on_node.len(),
            duration.as_secs_f64()
        );
        match loss {
            Loss::Disconnected => {
                disconnected.push(duration);
                cluster.agent_host(index).reconnect();
            }
            Loss::Killed => {
                killed.push(duration);
                cluster.start_agent(index);
            }
        }
        wait_until(
            "the node is ready again",
            TIMEOUT_SECONDS,
            || cluster.nodes(),
            |nodes| nodes.iter().all(|node| node.state == "ready"),
        );
        // Restart the service to spread its tasks over all three nodes again.
        cluster.run_ok(&["rollout", "restart", SERVICE]);
    }
    for (what, taken) in [("disconnected", &disconnected), ("killed with its containers", &killed)] {
        if !taken.is_empty() {
            report_times(report, &format!("a node is {what}: time until its tasks run elsewhere"), taken);
        }
    }
}

/// Kills a container's shim and then the container.
fn kill_with_shim(pid: u32) {
    for victim in [parent_of(pid), Some(pid)].into_iter().flatten() {
        if let Err(error) = kill(Pid::from_raw(victim.cast_signed()), Signal::SIGKILL) {
            eprintln!("kill {victim}: {error}");
        }
    }
}
