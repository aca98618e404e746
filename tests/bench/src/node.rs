//! Start and removal times of many replicas on one node, and the memory usage of all programs.

use crate::{
    report::{Report, report_times},
    usage::cpu_time,
};
use std::{
    fs,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, Process, TaskView, import_busybox, stack};

/// Number of replicas that start at once.
const REPLICAS: usize = 50;
/// Number of replicas for the sustained start rate.
const MANY_REPLICAS: usize = 500;
/// Number of replicas for the idle measurement.
const IDLE_REPLICAS: usize = 100;
/// Duration of the idle measurement, and of the wait before it.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// Number of rounds.
const ROUNDS: usize = 5;

/// Runs the benchmark and prints the results.
pub fn measure(report: &mut Report) {
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    print_memory(&cluster, "idle");
    // Pull the image before the measurement. `stack::sleeper` is the stack `idle` with the service `sleeper`.
    cluster.apply(&stack::sleeper(&image, 1));
    cluster.run_ok(&["rm", "stack", "idle", "--yes"]);
    wait_until_empty(&cluster);

    let mut starts = Vec::new();
    let mut removals = Vec::new();
    for round in 0..ROUNDS {
        let file = cluster.write_file("bench.yaml", &create_stack(&image, REPLICAS));
        let start = Instant::now();
        cluster.run_ok(&["apply", "--yes", "-f", &file]);
        let duration = start.elapsed();
        let running = cluster.running_tasks("idle/sleeper");
        assert_eq!(running.len(), REPLICAS, "apply returned before every replica ran");
        starts.push(duration);
        if round == 0 {
            print_memory(&cluster, "with 50 containers");
            print_shim_memory(&running);
        }
        let start = Instant::now();
        cluster.run_ok(&["rm", "stack", "idle", "--yes"]);
        wait_until_empty(&cluster);
        removals.push(start.elapsed());
    }
    report_times(report, &format!("{REPLICAS} replicas on one node, `wharf apply` until all run"), &starts);
    report_times(report, &format!("{REPLICAS} replicas removed, `wharf rm` until none is left"), &removals);
    measure_many(&cluster, &image, report);
}

/// Returns a stack for which `wharf apply` ends as soon as its tasks run, without monitoring them.
fn create_stack(image: &str, replicas: usize) -> String {
    let stack = stack::sleeper(image, u32::try_from(replicas).unwrap_or(u32::MAX));
    stack.replace("monitor: 500ms", "monitor: 0s")
}

/// Measures the sustained start rate, and the CPU usage of idle containers.
fn measure_many(cluster: &Cluster, image: &str, report: &mut Report) {
    let apply = |replicas: usize| {
        // An overlay network has only 253 addresses per node.
        let options = "    init: true\n    network_mode: bridge\n";
        let text = create_stack(image, replicas).replace("    init: true\n", options);
        let file = cluster.write_file("bench.yaml", &text);
        let start = Instant::now();
        cluster.run_ok(&["apply", "--yes", "-f", &file]);
        start.elapsed()
    };
    let duration = apply(MANY_REPLICAS);
    assert_eq!(
        cluster.running_tasks("idle/sleeper").len(),
        MANY_REPLICAS,
        "apply returned before every replica ran"
    );
    report_times(
        report,
        &format!("{MANY_REPLICAS} replicas on one node, `wharf apply` until all run"),
        &[duration],
    );
    println!("{:.0} container starts per second", rate(MANY_REPLICAS, duration));
    report.add("container starts per second", &rate(MANY_REPLICAS, duration));
    cluster.run_ok(&["rm", "stack", "idle", "--yes"]);
    wait_until_empty(cluster);

    apply(IDLE_REPLICAS);
    let running = cluster.running_tasks("idle/sleeper");
    print_memory(cluster, &format!("with {IDLE_REPLICAS} containers"));
    print_shim_memory(&running);
    let shims: Vec<u32> = running.iter().filter_map(|task| parent_of(task.pid?)).collect();
    let pids: Vec<u32> = shims.into_iter().chain(cluster.agent(0).map(Process::pid)).collect();
    // Wait until the work after the starts is finished.
    std::thread::sleep(IDLE_TIME);
    let start = Instant::now();
    let before = cpu_time(&pids);
    std::thread::sleep(IDLE_TIME);
    let share = (cpu_time(&pids) - before).as_secs_f64() / start.elapsed().as_secs_f64() * 100.0;
    print_memory(cluster, &format!("with {IDLE_REPLICAS} idle containers"));
    println!("agent and {IDLE_REPLICAS} idle shims: {share:.2} % of a CPU");
    report.add(&format!("percent of a CPU for the agent and {IDLE_REPLICAS} idle shims"), &share);
    cluster.run_ok(&["rm", "stack", "idle", "--yes"]);
    wait_until_empty(cluster);
}

#[expect(clippy::cast_precision_loss, reason = "the figure is only printed")]
fn rate(count: usize, duration: Duration) -> f64 {
    count as f64 / duration.as_secs_f64()
}

fn wait_until_empty(cluster: &Cluster) {
    wharf_tests::wait_until(
        "no task is left",
        60,
        || cluster.run_ok(&["get", "tasks", "--all", "-o", "name"]),
        String::is_empty,
    );
}

fn print_memory(cluster: &Cluster, when: &str) {
    for index in 0..3 {
        if let Some(process) = cluster.controller(index) {
            println!("controller {} {when}: {}", index + 1, resident(process.pid()));
        }
    }
    if let Some(process) = cluster.agent(0) {
        println!("agent {when}: {}", resident(process.pid()));
    }
}

/// Prints the memory usage of the shims, which are the parents of the containers' processes.
fn print_shim_memory(tasks: &[TaskView]) {
    let mut sizes: Vec<u64> =
        tasks.iter().filter_map(|task| parent_of(task.pid?)).filter_map(|shim| kib(shim, "VmRSS")).collect();
    sizes.sort_unstable();
    if let (Some(largest), Some(median)) = (sizes.last(), sizes.get(sizes.len() / 2)) {
        println!("shim: median {median} KiB, largest {largest} KiB resident ({} shims)", sizes.len());
    }
}

/// Returns the id of a process's parent.
pub fn parent_of(pid: u32) -> Option<u32> {
    let status = read(&format!("/proc/{pid}/status"));
    status.lines().find_map(|line| line.strip_prefix("PPid:")).and_then(|text| text.trim().parse().ok())
}

fn resident(pid: u32) -> String {
    let memory_kib = |key| kib(pid, key).unwrap_or(0);
    format!(
        "{:.1} MiB resident ({:.1} MiB of it not shared with files)",
        mib(memory_kib("VmRSS")),
        mib(memory_kib("RssAnon"))
    )
}

/// Converts KiB to MiB.
#[expect(clippy::cast_precision_loss, reason = "the figure is only printed")]
pub fn mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// Returns a value in KiB from `/proc/PID/status`.
pub fn kib(pid: u32, key: &str) -> Option<u64> {
    let status = read(&format!("/proc/{pid}/status"));
    let line = status.lines().find(|line| line.starts_with(key))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
