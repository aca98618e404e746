//! Tables of jobs and of their runs. A run is one execution of a job, started by its schedule or on request.
//! Times are in the time zone of the job's schedule.

use super::{Table, fit_table};
use crate::output::advise_wharf;
use jiff::{Timestamp, tz::TimeZone};
use std::time::Duration;
use wharf_model::{ExecutionState, timetable::find_time_zone};
use wharf_problems::{Kind, TypedProblem};
use wharf_proto::display::{format_running, format_values};
use wharf_proto::v1::{JobRun, Problem, Service};

/// Format of a time with its seconds.
const FULL_TIME: &str = "%Y-%m-%d %H:%M:%S %Z";
/// Format of a time for narrow columns.
const SHORT_TIME: &str = "%b %d %H:%M %Z";

/// Returns the table of jobs, with the next and the last run of each.
pub fn job_table(jobs: &[Service], problems: &[Problem]) -> Table {
    fit_table(
        vec!["NAME", "SCHEDULE", "NEXT", "LAST", "RESULT", "MESSAGE"],
        jobs.iter().map(|job| create_row_with_problems(job, problems)).collect(),
    )
}

/// Returns what the column RESULT shows for a job.
pub fn find_job_result(job: &Service, problems: &[Problem]) -> String {
    create_row_with_problems(job, problems).into_iter().nth_back(1).unwrap_or_default()
}

fn create_row_with_problems(job: &Service, problems: &[Problem]) -> Vec<String> {
    let mut row = job_row(job);
    let is_overdue =
        |problem: &&Problem| problem.service == job.name && problem.kind() == Some(Kind::JobOverdue);
    if let Some(problem) = problems.iter().find(is_overdue) {
        // Replace the columns RESULT and MESSAGE.
        row.truncate(row.len() - 2);
        row.extend(["overdue".to_owned(), problem.reason.clone()]);
    }
    row
}

/// Returns the cells NAME, SCHEDULE, NEXT, LAST, RESULT and MESSAGE of a job.
fn job_row(job: &Service) -> Vec<String> {
    let name = job.name.clone();
    if !job.has_runs() {
        // This job runs only when it is created or changed, so it has no schedule and no list of runs.
        // `given_up` is set if the cluster no longer restarts its tasks.
        let result = if job.given_up.is_empty() { format_running(job) } else { "failed".to_owned() };
        return vec![name, String::new(), String::new(), String::new(), result, job.waiting.clone()];
    }
    let is_waiting = |run: &&JobRun| run.state() == Some(ExecutionState::Waiting);
    // Show the running run, because it says more than later ones that were skipped because of it. Otherwise
    // show the last run that does not wait.
    let last = job.runs.iter().find(|run| is_running(run)).or(job.runs.iter().rfind(|run| !is_waiting(run)));
    let next = match job.next_run {
        _ if job.stopped != 0 => "stopped".to_owned(),
        _ if job.schedule().is_none() => format!("{} waiting", job.runs.iter().filter(is_waiting).count()),
        0 => "suspended".to_owned(),
        next => format_time(job, next, SHORT_TIME),
    };
    let [time, state, message] = last.map_or_else(Default::default, |run| {
        [format_time(job, run.started, SHORT_TIME), run.state.clone(), explain_state(job, run)]
    });
    vec![
        name,
        job.schedule().map_or_else(|| "on request".to_owned(), |schedule| schedule.cron.clone()),
        next,
        time,
        state,
        message,
    ]
}

/// Returns the table of a job's latest runs.
pub fn run_table(job: &Service) -> Table {
    let has_parameters = !job.parameters().is_empty();
    let row = |run: &JobRun| {
        // A run without a task has never started. For an ended run, `since` is the time of its end, in
        // milliseconds.
        let has_duration = !is_running(run) && !run.task.is_empty();
        let duration = Duration::from_secs(run.since.saturating_sub(run.started).div_ceil(1000));
        vec![
            run.number.to_string(),
            match run.due {
                _ if has_parameters => format_values(run),
                0 => "by a user".to_owned(),
                due => format_time(job, due, FULL_TIME),
            },
            run.state.clone(),
            if has_duration { humantime::format_duration(duration).to_string() } else { String::new() },
            // The task whose log explains the result. It is "deleted" if the run had a task, but its log is
            // gone.
            match run.find_task_with_log() {
                "" if !run.task.is_empty() => "deleted",
                task => task,
            }
            .to_owned(),
            explain_state(job, run),
        ]
    };
    fit_table(
        vec!["RUN", if has_parameters { "VALUES" } else { "DUE" }, "RESULT", "DURATION", "TASK", "MESSAGE"],
        job.runs.iter().map(row).collect(),
    )
}

/// Describes the schedule of a job in one line. Returns an empty text if it has none.
pub fn describe_schedule(job: &Service) -> String {
    let Some(schedule) = job.schedule() else { return String::new() };
    let zone = if schedule.time_zone.is_empty() { "UTC" } else { &schedule.time_zone };
    format!("{} ({zone}); {}", schedule.cron, describe_next_run(job))
}

/// Describes when a job with a schedule or with parameters runs next.
pub fn describe_next_run(job: &Service) -> String {
    match job.next_run {
        _ if job.stopped != 0 => {
            format!("stopped; to let it run again: {}", advise_wharf(["start", &job.name]))
        }
        _ if !job.parameters().is_empty() => {
            format!("to run it: {}", advise_wharf(["job", "start", &job.name]))
        }
        0 => format!("suspended; to resume it: {}", advise_wharf(["scale", &format!("{}=1", job.name)])),
        next => format!("next run at {}", format_time(job, next, FULL_TIME)),
    }
}

fn is_running(run: &JobRun) -> bool {
    run.state() == Some(ExecutionState::Running)
}

/// Returns why a run has ended as it has, or why its tasks have no node.
fn explain_state(job: &Service, run: &JobRun) -> String {
    match job.unplaced.values().next() {
        Some(reason) if is_running(run) => reason.clone(),
        _ => run.message.clone(),
    }
}

fn format_time(job: &Service, millis: u64, format: &str) -> String {
    let zone =
        job.schedule().and_then(|schedule| find_time_zone(&schedule.time_zone)).unwrap_or(TimeZone::UTC);
    let time = i64::try_from(millis).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.map(|time| time.to_zoned_datetime(zone).strftime(format).to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Schedule, ServiceSpec};

    #[test]
    fn a_job_shows_local_times_and_the_run_that_has_not_ended() {
        let schedule = Schedule {
            cron: "30 2 * * *".to_owned(),
            time_zone: "Europe/Berlin".to_owned(),
            ..Schedule::default()
        };
        // 2026-07-01T00:30:00Z.
        let first = 1_782_865_800_000;
        let day = 86_400_000;
        let run = |started, state: &str| JobRun { started, state: state.to_owned(), ..JobRun::default() };
        let job = Service {
            name: "shop/backup".to_owned(),
            spec: Some(ServiceSpec { schedule: Some(schedule), ..ServiceSpec::default() }),
            next_run: first + 2 * day,
            runs: vec![run(first, "running"), run(first + day, "skipped")],
            ..Service::default()
        };
        let expected = ["shop/backup", "30 2 * * *", "Jul 03 02:30 CEST", "Jul 01 02:30 CEST", "running", ""];
        assert_eq!(job_row(&job), expected);
        assert_eq!(job_row(&Service { next_run: 0, ..job })[2], "suspended");
    }
}
