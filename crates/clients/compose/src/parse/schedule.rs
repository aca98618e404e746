//! Parses the schedule of a job: `deploy.x-wharf-schedule`, or the labels of swarm-cronjob, a program that
//! starts Swarm services on a schedule.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_model::{
    Overlap, Schedule,
    ids::Millis,
    keywords::Keyword,
    timetable::{ScheduleError, Timetable},
};

use super::field::{Field, Object};
use crate::job_labels::cronjob::{self, CronJob};
use crate::job_labels::{LabelProblem, describe_error, split_time_zone};
use crate::report::Report;

/// Key of the schedule in `deploy`.
pub(super) const KEY: &str = "x-wharf-schedule";
/// Shortest `start_deadline`. Every start is a little late, so a shorter one would skip runs by chance.
const MIN_START_DEADLINE: Duration = Duration::from_secs(1);

/// Schedule of a service.
pub(super) struct ScheduledJob {
    pub(super) schedule: Schedule,
    /// Number of tasks of a run, if the labels of swarm-cronjob define the job. It replaces
    /// `deploy.replicas`, which is 0 in files for that program.
    pub(super) replicas: Option<u32>,
}

/// Parses the schedule in a section `deploy`. The labels of swarm-cronjob are removed from `labels`, so that
/// this program does not start the job a second time.
pub(super) fn parse_schedule(
    deploy: &Object<'_>,
    labels: &mut BTreeMap<String, String>,
    report: &mut Report,
) -> Option<ScheduledJob> {
    let job = match deploy.field(KEY) {
        Some(field) => ScheduledJob { schedule: parse_section(&field, report)?, replicas: None },
        None => parse_labels(&deploy.field("labels")?, labels, report)?,
    };
    cronjob::remove_labels(labels);
    Some(job)
}

/// Parses `x-wharf-schedule`: a cron expression, or a mapping with the key `cron`.
fn parse_section(field: &Field<'_>, report: &mut Report) -> Option<Schedule> {
    let Some(section) = field.as_object() else {
        return parse_times(field, /* zone */ None, report);
    };
    let Some(cron) = section.field("cron") else {
        return field.reject_with_hint(
            report,
            "has no key cron",
            "for each night at 2:30, add cron: \"30 2 * * *\"",
        );
    };
    let overlap = section.field("overlap").and_then(|field| field.parse_choice(report, Overlap::KEYWORDS));
    let start_deadline = section.field("start_deadline").and_then(|field| parse_deadline(&field, report));
    let times = parse_times(&cron, section.field("time_zone").as_ref(), report)?;
    let suspended = section.parse_flag("suspended", report);
    Some(Schedule { overlap: overlap.unwrap_or_default(), start_deadline, suspended, ..times })
}

fn parse_deadline(field: &Field<'_>, report: &mut Report) -> Option<Millis> {
    let deadline = field.parse_duration(report)?;
    if deadline < MIN_START_DEADLINE {
        field.error_hint(report, "is shorter than 1s", "remove it to let runs start however late they are");
    }
    Some(Millis::from(deadline))
}

/// Parses the labels of swarm-cronjob. `labels` are the values of `section`, which provides the positions for
/// messages.
fn parse_labels(
    section: &Field<'_>,
    labels: &BTreeMap<String, String>,
    report: &mut Report,
) -> Option<ScheduledJob> {
    let find_label = |problem: &LabelProblem| section.as_object()?.field(&problem.label);
    match cronjob::parse(labels) {
        Ok(job) => {
            let CronJob { schedule, replicas, warning } = job?;
            if let Some(warning) = warning {
                find_label(&warning).as_ref().unwrap_or(section).warn(report, &warning.message, warning.hint);
            }
            Some(ScheduledJob { schedule, replicas: Some(replicas) })
        }
        Err(error) => {
            find_label(&error).as_ref().unwrap_or(section).error_hint(report, error.message, error.hint);
            None
        }
    }
}

/// Parses a cron expression and its time zone. The zone comes from `zone`, or from a prefix of the expression
/// such as `CRON_TZ=Europe/Berlin`.
pub(super) fn parse_times(
    cron: &Field<'_>,
    zone: Option<&Field<'_>>,
    report: &mut Report,
) -> Option<Schedule> {
    let mut schedule = split_time_zone(&cron.parse_non_empty_text(report)?);
    if let Some(zone) = zone {
        if !schedule.time_zone.is_empty() {
            return zone.reject_with_hint(report, "is also set in cron", "remove one of them");
        }
        schedule.time_zone = zone.parse_text(report)?;
    }
    let Err(error) = Timetable::parse(&schedule) else { return Some(schedule) };
    let (message, hint) = describe_error(&schedule, &error);
    let faulty_field = match zone {
        Some(zone) if error == ScheduleError::TimeZone => zone,
        _ => cron,
    };
    faulty_field.error_hint(report, message, hint);
    None
}
