//! Cost of the history of measurements for a node with 100 containers. Each is a service of its own, which
//! needs the most space.

use crate::{report::Report, usage::cpu_time};
use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};
use wharf_proto::history::RESOLUTIONS;
use wharf_tests::{Cluster, Options, Process, import_busybox};

const CONTAINERS: u32 = 100;
const MINUTES: u32 = 2;
/// Seconds of a minute in which the agent takes its sample, also on a slow machine.
const SAMPLE_SECONDS: u32 = 10;

/// Runs the benchmark and prints the results.
pub fn measure(report: &mut Report) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::realistic() });
    let service =
        format!("{{image: {}, command: [sleep, 1h], stop_signal: SIGKILL}}", import_busybox(&cluster, "1"));
    let services: String = (0..CONTAINERS).map(|number| format!("  sleeper-{number}: {service}\n")).collect();
    cluster.apply(&format!("name: history\nservices:\n{services}"));
    let agent = Vec::from_iter(cluster.agent(0).map(Process::pid));
    let directory = cluster.agent_dirs(0).1.join("history/1m");
    let read_size = || -> u64 {
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    };
    // Returns the CPU time of the agent until this second of a minute.
    let measure_until = |second: u32| {
        let before = cpu_time(&agent);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        std::thread::sleep(Duration::from_secs_f64((f64::from(second) - now).rem_euclid(60.0)));
        cpu_time(&agent).saturating_sub(before)
    };
    measure_until(SAMPLE_SECONDS);
    let size_before = read_size();
    let mut idle = Duration::ZERO;
    let mut sampling = Duration::ZERO;
    for _ in 0..MINUTES {
        idle += measure_until(0);
        sampling += measure_until(SAMPLE_SECONDS);
    }
    let sample = sampling.saturating_sub(idle * SAMPLE_SECONDS / (60 - SAMPLE_SECONDS)) / MINUTES;
    let [samples, whole] =
        [sample, (idle + sampling) / MINUTES].map(|time| time.as_secs_f64() / 60.0 * 100.0);
    println!(
        "a sample needs {sample:.0?}, which is {samples:.2} % of a CPU; the whole agent needs {whole:.2} %"
    );
    report.add("percent of a CPU for samples", &samples);
    report.add("percent of a CPU for the whole agent", &whole);
    let bytes = read_size().saturating_sub(size_before) / u64::from(MINUTES);
    assert!(bytes > u64::from(CONTAINERS), "the agent has stored no samples");
    let stored: u64 = RESOLUTIONS.iter().map(|(resolution, max_age)| max_age / resolution).sum();
    let megabytes = (bytes * stored) as f64 / 1e6;
    println!("a sample has {bytes} bytes, so the {stored} samples of a full history have {megabytes:.1} MB");
    report.add("MB of a full history", &megabytes);
}
