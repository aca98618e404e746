//! Problems of jobs that run repeatedly: on a schedule, or on request with values for their parameters. A
//! *run* is one such execution. `Service::runs` lists the latest runs, oldest first. The job's `overlap`
//! policy decides what happens if a run is due while the previous run has not ended.
//!
//! These problems are detected:
//!
//! * the last run has failed;
//! * a run with parameters was interrupted by the failure of its node, and nobody has repeated it;
//! * with `overlap: replace`, each run is stopped by the next run before it completes;
//! * with other overlap policies, a run takes so long that it blocks later runs.

use std::time::Duration;

use wharf_model as model;
use wharf_model::{
    ExecutionState, Overlap, TaskState, ids::Timestamp, keywords::Keyword, timetable::Timetable,
};
use wharf_proto::v1::{JobRun, Problem, Remedy, Service, Task, service_spec::Mode};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_apply, offer_log, offer_restart},
    services::SETTLING_TIME,
};

/// Number of blocked or replaced runs at which a job is reported.
const MAX_BLOCKED_RUNS: usize = 3;
/// Longest time for which a run may block the next run, even if fewer runs were due meanwhile.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(6 * 3600);
/// A run is not overdue until it has taken this many times as long as the job's longest completed run.
const DURATION_FACTOR: u64 = 2;
/// Time for which a run that its node has interrupted is shown.
const INTERRUPTION_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Returns whether a user has suspended a scheduled job, or scaled it to zero. Like a stopped service, such a
/// job has no problems.
fn is_suspended(job: &Service) -> bool {
    let mode = job.spec.as_ref().and_then(|spec| spec.mode.as_ref());
    let has_no_slots = matches!(mode, Some(Mode::ReplicatedJob(mode)) if mode.completions == 0);
    job.schedule().is_some_and(|schedule| schedule.suspended || has_no_slots)
}

/// Returns the remedy that shows the log of a run, unless none of its tasks is left.
fn offer_run_log(run: &JobRun) -> Option<Remedy> {
    let task = run.find_task_with_log();
    (!task.is_empty()).then(|| offer_log(task))
}

/// Returns a problem if the latest run with a result (complete or failed) has failed.
pub(crate) fn find_failed_run(job: &Service) -> Option<Problem> {
    if is_suspended(job) {
        return None;
    }
    let mut results = job
        .runs
        .iter()
        .rev()
        .filter(|run| matches!(run.state(), Some(ExecutionState::Complete | ExecutionState::Failed)));
    let run = results.next().filter(|run| run.state() == Some(ExecutionState::Failed))?;
    let log = offer_run_log(run);
    let next_step = match job.parameters() {
        [] if find_running(job).is_some() => {
            advise("The next run has begun. To follow it:", &["logs", "-f", &job.name])
        }
        [] => offer_restart("Run it again:", &job.name),
        _ => advise("For the values of the run:", &["describe", "job", &job.name]),
    };
    let remedies = log.into_iter().chain([next_step]).collect();
    let title = format!("The last run of {} has failed", job.name);
    let problem =
        create_problem(Kind::JobFailed, &job.name, Severity::Critical, title, &run.message, remedies);
    Some(Problem { since: run.since, ..problem })
}

/// Returns the interrupted runs of a job with parameters, each with the time until which it is reported. A
/// run is omitted if a later run has the same parameter values.
pub(crate) fn list_interrupted_runs(job: &Service) -> impl Iterator<Item = (&JobRun, Timestamp)> {
    let is_repeated = move |run: &JobRun| {
        job.runs.iter().any(|later| later.number > run.number && later.values == run.values)
    };
    let runs = job
        .runs
        .iter()
        .filter(move |run| run.interrupted && !job.parameters().is_empty() && !is_repeated(run));
    runs.map(|run| (run, Timestamp(run.since).plus(INTERRUPTION_RETENTION)))
}

pub(crate) fn find_interrupted_run(job: &Service, now: Timestamp) -> Option<Problem> {
    let (run, _) = list_interrupted_runs(job).find(|(_, until)| now <= *until)?;
    let remedies = vec![advise(
        "Start it again with the same values, which this shows:",
        &["describe", "job", &job.name],
    )];
    let title = format!("Run {} of {} was interrupted", run.number, job.name);
    let problem =
        create_problem(Kind::JobFailed, &job.name, Severity::Critical, title, &run.message, remedies);
    Some(Problem { since: run.since, ..problem })
}

fn find_running(job: &Service) -> Option<&JobRun> {
    job.runs.iter().find(|run| run.state() == Some(ExecutionState::Running))
}

/// Finds a job whose last runs were each replaced by the next one before they could complete.
pub(crate) fn find_replaced_runs(job: &Service) -> Option<Problem> {
    let is_result =
        |run: &&JobRun| !matches!(run.state(), Some(ExecutionState::Running | ExecutionState::Skipped));
    let results = job.runs.iter().rev().filter(is_result);
    let replaced = Vec::from_iter(results.take_while(|run| run.state() == Some(ExecutionState::Replaced)));
    // If the job waits, for example for a dependency, that wait is the problem to report.
    if replaced.len() < MAX_BLOCKED_RUNS || is_suspended(job) || !job.waiting.is_empty() {
        return None;
    }
    let mut remedies = Vec::from_iter(offer_run_log(replaced.first()?));
    remedies.push(offer_apply("If it needs more time, change its schedule or set overlap: skip, and run:"));
    let title = format!("No run of {} completes", job.name);
    let reason =
        format!("Each of its last {MAX_BLOCKED_RUNS} runs was stopped, because the next one was due.");
    Some(create_problem(Kind::JobOverdue, &job.name, Severity::Warning, title, &reason, remedies))
}

/// Returns the time from which the current run of a scheduled job is overdue. That is when both conditions
/// hold:
///
/// * It has blocked [`MAX_BLOCKED_RUNS`] later runs, or has blocked the next run for [`MAX_BLOCKING_TIME`].
/// * It has taken [`DURATION_FACTOR`] times as long as the longest completed run.
pub(crate) fn find_run_deadline(job: &Service, tasks: &[Task]) -> Option<Timestamp> {
    // A run blocks nothing if no further run is due, or if the next run replaces it.
    let schedule = job.schedule().filter(|schedule| {
        !schedule.suspended && Overlap::from_keyword(&schedule.overlap) != Some(Overlap::Replace)
    })?;
    // Waiting for a dependency is a separate problem, and not part of the run's duration.
    if !job.waiting.is_empty() {
        return None;
    }
    let run = find_running(job)?;
    // The time that the run's first task has needed to start does not count.
    let first_task =
        tasks.iter().find(|task| task.id == run.task && task.state() == Some(TaskState::Running));
    let started = first_task.map_or(run.started, |task| task.since);
    let schedule = model::Schedule {
        cron: schedule.cron.clone(),
        time_zone: schedule.time_zone.clone(),
        ..model::Schedule::default()
    };
    let timetable = Timetable::parse(&schedule).ok()?;
    let first_blocked = timetable.find_next(Timestamp(started))?;
    let mut due_times = std::iter::successors(Some(first_blocked), |due| timetable.find_next(*due));
    let last_blocked = due_times.nth(MAX_BLOCKED_RUNS - 1).unwrap_or(Timestamp(u64::MAX));
    let blocking_deadline = last_blocked.min(first_blocked.plus(MAX_BLOCKING_TIME));

    let completed = job.runs.iter().filter(|run| run.state() == Some(ExecutionState::Complete));
    let longest_run = completed.map(|run| run.since.saturating_sub(run.started)).max().unwrap_or(0);
    let allowed_duration =
        Duration::from_millis(longest_run.saturating_mul(DURATION_FACTOR)).max(SETTLING_TIME);
    Some(blocking_deadline.max(Timestamp(started).plus(allowed_duration)))
}

pub(crate) fn find_overdue_run(job: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    let since = find_run_deadline(job, tasks).filter(|deadline| *deadline < now)?;
    let run = find_running(job)?;
    let mut remedies = Vec::from_iter(offer_run_log(run));
    // Given the name of a job, `wharf kill` selects its first task that still runs.
    remedies.push(advise("If it hangs, end it:", &["kill", &job.name]));
    let title = format!("A run of {} does not end", job.name);
    let reason =
        format!("Run {} takes unusually long, and no later run starts until it has ended.", run.number);
    Some(Problem {
        since: since.0,
        ..create_problem(Kind::JobOverdue, &job.name, Severity::Warning, title, &reason, remedies)
    })
}
