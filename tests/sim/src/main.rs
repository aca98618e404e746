//! Runs the simulation for many seeds, or prints the trace of one seed:
//!
//! `cargo run --release -p wharf-sim -- --minutes 60`

use clap::{Parser, ValueEnum};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use std::{
    collections::BTreeMap,
    process::ExitCode,
    time::{Duration, Instant},
};
use wharf_sim::{
    checks::Violation,
    features::{Variant, run_features},
    run::{run_seed, run_seed_with_trace},
    scenario::standbys::leases::{LENGTHS, Renewer, Trouble, count_kills},
    stats::Stats,
    trace::TraceMode,
};

#[derive(Parser)]
#[command(about = "Simulate the control plane with faults")]
struct Cli {
    /// Run all features at once, and check what users see
    #[arg(long, conflicts_with = "threads")]
    features: Option<Features>,
    /// Count the healthy writers of volumes that shorter leases would kill, in this number of seeds
    #[arg(long, exclusive = true, value_name = "SEEDS")]
    leases: Option<u64>,
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Print each event of the run
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Time for which to run seeds
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Number of seeds to run instead
    #[arg(long)]
    seeds: Option<u64>,
    /// First seed [default: random]
    #[arg(long)]
    first: Option<u64>,
    /// Number of threads
    #[arg(long, default_value_t = 1)]
    threads: u64,
    /// Continue after a failure
    #[arg(long)]
    keep_going: bool,
}

/// Kind of the runs with all features.
#[derive(Clone, Copy, ValueEnum)]
enum Features {
    /// With Raft, sessions, agents and all faults
    Full,
    /// With simple nodes and no Raft
    Quick,
    /// A day without faults
    Healthy,
    /// With standbys, recoveries and faults of disks
    Disks,
}

fn simulate_features(cli: &Cli, features: Features) -> ExitCode {
    let variant = match features {
        Features::Full => Variant::Full,
        Features::Quick => Variant::Quick,
        Features::Healthy => Variant::Healthy(24),
        Features::Disks => Variant::Disks,
    };
    let first = cli.seed.or(cli.first).unwrap_or_else(|| fastrand::u32(..).into());
    let start = Instant::now();
    let trace = if cli.trace { TraceMode::Print } else { TraceMode::Off };
    let mut counts = BTreeMap::from([("seeds", 0), ("failed seeds", 0)]);
    for (done, seed) in (first..=u64::MAX).enumerate() {
        let is_finished = match cli.seed.map(|_| 1).or(cli.seeds) {
            Some(seeds) => done as u64 >= seeds,
            None => start.elapsed().as_secs_f64() >= cli.minutes * 60.0,
        };
        if is_finished || (counts["failed seeds"] > 0 && !cli.keep_going) {
            break;
        }
        let findings = run_features(seed, variant, trace);
        for Violation { check, detail } in &findings.violations {
            println!("seed {seed}: {check}: {detail}\n");
        }
        let totals = [("seeds", 1), ("failed seeds", u64::from(!findings.violations.is_empty()))];
        for (kind, count) in findings.counts.into_iter().chain(totals) {
            *counts.entry(kind).or_default() += count;
        }
    }
    println!("{:<26} {first}", "first seed");
    for (kind, count) in &counts {
        println!("{kind:<26} {count}");
    }
    println!("{:<26} {:.1}", "elapsed seconds", start.elapsed().as_secs_f64());
    if counts["failed seeds"] == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn compare_leases(seeds: u64) -> ExitCode {
    println!("killed writers in {seeds} runs, with leases of {LENGTHS:?} seconds");
    for trouble in Trouble::ALL {
        for renewer in [Renewer::Agent, Renewer::Ideal] {
            match count_kills(0..seeds, trouble, renewer) {
                Ok(kills) => println!("{kills:5?} {trouble:?}, renewer: {renewer:?}"),
                Err(Violation { check, detail }) => {
                    println!("{trouble:?}: {check}: {detail}");
                    return ExitCode::FAILURE;
                }
            }
        }
    }
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    if let Some(seeds) = cli.leases {
        return compare_leases(seeds);
    }
    if let Some(features) = cli.features {
        return simulate_features(&cli, features);
    }
    if let Some(seed) = cli.seed {
        let outcome = if cli.trace { run_seed_with_trace(seed, TraceMode::Print) } else { run_seed(seed) };
        println!("{}", outcome.stats);
        return match outcome.failure {
            Some(failure) => {
                println!("{failure}");
                ExitCode::FAILURE
            }
            None => ExitCode::SUCCESS,
        };
    }
    let first = cli.first.unwrap_or_else(|| fastrand::u64(..));
    let start = Instant::now();
    let threads = cli.threads.max(1);
    let workers: Vec<_> = (0..threads)
        .map(|worker| {
            let minutes = cli.minutes;
            let seeds = cli.seeds;
            let keep_going = cli.keep_going;
            std::thread::spawn(move || {
                let mut stats = Stats::default();
                let mut failures = Vec::new();
                // With n threads, each thread runs every nth seed.
                let mut count = worker;
                loop {
                    let finished = match seeds {
                        Some(seeds) => count >= seeds,
                        None => start.elapsed() >= Duration::from_secs_f64(minutes * 60.0),
                    };
                    // The other threads continue after a failure of this one.
                    if finished || (!keep_going && !failures.is_empty()) {
                        return (stats, failures);
                    }
                    let outcome = run_seed(first.wrapping_add(count));
                    stats.add(&outcome.stats);
                    if let Some(failure) = outcome.failure {
                        println!("{failure}\n");
                        failures.push((failure.seed, failure.violation));
                    }
                    count += threads;
                }
            })
        })
        .collect();
    let mut stats = Stats::default();
    let mut failures = Vec::new();
    for worker in workers {
        match worker.join() {
            Ok((worker_stats, failed)) => {
                stats.add(&worker_stats);
                failures.extend(failed);
            }
            Err(_) => return ExitCode::FAILURE,
        }
    }
    // `stats.simulated` is in microseconds.
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    println!("first seed         {first}");
    print!("{stats}");
    #[expect(clippy::cast_precision_loss, reason = "the figures are only printed")]
    let (seeds_per_second, hours) =
        (stats.seeds as f64 / minutes / 60.0, stats.simulated as f64 / 3.6e9 / minutes / threads as f64);
    println!("elapsed minutes    {minutes:.2} on {threads} threads");
    if let Ok(used) = getrusage(UsageWho::RUSAGE_SELF) {
        let seconds = (used.user_time() + used.system_time()).num_milliseconds() / 1000;
        println!("CPU time           {} min {:02} s", seconds / 60, seconds % 60);
    }
    println!(
        "speed              {seeds_per_second:.1} seeds per second, {hours:.1} simulated hours per minute"
    );
    println!("failures           {}", failures.len());
    for (seed, violation) in &failures {
        println!("  {seed}: {}: {}", violation.check, violation.detail);
    }
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
