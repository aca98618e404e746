//! Cost of the metrics: CPU time of an agent with 100 containers and of its controller for one scrape.

use crate::{
    report::{Report, report_times},
    usage::cpu_time,
};
use std::time::{Duration, Instant};
use wharf_tests::{Cluster, Options, Process, import_busybox, stack};

const CONTAINERS: u32 = 100;
const SCRAPES: u32 = 20;
/// Interval for which the share of a core is calculated.
const USUAL_INTERVAL: Duration = Duration::from_secs(15);
/// Pause between two scrapes. The leader reuses the counters of agents for a second.
const PAUSE: Duration = Duration::from_millis(1100);

/// Runs the benchmark and prints the results. They include the work of the idle programs during the pauses.
pub fn measure(report: &mut Report) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
    cluster.apply(&stack::sleeper(&import_busybox(&cluster, "1"), CONTAINERS));
    let token = cluster.run_ok(&["auth", "token", "add", "scraper", "--role", "view:*"]);
    let programs = [("agent", cluster.agent(0)), ("controller", cluster.controller(0))];
    let read_times = || programs.map(|(_, process)| cpu_time(&Vec::from_iter(process.map(Process::pid))));
    let before = read_times();
    let mut durations = Vec::new();
    let mut size = 0;
    for _ in 0..SCRAPES {
        std::thread::sleep(PAUSE);
        let start = Instant::now();
        let (_, page) = cluster.read_metrics_port(0, "/metrics", token.trim());
        durations.push(start.elapsed());
        assert_eq!(
            page.matches("\ncontainer_last_seen{").count(),
            CONTAINERS as usize,
            "containers are missing"
        );
        size = page.len();
    }
    report_times(
        report,
        &format!("scrape of {CONTAINERS} containers ({} kB) with curl", size / 1000),
        &durations,
    );
    for (((name, _), before), after) in programs.into_iter().zip(before).zip(read_times()) {
        let cost = after.saturating_sub(before) / SCRAPES;
        let share = cost.as_secs_f64() / USUAL_INTERVAL.as_secs_f64() * 100.0;
        println!(
            "{name}: {cost:.1?} for a scrape, which is {share:.2} % of a CPU at one in {USUAL_INTERVAL:?}"
        );
        report.add(&format!("percent of a CPU for scrapes of the {name}"), &share);
    }
}
