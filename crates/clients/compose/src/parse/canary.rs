//! Parses `x-wharf-canary`: the first tasks of an update get a share of the requests before the other tasks
//! are replaced.

use wharf_model::{Canary, ids::Millis};

use super::field::Field;
use crate::report::Report;

/// Parses a mapping, or a text such as `10%`, which is short for `{share: 10%}`.
pub(super) fn parse_canary(field: &Field<'_>, report: &mut Report) -> Option<Canary> {
    let default = Canary::default();
    let Some(section) = field.as_object() else {
        return Some(Canary { share: parse_share(field, report)?, ..default });
    };
    let find = |key: &str| section.field(key);
    let duration = find("duration").and_then(|field| field.parse_duration(report));
    Some(Canary {
        share: find("share").and_then(|field| parse_share(&field, report)).unwrap_or(default.share),
        blue_green: section.parse_flag("blue_green", report),
        duration: duration.map_or(default.duration, Millis::from),
        min_requests: find("min_requests")
            .and_then(|field| field.parse_count(report))
            .unwrap_or(default.min_requests),
        auto_promote: find("auto_promote")
            .and_then(|field| field.parse_boolean(report))
            .unwrap_or(default.auto_promote),
    })
}

fn parse_share(field: &Field<'_>, report: &mut Report) -> Option<u32> {
    let text = field.parse_text(report)?;
    // The percent sign is required. Without it, 1 could mean all requests, and 5 a number of tasks.
    match text.strip_suffix('%').and_then(|number| number.trim().parse::<u32>().ok()) {
        Some(share) if share <= Canary::MAX_SHARE => Some(share),
        _ => {
            let message =
                format!("expected a whole percentage from 0% to {}%, found {text:?}", Canary::MAX_SHARE);
            field.reject_with_hint(report, message, "for example 10%")
        }
    }
}
