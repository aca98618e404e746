//! Converts the intent of a change from its message, and its preview to the plan that clients get.

use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::{
    intent::{Intent, KeptImage},
    preview::{
        Action, Change, ObjectChange, PlannedTask, Preview, describe_compose_differences,
        describe_opened_routes,
    },
};
use wharf_model::{Mode, ServiceName, Slot, StackSpec};
use wharf_proto::remarks::NoteKind;
use wharf_proto::v1::{
    PlanIntent, PlanStackResponse, PlannedChange, PlannedFailure, PlannedNote, PlannedObject,
    PlannedPlacement,
};
use wharf_replicated::{
    diff::{Difference, DifferenceKind},
    state::State,
};

/// Returns the plan for the preview of `spec`. Its differences have all values, and no texts yet: see
/// [`PlanStackResponse::disclose`].
pub(super) fn convert_preview(state: &State, spec: &StackSpec, preview: &Preview) -> PlanStackResponse {
    let mut placed_counts: BTreeMap<&ServiceName, u32> = BTreeMap::new();
    for task in &preview.placements {
        *placed_counts.entry(&task.service).or_insert(0) += 1;
    }
    let standby_restarts = BTreeSet::from_iter(&preview.standby_restarts);
    let changes = preview.changes.iter().map(|change| {
        if change.action == Action::Unchanged && standby_restarts.contains(&change.service) {
            describe_standby_restart(state, &change.service)
        } else {
            convert_change(state, spec, change, placed_counts.get(&change.service).copied().unwrap_or(0))
        }
    });
    let unplaced = preview.unplaced.iter().map(|unplaced| PlannedFailure {
        service: unplaced.service.to_string(),
        tasks: u32::try_from(unplaced.tasks).unwrap_or(u32::MAX),
        reason: unplaced.reason.clone(),
        awaits_dependency: unplaced.is_wait,
    });
    let notes = preview.notes.iter().cloned().chain(describe_compose_differences(state, spec));
    let notes = notes.chain(describe_opened_routes(state, spec));
    PlanStackResponse {
        version: preview.version,
        changes: changes.collect(),
        objects: preview.objects.iter().map(convert_object).collect(),
        placements: preview.placements.iter().map(convert_placement).collect(),
        unplaced: unplaced.collect(),
        notes: notes.map(PlannedNote::from).collect(),
        standby_restarts: preview.standby_restarts.iter().map(ToString::to_string).collect(),
        ..PlanStackResponse::default()
    }
}

/// Converts the change of a service. `placed` is the number of its new tasks that have found a node.
fn convert_change(state: &State, spec: &StackSpec, change: &Change, placed: u32) -> PlannedChange {
    let service = &change.service;
    let mut adds_tasks = None;
    let tasks = match change.action {
        Action::Remove => count_wanted_tasks(state, service),
        Action::Scale => {
            let before = count_wanted_tasks(state, service);
            let after = count_desired_tasks(spec, service).unwrap_or(0);
            adds_tasks = Some(after > before);
            after.abs_diff(before)
        }
        // A global service gets one task on each node that can run it.
        Action::Create => count_desired_tasks(spec, service).unwrap_or(placed),
        // Tasks without a placement are unchanged, or no node can run them.
        Action::Update => count_tasks_of_former_mode(state, spec, service).unwrap_or(placed),
        Action::Start => placed,
        Action::Configure | Action::Unchanged => 0,
    };
    PlannedChange {
        service: service.to_string(),
        action: describe_action(change.action).to_owned(),
        settings: change.fields.iter().cloned().map(Into::into).collect(),
        differences: Vec::new(),
        tasks,
        adds_tasks,
    }
}

/// Returns the number of tasks that a change between replicated and global replaces, if there are any.
fn count_tasks_of_former_mode(state: &State, spec: &StackSpec, name: &ServiceName) -> Option<u32> {
    let mode = spec.services.get(&*name.service)?.mode;
    let service = state.service_named(name).filter(|old| old.spec.mode.is_global() != mode.is_global())?;
    let former = state.tasks_of(service.id).filter(|task| task.is_wanted() && !task.slot.fits(mode));
    u32::try_from(former.count()).ok().filter(|count| *count > 0)
}

/// Returns the change of a service that keeps its spec, but restarts for the standby of a volume.
fn describe_standby_restart(state: &State, service: &ServiceName) -> PlannedChange {
    PlannedChange {
        service: service.to_string(),
        action: describe_action(Action::Update).to_owned(),
        settings: vec![Difference::new("standby of a volume", DifferenceKind::Changed).into()],
        differences: Vec::new(),
        tasks: count_wanted_tasks(state, service),
        adds_tasks: None,
    }
}

fn convert_object(change: &ObjectChange) -> PlannedObject {
    PlannedObject {
        kind: change.kind.to_owned(),
        name: change.name.to_string(),
        action: describe_action(change.action).to_owned(),
        settings: change.fields.iter().cloned().map(Into::into).collect(),
        differences: Vec::new(),
    }
}

fn describe_action(action: Action) -> &'static str {
    match action {
        Action::Create => "create",
        // `Configure` keeps the tasks. The response contains the changed settings in both cases.
        Action::Update | Action::Configure => "update",
        Action::Scale => "scale",
        Action::Start => "start",
        Action::Remove => "remove",
        Action::Unchanged => "unchanged",
    }
}

fn convert_placement(task: &PlannedTask) -> PlannedPlacement {
    let name = match task.slot {
        Slot::Replica(number) => format!("{}.{number}", task.service),
        Slot::Node(_) => format!("{}.{}", task.service, task.node_name),
    };
    PlannedPlacement { service: task.service.to_string(), task: name, node: task.node_name.clone() }
}

/// Returns the number of a service's tasks that do not have to stop.
fn count_wanted_tasks(state: &State, name: &ServiceName) -> u32 {
    let Some(service) = state.service_named(name) else { return 0 };
    u32::try_from(state.tasks_of(service.id).filter(|task| task.is_wanted()).count()).unwrap_or(u32::MAX)
}

/// Returns the number of tasks that should run at the same time. Returns `None` if the spec has no such
/// number: for global services, and for jobs that run by a schedule or on request.
fn count_desired_tasks(spec: &StackSpec, name: &ServiceName) -> Option<u32> {
    let service = spec.services.get(&*name.service)?;
    // A job with a schedule or with parameters gets tasks for each of its runs, and not when it is applied.
    if service.has_runs() {
        return None;
    }
    match service.mode {
        Mode::Replicated { replicas } => Some(replicas),
        Mode::ReplicatedJob { completions, concurrent } => Some(completions.min(concurrent)),
        Mode::Global | Mode::GlobalJob => None,
    }
}

/// Returns the intent that a client has sent.
pub(super) fn convert_intent(intent: &PlanIntent) -> Intent {
    Intent {
        outside_services: intent.outside_services.iter().cloned().collect(),
        has_built: intent.has_built,
        takes_rolled_back_builds: intent.takes_rolled_back_builds,
        takes_new_data_images: intent.takes_new_data_images,
        commit: intent.commit.clone(),
    }
}

/// Returns the note about an image that a service keeps.
pub(super) fn describe_kept_image(kept: &KeptImage) -> PlannedNote {
    // Whoever has pushed or committed the other image believes that it runs.
    PlannedNote::warning(NoteKind::Image, &kept.service, kept.describe())
}
