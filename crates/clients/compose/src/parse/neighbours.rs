//! Parses the placement keys that concern other services:
//!
//! * `x-wharf-priority`: a task that finds no node can preempt tasks with a lower priority.
//! * `x-wharf-affinity`: tasks run `near` another service (on a node with one of its tasks) or `far` from it.

use wharf_model::{Affinity, Distance, MAX_AFFINITIES, PRIORITY_LABEL, keywords::Keyword};

use super::field::{Field, Object};
use crate::model::DeployMode;
use crate::report::{Pos, Report};

const AFFINITY_KEY: &str = "x-wharf-affinity";

/// Parses the priority in the section `deploy`: `placement.x-wharf-priority`, or else the equivalent label,
/// which can also be set through Docker's clients.
pub(super) fn parse_priority(deploy: &Object<'_>, report: &mut Report) -> Option<i32> {
    let find = |section: &str, key: &str| deploy.field(section)?.as_object()?.field(key);
    let field = find("placement", "x-wharf-priority").or_else(|| find("labels", PRIORITY_LABEL))?;
    match wharf_model::parse_priority(&field.parse_text(report)?) {
        Ok(priority) => Some(priority),
        Err(error) => field.reject(report, error),
    }
}

/// Parses the affinities in the section `placement`. The names are checked after all services are parsed.
pub(super) fn parse_affinities(
    placement: &Object<'_>,
    mode: DeployMode,
    report: &mut Report,
) -> Vec<Affinity> {
    let Some(field) = placement.field(AFFINITY_KEY) else { return Vec::new() };
    if mode.is_global() {
        field.error_hint(
            report,
            "a global service has a task on each node",
            "choose its nodes with constraints",
        );
    }
    let items = field.parse_items(report);
    if items.len() > MAX_AFFINITIES {
        field.error(report, format_args!("has more than {MAX_AFFINITIES} entries"));
    }
    let mut affinities: Vec<Affinity> = Vec::new();
    for item in &items {
        let Some(affinity) = parse_affinity(item, report) else { continue };
        let name = affinity.format_name();
        if affinities.iter().any(|other| other.format_name() == name && other.distance != affinity.distance) {
            item.error(report, format_args!("cannot be both near and far from {name}"));
        }
        affinities.push(affinity);
    }
    affinities
}

/// Parses an entry such as `{near: cache, required: false}`. It must have exactly one of `near` and `far`.
fn parse_affinity(field: &Field<'_>, report: &mut Report) -> Option<Affinity> {
    let object = field.parse_object(report)?;
    let mut distances =
        Distance::KEYWORDS.iter().filter_map(|(key, distance)| Some((object.field(key)?, *distance)));
    let (Some((name, distance)), None) = (distances.next(), distances.next()) else {
        return field.reject_with_hint(report, "needs either near or far", "for example: {near: cache}");
    };
    let required = object.field("required").and_then(|field| field.parse_boolean(report)).unwrap_or(true);
    Some(Affinity::new(distance, &name.parse_non_empty_text(report)?, required))
}

/// Service of the same project that an affinity names.
pub(super) struct Neighbour<'a> {
    pub(super) name: &'a str,
    pub(super) pos: Pos,
    /// True for a required `near`.
    pub(super) must_be_near: bool,
}

/// Returns the services of the same project that the affinities of a service name.
pub(super) fn find_neighbours<'a>(service: &Field<'a>) -> Vec<Neighbour<'a>> {
    // `parse_affinities` has already reported the errors, so the messages are discarded here.
    let report = &mut Report::default();
    let find_list = || {
        service
            .as_object()?
            .field("deploy")?
            .as_object()?
            .field("placement")?
            .as_object()?
            .field(AFFINITY_KEY)
    };
    let mut found = Vec::new();
    for item in find_list().map(|list| list.parse_items(report)).unwrap_or_default() {
        // An affinity with a stack is written as `STACK/SERVICE`, and is not checked against this project.
        let Some(affinity) = parse_affinity(&item, report).filter(|affinity| affinity.stack.is_none()) else {
            continue;
        };
        let Some(name) = item.as_object().and_then(|object| object.field(affinity.distance.keyword())) else {
            continue;
        };
        if let Some(text) = name.raw_text() {
            found.push(Neighbour {
                name: text,
                pos: name.pos(),
                must_be_near: affinity.requires(Distance::Near),
            });
        }
    }
    found
}
