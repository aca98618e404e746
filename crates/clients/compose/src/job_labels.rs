//! Reads the labels with which other programs schedule jobs: [`cronjob`] for swarm-cronjob, and [`ofelia`]
//! for ofelia. The labels come from Compose files, or from clients of Docker's API.

pub mod cronjob;
pub mod ofelia;

pub use wharf_routes::labels::{LabelProblem, Labels};

use wharf_model::{
    Schedule,
    timetable::{ScheduleError, Timetable},
};

/// Prefixes with which an expression can name its time zone.
const ZONE_PREFIXES: [&str; 2] = ["CRON_TZ=", "TZ="];

/// Splits a text such as `CRON_TZ=Europe/Berlin 30 2 * * *` into its optional time zone and its cron
/// expression. Neither is validated.
pub(crate) fn split_time_zone(text: &str) -> Schedule {
    let prefixed = ZONE_PREFIXES.iter().find_map(|prefix| text.trim().strip_prefix(prefix)?.split_once(' '));
    let (zone, expression) = prefixed.unwrap_or(("", text));
    Schedule { cron: expression.trim().to_owned(), time_zone: zone.to_owned(), ..Schedule::default() }
}

/// Returns the message and the hint for an invalid schedule.
pub(crate) fn describe_error(schedule: &Schedule, error: &ScheduleError) -> (String, &'static str) {
    match error {
        ScheduleError::TimeZone => {
            (format!("{:?} {error}", schedule.time_zone), "write a name such as Europe/Berlin or UTC")
        }
        ScheduleError::Expression(_) => (
            format!("{:?} {error}", schedule.cron),
            "write minute, hour, day, month and weekday, such as \"30 2 * * *\", or @daily, or @every 10m",
        ),
    }
}

/// Parses and validates `text`, the value of `label`.
fn parse_schedule(label: &str, text: &str) -> Result<Schedule, LabelProblem> {
    let schedule = split_time_zone(text);
    let Err(error) = Timetable::parse(&schedule) else { return Ok(schedule) };
    let (message, hint) = describe_error(&schedule, &error);
    Err(LabelProblem::new(label, message, hint))
}

/// Warns about a schedule without a time zone. `program` would have used the zone of its own container.
fn warn_about_utc(label: &str, schedule: &Schedule, program: &str) -> Option<LabelProblem> {
    (schedule.time_zone.is_empty() && !schedule.cron.starts_with("@every")).then(|| {
        let hint = "for another time zone, begin the schedule with one such as CRON_TZ=Europe/Berlin";
        LabelProblem::new(
            label,
            format!("is in UTC, because Wharf starts the job instead of {program}"),
            hint,
        )
    })
}

/// Returns whether a value is true for Go's `strconv.ParseBool`. swarm-cronjob and ofelia are written in Go.
fn is_true(value: Option<&str>) -> bool {
    matches!(value, Some("1" | "t" | "T" | "true" | "True" | "TRUE"))
}
