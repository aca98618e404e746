//! Parses `deploy.x-wharf-scale`: the settings for autoscaling a service.

use wharf_model::{Reservation, Resources, ScalePolicy, ids::Millis};

use super::field::Field;
use crate::model::DeployMode;
use crate::report::Report;

/// Largest target for the requests per second of a task.
const MAX_REQUESTS: f64 = 1e9;
/// Largest target that is given as a percentage.
const MAX_PERCENT: f64 = 1e4;

/// Parses the section. `cpus`, `memory` and `requests` are targets: the load per task that autoscaling aims
/// at. Percentages refer to the service's `resources`.
pub(super) fn parse_scale(
    field: &Field<'_>,
    mode: DeployMode,
    resources: &Resources,
    report: &mut Report,
) -> Option<ScalePolicy> {
    let section = field.parse_object(report)?;
    if mode != DeployMode::Replicated {
        return field.reject(report, "is only possible in the mode replicated");
    }
    let mut policy = ScalePolicy::default();
    if let Some(min) = section.field("min") {
        policy.min = min.parse_count(report)?;
    }
    match section.field("max") {
        Some(max) => policy.max = max.parse_count(report)?,
        // With `min: 0`, the service sleeps while it is idle. That is useful by itself, so `max` can keep its
        // default.
        None if policy.min == 0 => {}
        None => return field.reject(report, "the key max is missing"),
    }
    // A percentage refers to the reservation, or to the limit if there is no reservation.
    let find_base = |amount: fn(Reservation) -> u64| {
        [resources.reservations, resources.limits].into_iter().map(amount).find(|base| *base > 0)
    };
    if let Some(cpus) = section.field("cpus") {
        let base = find_base(|amounts| amounts.nano_cpus);
        policy.nano_cpus = parse_target(&cpus, base, Field::parse_cpus, report)?;
    }
    if let Some(memory) = section.field("memory") {
        let base = find_base(|amounts| amounts.memory);
        policy.memory = parse_target(&memory, base, Field::parse_bytes, report)?;
    }
    if let Some(requests) = section.field("requests") {
        let text = requests.parse_text(report)?;
        let Some(number) = text.parse::<f64>().ok().filter(|number| (0.001..=MAX_REQUESTS).contains(number))
        else {
            return requests
                .reject(report, format_args!("expected requests per second such as 50, found {text:?}"));
        };
        policy.milli_requests = (number * 1000.0).round() as u64;
    }
    if let Some(cooldown) = section.field("cooldown") {
        policy.cooldown = Millis::from(cooldown.parse_duration(report)?);
    }
    match policy.check() {
        Ok(()) => Some(policy),
        Err(error) => field.reject(report, error),
    }
}

/// Parses an amount such as `0.5`, or a percentage of `base` such as `70%`.
fn parse_target<'a>(
    field: &Field<'a>,
    base: Option<u64>,
    parse_amount: fn(&Field<'a>, &mut Report) -> Option<u64>,
    report: &mut Report,
) -> Option<u64> {
    let target = match (field.raw_text().and_then(|text| text.strip_suffix('%')), base) {
        (None, _) => parse_amount(field, report)?,
        (Some(_), None) => {
            let hint = "set one in deploy.resources, or write an amount";
            return field.reject_with_hint(report, "a percentage needs a reservation or a limit", hint);
        }
        (Some(text), Some(base)) => match text.trim().parse::<f64>() {
            Ok(percent) if (0.0..=MAX_PERCENT).contains(&percent) => {
                (base as f64 * percent / 100.0).round() as u64
            }
            _ => {
                return field
                    .reject(report, format_args!("expected a percentage such as 70%, found \"{text}%\""));
            }
        },
    };
    if target == 0 { field.reject(report, "must be more than 0") } else { Some(target) }
}
