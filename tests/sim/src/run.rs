//! Simulates a cluster with the random numbers of one seed: first with faults, then without. At the end,
//! everything must run.

use super::{
    checks::{Check, Violation},
    options::Options,
    rng::Rng,
    stats::Stats,
    trace::TraceMode,
    workload::Operation,
    world::World,
};
use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};
use wharf_replicated::{command::Command, state::State};

/// Commands that the operator gives at equal intervals during the faults, each chosen for the latest state.
pub type Script = &'static [fn(&State) -> Command];

/// Number of trace lines in the report of a failure.
const TRACE_LINES: usize = 60;

/// Failed run.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Seed of the run.
    pub seed: u64,
    /// Number of events before the failure.
    pub step: u64,
    /// Violated rule.
    pub violation: Violation,
    /// Last lines of the trace.
    pub lines: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} fails at event {}: {}", self.seed, self.step, self.violation.check)?;
        writeln!(f, "{}", self.violation.detail)?;
        write!(
            f,
            "to repeat it with a full trace: cargo run --release -p wharf-sim -- --seed {} --trace",
            self.seed
        )
    }
}

/// Result of a run.
pub struct Outcome {
    /// Counters of the run.
    pub stats: Stats,
    /// Failure, if there was one.
    pub failure: Option<Failure>,
    /// Recorded lines of the trace.
    pub lines: Vec<String>,
}

/// Runs a seed. If it fails, runs it again to record the last lines of the trace.
#[must_use]
pub fn run_seed(seed: u64) -> Outcome {
    let outcome = run_seed_with_trace(seed, TraceMode::Off);
    if outcome.failure.is_some() { run_seed_with_trace(seed, TraceMode::Last(TRACE_LINES)) } else { outcome }
}

/// Runs a seed with a trace.
#[must_use]
pub fn run_seed_with_trace(seed: u64, mode: TraceMode) -> Outcome {
    run_seed_with_options(seed, choose_options(seed), /* script */ &[], mode)
}

/// Returns the settings of a seed.
#[must_use]
pub fn choose_options(seed: u64) -> Options {
    // The settings have their own generator, so that a change to them does not affect the rest of a run.
    Options::choose(&mut Rng::new(!seed))
}

/// Runs a seed with these settings.
#[must_use]
pub fn run_seed_with_options(seed: u64, options: Options, script: Script, mode: TraceMode) -> Outcome {
    let mut world = World::new(seed, options, mode);
    let result = catch_unwind(AssertUnwindSafe(|| simulate(&mut world, script)));
    if let Err(panic) = result {
        // The message of a panic is a `&str` or a `String`.
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
        world.record_violation(Check::Panic, text.unwrap_or_default());
    }
    let mut stats = std::mem::take(&mut world.stats);
    stats.seeds = 1;
    stats.simulated = world.now;
    stats.events = world.event_count;
    stats.commands = world.checks.history.commands;
    stats.writes = world.checks.responses.writes;
    stats.reads = world.checks.responses.reads;
    stats.runs = world.checks.runs.count;
    stats.task_moves = world.checks.tasks.moves;
    stats.volume_moves = world.checks.volumes.moves;
    if world.net.lost > 0 {
        stats.faults.insert("message lost", world.net.lost);
    }
    if world.net.duplicated > 0 {
        stats.faults.insert("message repeated", world.net.duplicated);
    }
    let lines = world.trace.lines();
    let step = world.event_count;
    let failure =
        world.violation.take().map(|violation| Failure { seed, step, violation, lines: lines.clone() });
    Outcome { stats, failure, lines }
}

/// Runs a cluster with faults, ends them, and waits until the cluster has converged.
fn simulate(world: &mut World, script: Script) {
    world.set_up();
    let interval = world.options.fault_time / (script.len() as u64 + 1);
    for choose_command in script {
        world.run_until(world.now + interval);
        let command = choose_command(&world.checks.history.latest_state().cloned().unwrap_or_default());
        world.queue_operation(Operation::Command(Box::new(command)));
    }
    world.run_until(world.options.fault_time);
    if world.violation.is_some() {
        return;
    }
    world.stop_faults();
    // The world keeps the violation.
    world.run_to_end().ok();
}
