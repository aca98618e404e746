//! Says in a plan which data gets a restore point, which gets none and why, and what a return with the data
//! does.

use std::collections::{BTreeMap, BTreeSet};

use wharf_leader::releases::points::{ReturnPlan, can_back_up};
use wharf_model::{DataId, Gap, PointStep, Progress, ReleaseOutcome, RestorePoint};
use wharf_proto::{
    point_text::name_data,
    remarks::NoteKind,
    v1::{DataReturn, PlanStackResponse, PlannedNote, PlannedPoint},
};
use wharf_replicated::state::State;
use wharf_units::format_bytes;

/// Returns the names of volumes and paths, each once.
pub fn to_names<'a>(data: impl Iterator<Item = &'a DataId>) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(data.map(|data| data.as_str().to_owned())))
}

/// Adds the point of the release that a change would make.
pub(super) fn add_to_plan(state: &State, stack: &str, point: &RestorePoint, plan: &mut PlanStackResponse) {
    let entries = point.data.iter().map(|entry| &entry.data);
    let gaps = point.gaps.iter().map(|(data, gap)| (data.as_str().to_owned(), name_gap(*gap).to_owned()));
    let mut planned = PlannedPoint {
        data: to_names(entries.clone()),
        gaps: gaps.collect(),
        without_backup: to_names(entries.filter(|data| !can_back_up(state, data))),
        holds_clients: point.is_quiet,
        is_return: point.restores.is_some(),
        gap_warnings: Vec::new(),
    };
    if !planned.is_return {
        let text = describe_update(state, point, &planned.data);
        if point.gaps.is_empty() {
            plan.notes.push(PlannedNote::note(NoteKind::Rollout, stack, text));
        } else {
            planned.gap_warnings.push(text.clone());
            plan.notes.push(PlannedNote::warning(NoteKind::Data, stack, text));
        }
    }
    plan.point = Some(planned);
}

/// Returns the plan's one line on the point of an update.
fn describe_update(state: &State, point: &RestorePoint, data: &[String]) -> String {
    let mut parts = Vec::new();
    if point.step != PointStep::Skipped {
        parts.push(format!("a restore point keeps {}", name_data(data)));
    }
    let limits =
        BTreeSet::from_iter(point.list_own_data().filter_map(|own| Some((&own.data, own.size_limit?))));
    parts.extend(limits.iter().map(|(data, limit)| format!("{data} only up to {}", format_bytes(*limit))));
    let mut gaps: BTreeMap<String, Vec<&DataId>> = BTreeMap::new();
    for (data, gap) in &point.gaps {
        gaps.entry(explain_gap(state, data, *gap)).or_default().push(data);
    }
    parts.extend(gaps.into_iter().map(|(reason, data)| {
        format!("no restore point for {}, because {reason}", name_data(&to_names(data.into_iter())))
    }));
    parts.join("; ")
}

fn name_gap(gap: Gap) -> &'static str {
    match gap {
        Gap::Declined => "declined",
        Gap::ForeignStorage => "foreign-storage",
        Gap::OldAgent(_) => "old-agent",
        Gap::NodeDown(_) => "node-down",
        Gap::Missing => "missing",
        Gap::NoEarlierRelease => "no-earlier-release",
        Gap::TooLarge(_) => "too-large",
        Gap::Excluded => "excluded",
    }
}

/// Returns words that follow "because".
fn explain_gap(state: &State, data: &DataId, gap: Gap) -> String {
    match gap {
        Gap::Declined => "the update is to go without one".to_owned(),
        Gap::ForeignStorage => "a plugin or another file system has it".to_owned(),
        Gap::OldAgent(node) => format!("the agent of node {} is too old", state.node_name(node)),
        Gap::NodeDown(node) => format!("node {} is down", state.node_name(node)),
        Gap::Missing => "no node has it".to_owned(),
        Gap::Excluded => "it has x-wharf-restore-point: false".to_owned(),
        Gap::NoEarlierRelease => {
            let remedy = match data {
                DataId::Volume(name) => format!("to keep a copy first: wharf volume snapshot {name}"),
                DataId::Path(_) => "copy it first".to_owned(),
            };
            format!("the stack was removed, and has no earlier release to return to; {remedy}")
        }
        Gap::TooLarge(limit) => {
            format!("it has more than {} or too many files, or cannot be copied", format_bytes(limit))
        }
    }
}

/// Returns a warning if a stack returns to the data that a failed or undone release has left.
fn warn_of_origin(state: &State, planned: &ReturnPlan) -> Option<String> {
    let (stack, to) = (state.stack(&planned.rollback.spec.name)?, planned.to);
    let release = stack.release(to)?;
    let source = planned.rollback.restores.and_then(|number| stack.release(number));
    // This return leads to the last version that has worked, so an earlier one would be wrong advice.
    if release.has_worked() && source.is_some_and(|source| source.has_failed_to_undo(to)) {
        return None;
    }
    let has_failed = match release.outcome {
        ReleaseOutcome::Failed | ReleaseOutcome::RolledBack => true,
        ReleaseOutcome::Undone => release.services.values().any(|change| change.progress == Progress::Failed),
        _ => return None,
    };
    let finding = if has_failed {
        "has failed, and this is the data which that failed version left, perhaps half migrated"
    } else {
        "was undone, and this is the data which that version left"
    };
    Some(format!("release {to} {finding}. For the data from before it, choose an earlier release"))
}

/// Lets the plan of a return begin with what it means for the data.
pub fn describe_return(
    state: &State,
    planned: &ReturnPlan,
    returned: &DataReturn,
    plan: &mut PlanStackResponse,
) {
    let stack = &planned.rollback.spec.name;
    let warn = |text: String| PlannedNote::warning(NoteKind::Data, stack, text);
    let losers = Vec::from_iter(planned.losers.iter().map(String::as_str)).join(", ");
    let losers = if losers.is_empty() { losers } else { format!(" by {losers}") };
    let mut notes = vec![warn(format!(
        "the restore point replaces the data of {}, while the application is stopped. This sets aside {}{losers}: \
         a new point keeps them, so the return can be taken back",
        name_data(&returned.data),
        returned.describe_writes()
    ))];
    if let Some(text) = warn_of_origin(state, planned) {
        notes.insert(0, warn(text));
    }
    notes.extend(planned.left.iter().map(|data| {
        warn(format!("{data} is not in the restore point, so it stays as it is, perhaps migrated"))
    }));
    if !planned.spared.is_empty() {
        let text = format!(
            "the data of other applications stays as it is: {}",
            name_data(&to_names(planned.spared.iter()))
        );
        notes.push(PlannedNote::note(NoteKind::Data, stack, text));
    }
    notes.extend(planned.changed_secrets.iter().map(|name| {
        warn(format!(
            "secret {name} has changed since the restore point. If it is a password, the earlier data has the \
             earlier one"
        ))
    }));
    plan.notes.splice(..0, notes);
}
