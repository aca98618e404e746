//! Says in a plan which data gets a restore point, which gets none and why, and what a return with the data
//! does.

use std::collections::BTreeSet;

use wharf_cluster::{
    backup::SET_REPOSITORY_COMMAND,
    command::Command,
    model::{DataId, Gap, PointStep, Progress, ReleaseOutcome, RestorePoint},
    releases::points::{ReturnPlan, can_back_up, preview_point},
    state::State,
};
use wharf_proto::{
    point_text::name_data,
    remarks::NoteKind,
    v1::{DataReturn, PlanStackResponse, PlannedNote, PlannedPoint},
};
use wharf_units::format_bytes;

fn to_names<'a>(data: impl Iterator<Item = &'a DataId>) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(data.map(|data| data.as_str().to_owned())))
}

/// Adds the point of the release that `command` would make.
pub(super) fn add_to_plan(state: &State, stack: &str, command: &Command, plan: &mut PlanStackResponse) {
    let Some(point) = preview_point(state, command) else { return };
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
        for (data, gap) in &point.gaps {
            let text = format!("{data} gets no restore point, because {}", explain_gap(state, data, *gap));
            planned.gap_warnings.push(text.clone());
            plan.notes.push(PlannedNote::warning(NoteKind::Data, stack, text));
        }
        if point.step != PointStep::Skipped {
            let texts = describe_update(state, stack, &point, &planned);
            plan.notes
                .extend(texts.into_iter().map(|text| PlannedNote::note(NoteKind::Rollout, stack, text)));
        }
    }
    plan.point = Some(planned);
}

fn describe_update(state: &State, stack: &str, point: &RestorePoint, planned: &PlannedPoint) -> Vec<String> {
    let mut text = format!("a restore point keeps {} first. ", name_data(&planned.data));
    if let Some(obstacle) = &point.obstacle {
        text += &format!(
            "The data does not return by itself, because {obstacle}; to return with it: wharf rollout undo {stack} \
             --with-data"
        );
    } else {
        let writers = Vec::from_iter(point.writers.iter().cloned());
        let stops = match writers.len() {
            0 => String::new(),
            1 => format!(", and {} is stopped", writers[0]),
            _ => format!(", and {} are stopped", name_data(&writers)),
        };
        text += &format!(
            "Until the new version is ready, clients are held back{stops}. If it \
             fails before that, the data returns by itself"
        );
    }
    let mut texts = vec![text];
    let limits = point
        .data
        .iter()
        .filter_map(|entry| Some((&entry.data, entry.size_limit?, entry.find_file_limit()?)));
    texts.extend(BTreeSet::from_iter(limits).into_iter().map(|(data, limit, files)| {
        format!(
            "the point leaves out {data} if that has more than {} or {files} files, or cannot be read, unless its \
             service has x-wharf-restore-point: true",
            format_bytes(limit)
        )
    }));
    if !planned.without_backup.is_empty() {
        let remedy = if state.cluster_repository().is_none() {
            format!("the cluster has no repository; to set one: {SET_REPOSITORY_COMMAND}")
        } else {
            format!("the cluster makes none of {}", name_data(&planned.without_backup))
        };
        texts.push(format!(
            "if the data has gigabytes of unchanged files, a return may need a backup, and {remedy}"
        ));
    }
    texts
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
    let mut notes = vec![warn(format!(
        "the restore point replaces the data of {}, while the application is stopped. This sets aside {}: a new \
         point keeps them, so the return can be taken back",
        name_data(&returned.data),
        returned.describe_writes()
    ))];
    if let Some(text) = warn_of_origin(state, planned) {
        notes.insert(0, warn(text));
    }
    let gaps = planned.gaps.iter();
    notes.extend(
        gaps.map(|(data, _)| warn(format!("{data} is not in the restore point, so it stays as it is"))),
    );
    notes.extend(planned.changed_secrets.iter().map(|name| {
        warn(format!(
            "secret {name} has changed since the restore point. If it is a password, the earlier data has the \
             earlier one"
        ))
    }));
    plan.notes.splice(..0, notes);
    let text = "what has left the stack does not roll back: mail, payments, and files in object storage";
    plan.notes.push(PlannedNote::note(NoteKind::Data, stack, text));
}
