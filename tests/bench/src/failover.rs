//! Costs of a volume with a standby: slower commits, and the outage and lost writes of a failover.

mod floor;
mod overload;

use crate::disk::DiskCosts;
use crate::report::{Report, Spread, report_times};
use anyhow::{Context, Result};
use clap::Args;
use floor::Floor;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{
    find_clusters_directory,
    standby::{Fault, Moment, Outcome, TIMEOUT, Trial},
    wait_until,
};

/// Arguments of `failover`.
#[derive(Args, Debug)]
pub struct FailoverArgs {
    /// Number of power cuts, and of measurements of each rate
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,

    /// Duration of one measurement of a rate
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// Program that commits orders. It is stopped between its measurements, so that two clients can alternate.
struct Client {
    pid: Pid,
    log: PathBuf,
}

impl Client {
    fn start(trial: &Trial, stack: &str, image: &str, settings: &str, log: &str) -> Result<Self> {
        trial.apply_orders(stack, image, settings, log, Duration::ZERO);
        let log = trial.directory.path().join("witness").join(log);
        let read = || fs::read_to_string(&log).unwrap_or_default();
        wait_until("the client commits orders", TIMEOUT, read, |text| text.contains("ok"));
        let task = trial.cluster.wait_for_running(&format!("{stack}/db"), 1, TIMEOUT).remove(0);
        let pid = Pid::from_raw(task.pid.context("the task has no process")?.cast_signed());
        kill(pid, Signal::SIGSTOP)?;
        Ok(Client { pid, log })
    }

    fn measure_rate(&self, seconds: u64) -> Result<f64> {
        let count = || fs::read_to_string(&self.log).map(|text| text.lines().count());
        let before = count()?;
        let start = Instant::now();
        kill(self.pid, Signal::SIGCONT)?;
        sleep(Duration::from_secs(seconds));
        kill(self.pid, Signal::SIGSTOP)?;
        let elapsed = start.elapsed().as_secs_f64();
        Ok((count()? - before) as f64 / elapsed)
    }
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &FailoverArgs, report: &mut Report) -> Result<()> {
    let floor = Floor::create()?;
    let mut trial = Trial::start(3, &[]);
    measure_commits(args, &trial, &floor, report)?;

    let mut outcomes = Vec::new();
    for _ in 0..args.rounds {
        let outcome = trial.cause_failover(Fault::PowerCut, Moment::Random);
        trial.check_witness();
        trial.end_fault(Fault::PowerCut, &outcome.writer);
        outcomes.push(outcome);
    }
    let list = |read: fn(&Outcome) -> Duration| outcomes.iter().map(read).collect::<Vec<_>>();
    report_times(report, "outage, from the power cut to the next order", &list(|outcome| outcome.outage));
    report_times(report, "part until the loss is detected", &list(|outcome| outcome.detected));
    let waits = list(|outcome| outcome.promoted.saturating_sub(outcome.detected));
    report_times(report, "part for the rest of the lease", &waits);
    let starts = list(|outcome| outcome.outage.saturating_sub(outcome.promoted));
    report_times(report, "part for the start of the task and the recovery of its databases", &starts);
    report_counts(report, "lost orders", outcomes.iter().map(|outcome| outcome.lost_writes as f64));
    report_times(report, "time of the lost orders", &list(|outcome| outcome.loss));
    report_times(report, "loss that the cluster has reported", &list(|outcome| outcome.reported));
    overload::measure(&trial, report)
}

/// Compares the rates of commits. Afterwards, only the client with the standby runs.
fn measure_commits(args: &FailoverArgs, trial: &Trial, floor: &Floor, report: &mut Report) -> Result<()> {
    let image = trial.cluster.import_server("orders");
    let bind = format!("{{driver_opts: {{type: none, o: bind, device: {}}}}}", floor.locate_data());
    let copied = Client::start(trial, "shop", &image, "{x-wharf-standby: {}}", "log")?;
    let plain = Client::start(trial, "plain", &image, "{}", "plain")?;
    let fastest = Client::start(trial, "floor", &image, &bind, "floor")?;
    println!("one client commits each order to PostgreSQL and then to SQLite");
    println!("the floor is a btrfs in a file without copies, checksums of data, or copy-on-write");
    let cases = [("on a plain volume", &plain), ("at the floor", &fastest), ("with a standby", &copied)];
    let create_costs = || DiskCosts::new(&find_clusters_directory());
    let mut costs = [create_costs()?, create_costs()?, create_costs()?];
    let mut rates = [const { Vec::new() }; 3];
    for _ in 0..args.rounds {
        // The standby's last round must not slow the other clients down.
        trial.wait_for_copy();
        for (index, (_, client)) in cases.iter().enumerate() {
            rates[index].push(costs[index].watch(|| client.measure_rate(args.seconds))?);
        }
    }
    for (index, (volume, _)) in cases.iter().enumerate() {
        report_counts(report, &format!("orders per second {volume}"), rates[index].iter().copied());
        if index > 0 {
            let ratios = Spread::of(rates[index].iter().zip(&rates[0]).map(|(rate, plain)| rate / plain));
            println!("  {:.2} of a plain volume ({:.2} to {:.2})", ratios.median, ratios.min, ratios.max);
            report.add(&format!("orders {volume}, ratio to a plain volume"), &ratios);
        }
        costs[index].report(report, volume);
    }
    trial.cluster.run_line("down plain --yes");
    trial.cluster.run_line("down floor --yes");
    Ok(kill(copied.pid, Signal::SIGCONT)?)
}

fn report_counts(report: &mut Report, what: &str, counts: impl Iterator<Item = f64>) {
    let spread = Spread::of(counts);
    let Spread { median, min, max, rounds } = &spread;
    println!("{what}: median {median:.0}, min {min:.0}, max {max:.0} ({rounds} rounds)");
    report.add(what, &spread);
}
