//! Judges the canary of an update: compares the answers of both versions, which the proxies have counted.
//!
//! A canary is a task of the new version that gets a share of the requests before the rollout continues. It
//! fails if its rate of errors, or of slow answers, exceeds the old version's rate by more than a tolerance
//! and by more than chance explains. It passes if both rates are within the tolerance. In between it
//! continues, because more requests settle the question. If the old version fails most requests, it cannot
//! serve as a baseline: the canary does not pass by failing equally often, and its answer times are not
//! compared.
//!
//! # States
//!
//! ```text
//!  new template --> canaries run -- Passed, or promoted by hand --> the rollout updates all slots
//!                    ^    |  |
//!                    +----+  +-- Failed --> RollingBack
//!                     Open   +-- Stuck (failed, but the author may not roll back) --> Paused
//! ```
//!
//! The arrows are the values of [`CanaryVerdict`]. `orchestrator/canary.rs` runs the tasks, and
//! `handlers/services/canaries.rs` applies a verdict. A verdict names the version of the service, so a late
//! verdict cannot promote a newer template.

use crate::{
    releases::{RollbackObstacle, plan_automatic_rollback},
    routing::read_declarations,
};
use std::time::Duration;
use wharf_model::{
    Canary, CanaryVerdict, DesiredState, Mode, Service, TaskState,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{command::Command, state::State};
use wharf_routes::control::{ANSWER_TIMES, Answers};
use wharf_units::format_duration;

/// Factor by which a rate of the new version may exceed the rate of the old one.
const TOLERATED_FACTOR: f64 = 1.25;
/// Rate of errors that is tolerated in addition to `TOLERATED_FACTOR`.
const TOLERATED_ERRORS: f64 = 0.002;
/// The same for slow answers. It is higher, because a new task is slow until its caches are filled.
const TOLERATED_SLOW_ANSWERS: f64 = 0.05;
/// Rate of errors from which a version counts as not working.
const OUTAGE_ERRORS: f64 = 0.5;
/// Number of standard deviations within which a measured rate may differ from the true one.
const DEVIATIONS: f64 = 3.0;

/// Answers of both versions since the canary began, on all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurements {
    /// Answers of the canaries.
    pub new: Answers,
    /// Answers to the other requests.
    pub old: Answers,
    /// True if too many nodes have not sent their numbers, so that a promotion could overlook errors.
    pub is_partial: bool,
}

/// Number of bad answers among all answers of one version.
#[derive(Clone, Copy)]
struct Rate {
    bad: u64,
    all: u64,
}

impl Rate {
    fn value(self) -> f64 {
        (self.bad as f64 / self.all.max(1) as f64).min(1.0)
    }

    /// Returns the lowest and the highest true rate that fits the measurement (Wilson's interval).
    fn find_bounds(self) -> (f64, f64) {
        let rate = self.value();
        let all = self.all.max(1) as f64;
        let square = DEVIATIONS * DEVIATIONS;
        let centre = rate + square / (2.0 * all);
        let radius = DEVIATIONS * (rate * (1.0 - rate) / all + square / (4.0 * all * all)).sqrt();
        ((centre - radius) / (1.0 + square / all), (centre + radius) / (1.0 + square / all))
    }
}

/// Rates of both versions for one kind of bad answers.
struct Comparison {
    new: Rate,
    old: Rate,
    tolerance: f64,
}

impl Comparison {
    /// Returns whether the measured rate of the new version is tolerable.
    fn is_within_limit(&self) -> bool {
        self.new.value() <= self.old.value() * TOLERATED_FACTOR + self.tolerance
    }

    /// Returns whether the new version exceeds the limit even if chance has distorted both rates against it.
    fn is_surely_worse(&self) -> bool {
        let (lowest_new, _) = self.new.find_bounds();
        let (_, highest_old) = self.old.find_bounds();
        lowest_new > highest_old * TOLERATED_FACTOR + self.tolerance
    }
}

/// Returns the command with the verdict on a service's canary, or `None` if none runs.
#[must_use]
pub fn judge(state: &State, service: &Service, measured: &Measurements, now: Timestamp) -> Option<Command> {
    if service.rollout.is_none() || !service.runs_canary() || service.is_paused() {
        return None;
    }
    let (mut verdict, mut message) = decide(state, service, service.spec.canary.as_ref()?, measured, now);
    // A failed canary is rolled back in the name of its author, who may lack the rights for the earlier
    // version.
    let planned = if verdict == CanaryVerdict::Failed {
        plan_automatic_rollback(state, service, &message)
            .and_then(|rollback| rollback.map(Some).ok_or(RollbackObstacle::AlreadyUndone))
    } else {
        Ok(None)
    };
    let rollback = planned.unwrap_or_else(|obstacle| {
        let lacks_earlier_version = obstacle == RollbackObstacle::NoEarlierVersion;
        verdict = if lacks_earlier_version { CanaryVerdict::NoEarlierVersion } else { CanaryVerdict::Stuck };
        message = format!("{message}; {obstacle}");
        None
    });
    Some(Command::JudgeCanary {
        service: service.id,
        version: service.version,
        verdict,
        message: message.into(),
        rollback,
    })
}

/// Returns the verdict, and its explanation for users:
///
/// * `Failed` as soon as the canary surely has more errors.
/// * `Failed` if it is surely slower, but only after its full duration and enough requests.
/// * `Open` while it waits for something: its start, a user, time, figures, or more requests.
/// * `Passed` otherwise.
fn decide(
    state: &State,
    service: &Service,
    settings: &Canary,
    measured: &Measurements,
    now: Timestamp,
) -> (CanaryVerdict, String) {
    let Measurements { new, old, is_partial } = measured;
    let compare = |new_bad: u64, old_bad: u64, tolerance: f64| Comparison {
        new: Rate { bad: new_bad, all: new.requests },
        old: Rate { bad: old_bad, all: old.requests },
        tolerance,
    };
    // `slower[step]` is the number of answers that took longer than `ANSWER_TIMES[step]` milliseconds.
    let step = find_slow_step(old);
    let new_errors = if planted_bugs::is_active(Bug::CanaryErrorsIgnored) { 0 } else { new.errors };
    let errors = compare(new_errors, old.errors, TOLERATED_ERRORS);
    let times = compare(new.slower[step], old.slower[step], TOLERATED_SLOW_ANSWERS);
    let figures = format!(
        "{} of {} requests failed and {} took over {} (old version: {} of {}, and {})",
        new.errors,
        new.requests,
        times.new.bad,
        format_duration(Duration::from_millis(ANSWER_TIMES[step])),
        old.errors,
        old.requests,
        times.old.bad
    );
    let start = find_start(state, service);
    let has_run_long_enough = start.is_some_and(|start| start.plus(settings.duration) <= now);
    let has_enough_requests = new.requests >= u64::from(settings.min_requests);
    // An old version that fails most requests cannot serve as a baseline for answer times.
    let are_times_comparable = errors.old.value() < OUTAGE_ERRORS;
    if errors.is_surely_worse() {
        return (
            CanaryVerdict::Failed,
            format!("the canary has more errors: {figures}{}", explain_refusals(new)),
        );
    }
    let can_judge_times = has_run_long_enough && has_enough_requests && are_times_comparable;
    if can_judge_times && times.is_surely_worse() {
        return (CanaryVerdict::Failed, format!("the canary is slower: {figures}"));
    }
    // The canary has not failed. It passes unless one of these reasons keeps it waiting.
    let reason_to_wait = if start.is_none() && count_tasks(service) > 0 {
        "is starting".to_owned()
    } else if let Some(reason) = explain_manual_promotion(state, service) {
        format!("waits for wharf rollout promote {}, because {reason}", service.name)
    } else if !has_run_long_enough {
        format!("runs for {}", format_duration(settings.duration.to_duration()))
    } else if *is_partial {
        "waits for the figures of nodes that do not answer".to_owned()
    } else if !has_enough_requests {
        format!("waits for {} requests", settings.min_requests)
    } else if errors.new.value() >= OUTAGE_ERRORS && errors.is_within_limit() {
        "waits for requests that succeed, because both versions fail".to_owned()
    } else if !errors.is_within_limit() || (are_times_comparable && !times.is_within_limit()) {
        "waits for more requests, because it may be worse".to_owned()
    } else {
        return (CanaryVerdict::Passed, format!("the canary has passed: {figures}"));
    };
    let figures = if new.requests > 0 { format!("; {figures}") } else { String::new() };
    (CanaryVerdict::Open, format!("the canary {reason_to_wait}{figures}"))
}

/// Explains the errors that no client has seen, because an old task has answered instead.
fn explain_refusals(new: &Answers) -> String {
    match new.refused {
        0 => String::new(),
        count => format!(
            "; it refused the connection for {count} of them; if it needs longer to listen, give it a health check"
        ),
    }
}

/// Returns the index of the threshold in [`ANSWER_TIMES`] above which an answer counts as slow. It is one
/// step above the first threshold within which the old version answers 90% of its requests.
fn find_slow_step(old: &Answers) -> usize {
    let usual = old.slower.iter().take_while(|slower| **slower > old.requests / 10).count();
    (usual + 1).min(ANSWER_TIMES.len() - 1)
}

/// Returns the number of canaries that an update of the service has.
#[must_use]
pub fn count_tasks(service: &Service) -> u32 {
    let (Some(settings), Mode::Replicated { replicas }) = (&service.spec.canary, service.spec.mode) else {
        return 0;
    };
    settings.count_tasks(replicas, service.writes_data(service.template_version))
}

/// Returns whether each slot of a service has a canary that writes data, for example after it was scaled down
/// to these slots. No old task may get their data, so they serve as ordinary tasks.
#[must_use]
pub fn has_only_canaries(state: &State, service: &Service) -> bool {
    let newest = state.slots_of(service.id).filter_map(|(_, mut tasks)| tasks.pop());
    let mut staying = newest.filter(|task| task.desired != DesiredState::Remove).peekable();
    staying.peek().is_some()
        && staying.all(|task| service.is_canary(task) && service.writes_data(task.template_version))
}

/// Returns the time since which the oldest canary runs, or `None` unless all of them run.
fn find_start(state: &State, service: &Service) -> Option<Timestamp> {
    let running = state.tasks_of(service.id).filter(|task| {
        task.is_wanted()
            && task.status.state == TaskState::Running
            && service.has_equivalent_templates(task.template_version, service.template_version)
    });
    let starts: Vec<Timestamp> = running.filter_map(|task| task.status.running).collect();
    if starts.len() < count_tasks(service) as usize {
        return None;
    }
    starts.into_iter().min()
}

/// Returns why the cluster does not promote the canaries of a service by itself, if that is so.
#[must_use]
pub fn explain_manual_promotion(state: &State, service: &Service) -> Option<&'static str> {
    let settings = service.spec.canary.as_ref()?;
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let has_routes = read_declarations(&service.name.service, &service.spec, reads_traefik)
        .is_some_and(|found| found.gets_requests());
    if count_tasks(service) == 0 || has_only_canaries(state, service) {
        Some("the service has no replica to spare for a canary")
    } else if !settings.auto_promote {
        Some("auto_promote is false")
    } else if settings.min_requests == 0 {
        // The promotion needs no measured requests, so the canary need not receive any.
        None
    } else if settings.share == 0 {
        Some("its share is 0%")
    } else {
        (!has_routes).then_some("only the requests of routes are measured, and it has none")
    }
}

/// Returns whether an update has done all that it can do before a user promotes it.
#[must_use]
pub fn awaits_promotion(state: &State, service: &Service) -> bool {
    is_ready(state, service) && explain_manual_promotion(state, service).is_some()
}

/// Returns whether an update has started all its canaries, and waits for the verdict.
#[must_use]
pub fn is_ready(state: &State, service: &Service) -> bool {
    service.runs_canary()
        && !service.is_paused()
        && (count_tasks(service) == 0 || find_start(state, service).is_some())
}
