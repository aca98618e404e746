//! Output of results as text and as JSON.

use anyhow::Context;
use serde::Serialize;
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};

/// Results of a benchmark.
pub struct Report {
    command: String,
    machine: Value,
    results: Vec<Value>,
}

impl Report {
    /// Creates a report and prints the machine and the command.
    pub fn start() -> Self {
        let cpus = std::thread::available_parallelism().map_or(0, Into::into);
        let kernel = read("/proc/sys/kernel/osrelease");
        let load = read("/proc/loadavg");
        let command = command_line();
        println!("machine: {cpus} cpus, kernel {}, load before {}", kernel.trim(), load.trim());
        println!("command: {command}");
        let machine = json!({ "cpus": cpus, "kernel": kernel.trim(), "load": load.trim() });
        Report { command, machine, results: Vec::new() }
    }

    /// Adds a result to the JSON file.
    pub fn add(&mut self, what: &str, value: &impl Serialize) {
        self.results.push(json!({ "what": what, "value": value }));
    }

    /// Writes the JSON file, if there is one.
    pub fn finish(self, file: Option<&Path>) -> anyhow::Result<()> {
        let Some(file) = file else { return Ok(()) };
        let document = json!({ "command": self.command, "machine": self.machine, "results": self.results });
        let text = serde_json::to_string_pretty(&document).context("cannot encode the results")?;
        fs::write(file, text + "\n").with_context(|| format!("cannot write {}", file.display()))
    }
}

/// Returns the command line that repeats this benchmark.
fn command_line() -> String {
    let args: Vec<String> = std::env::args().skip(1).collect();
    format!("wharf-bench {}", args.join(" "))
}

/// Statistics of repeated measurements.
#[derive(Debug, Serialize)]
pub struct Spread {
    /// Median. For an even number of values, this is the lower of the two middle values.
    pub median: f64,
    /// Smallest value.
    pub min: f64,
    /// Greatest value.
    pub max: f64,
    /// Number of values.
    pub rounds: usize,
}

impl Spread {
    /// Calculates the statistics of one or more values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        Spread {
            median: values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or(f64::NAN),
            min: values.first().copied().unwrap_or(f64::NAN),
            max: values.last().copied().unwrap_or(f64::NAN),
            rounds: values.len(),
        }
    }

    /// Calculates the statistics of times in seconds.
    pub fn of_times(times: &[Duration]) -> Self {
        Spread::of(times.iter().map(Duration::as_secs_f64))
    }
}

/// Prints and records times in seconds.
pub fn report_times(report: &mut Report, what: &str, times: &[Duration]) {
    let spread = Spread::of_times(times);
    println!(
        "{what}: median {:.2} s, min {:.2} s, max {:.2} s ({} rounds)",
        spread.median, spread.min, spread.max, spread.rounds
    );
    report.add(what, &spread);
}

/// Statistics of short times in milliseconds.
#[derive(Debug, Serialize)]
pub struct Millis {
    median: f64,
    p99: f64,
    min: f64,
    max: f64,
    rounds: usize,
}

impl Millis {
    /// Calculates the statistics of one or more times.
    pub fn of(times: &[Duration]) -> Self {
        let mut millis: Vec<f64> = times.iter().map(|time| time.as_secs_f64() * 1000.0).collect();
        millis.sort_by(f64::total_cmp);
        let percentile = |percent: usize| millis.get((millis.len() * percent).div_ceil(100).max(1) - 1);
        let value = |found: Option<&f64>| found.copied().unwrap_or(f64::NAN);
        Millis {
            median: value(percentile(50)),
            p99: value(percentile(99)),
            min: value(millis.first()),
            max: value(millis.last()),
            rounds: millis.len(),
        }
    }

    /// Prints and records the statistics.
    pub fn report(&self, report: &mut Report, what: &str) {
        let Millis { median, p99, min, max, rounds } = self;
        println!(
            "{what}: p50 {median:.1} ms, p99 {p99:.1} ms, min {min:.1} ms, max {max:.1} ms ({rounds} rounds)"
        );
        report.add(&format!("{what} (ms)"), self);
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
