//! Time until Chromium shows the start page of the console, in a cluster with 500 services.

use crate::report::{Report, report_times};
use std::time::Duration;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

const STACKS: usize = 50;
const SERVICES_PER_STACK: usize = 10;

/// Runs the benchmark and prints the results.
pub fn measure(report: &mut Report) {
    let cluster = Cluster::start_with(Options::realistic());
    let service = format!(
        "{{image: '{}', command: [sleep, 1h], stop_signal: SIGKILL, network_mode: none}}",
        import_busybox(&cluster, "1")
    );
    let services: String =
        (0..SERVICES_PER_STACK).map(|number| format!("  s{number}: {service}\n")).collect();
    for stack in 0..STACKS {
        let file = cluster.write_file("stack.yaml", &format!("name: stack{stack}\nservices:\n{services}"));
        cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    }
    let count_running = || cluster.run_ok(&["get", "tasks"]).matches(" running ").count();
    wait_until("all tasks run", 600, count_running, |running| *running == STACKS * SERVICES_PER_STACK);
    let output = cluster.python_command("bench/src/console.py").output().expect("nsenter can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let loads: Vec<(f64, u64)> = serde_json::from_slice(&output.stdout).expect("the script prints JSON");
    let times: Vec<Duration> =
        loads.iter().map(|(millis, _)| Duration::from_secs_f64(millis / 1000.0)).collect();
    report_times(
        report,
        &format!("start page with {} services, in a new window", STACKS * SERVICES_PER_STACK),
        &times,
    );
    let bytes = loads.iter().map(|(_, bytes)| *bytes).max().unwrap_or_default();
    println!("its first load: {:.1} kB, without compression", bytes as f64 / 1000.0);
    report.add("bytes of the first load of the console", &bytes);
}
