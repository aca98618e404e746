//! Writes the notes about a service in the plan of `wharf apply`: settings that have no effect, and what the
//! list of changes does not show. No note explains how Wharf works. `before` is the real state, and `after`
//! the simulated state after the change.
//!
//! A note about a lasting fact appears only in the plan that brings the fact about, so that people keep
//! reading notes. Warnings appear in each plan, until their cause is gone.

use super::{Note, NoteKind, Severity, splits, standbys};
use crate::{canary, routing, scheduler::explain_shared_nodes};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{ContainerSpec, Mode, MountKind, Order, Service, Slot, StackSpec, Task};
use wharf_replicated::{
    state::{
        State, eligibility::lacks_matching_node, needs::list_needed_sleepers,
        services::canaries::list_versions_to_compare,
    },
    update_policy::list_preceding_jobs,
};
use wharf_units::CommandLine;

/// Largest number of mounts that a note names.
const MAX_NAMED_MOUNTS: usize = 3;

/// Returns the notes about `service`. `before` is the current state, and `after` the predicted one, from
/// which `service` is taken. `has_placements` is true if new tasks of the service find a node.
pub(super) fn create_notes(
    before: &State,
    after: &State,
    service: &Service,
    has_placements: bool,
) -> Vec<Note> {
    let mut notes = Vec::new();
    let mut add = |severity, kind, texts: Vec<String>| {
        notes.extend(texts.into_iter().map(|text| Note::new(severity, kind, &service.name, text)));
    };
    add(Severity::Warning, NoteKind::Network, routing::warn_about_update(before, after, service));
    let explained = if service.spec.has_runs() {
        vec![(NoteKind::Schedule, explain_if_new(before, after, service, explain_sleepers))]
    } else {
        explain_tasks(before, after, service, has_placements)
    };
    for (kind, text) in explained {
        add(Severity::Note, kind, Vec::from_iter(text));
    }
    add(Severity::Note, NoteKind::Standby, standbys::create_notes(before, after, service));
    if has_placements {
        let text = explain_if_new(before, after, service, splits::explain_loopback_ports);
        add(Severity::Note, NoteKind::Network, Vec::from_iter(text));
    }
    notes
}

/// Returns the notes that concern several services of a stack together.
pub(super) fn create_stack_notes(before: &State, after: &State, spec: &StackSpec) -> Vec<Note> {
    let mut network_warnings = splits::create_warnings(after, &spec.name);
    let mut network_notes = routing::create_notes(after, spec, &mut network_warnings);
    if let Some(stack) = before.stack(&spec.name).filter(|_| !network_notes.is_empty()) {
        let present = before.complete_spec(stack, before.list_declared_specs(&spec.name));
        let known = BTreeSet::from_iter(routing::create_notes(before, &present, &mut Vec::new()));
        network_notes.retain(|note| !known.contains(note));
    }
    let groups = [
        (Severity::Warning, NoteKind::Network, network_warnings),
        (Severity::Warning, NoteKind::Standby, standbys::create_warnings(before, after, &spec.name)),
        (Severity::Note, NoteKind::Network, network_notes),
    ];
    let notes = groups.into_iter().flat_map(|(severity, kind, texts)| {
        texts.into_iter().map(move |(service, text)| Note { service, kind, severity, text })
    });
    notes.collect()
}

/// Returns the note that `explain` has on a service after the change, unless it had the same one before.
fn explain_if_new(
    before: &State,
    after: &State,
    service: &Service,
    explain: impl Fn(&State, &Service) -> Option<String>,
) -> Option<String> {
    let text = explain(after, service)?;
    let previous = before.service(service.id).and_then(|previous| explain(before, previous));
    (previous.as_ref() != Some(&text)).then_some(text)
}

/// Returns the notes about the order and the nodes of a service's tasks.
fn explain_tasks(
    before: &State,
    after: &State,
    service: &Service,
    has_placements: bool,
) -> Vec<(NoteKind, Option<String>)> {
    let mut notes = vec![
        (NoteKind::Rollout, explain_canary(before, service)),
        (NoteKind::Rollout, explain_jobs(before, after, service)),
        (NoteKind::Rollout, explain_remaining_tasks(before, after, service)),
    ];
    if has_placements && before.tasks_of(service.id).next().is_some() {
        let stop =
            explain_data_stop(before, service).or_else(|| explain_resource_stop(before, after, service));
        notes.push((NoteKind::Rollout, stop));
    }
    // The file does not show this volume, which may be why the task has no node.
    if service.unplaced.contains_key(&service.template_version) {
        notes.push((NoteKind::Data, explain_image_volume(after, service)));
    }
    if has_placements && matches!(service.spec.mode, Mode::Replicated { .. }) {
        notes.push((NoteKind::Placement, explain_if_new(before, after, service, explain_shared_nodes)));
    }
    notes
}

/// Returns a note if tasks of an older template keep running. They do so if their successors have no node, or
/// if the templates differ only in the placement rules and their nodes meet the new ones.
fn explain_remaining_tasks(before: &State, after: &State, service: &Service) -> Option<String> {
    let is_placed = |task: &Task| task.is_wanted() && task.node.is_some();
    let remaining_tasks = before.tasks_of(service.id).filter(|task| {
        is_placed(task)
            && task.template_version != service.template_version
            && after.task(task.id).is_some_and(|task| is_placed(task))
    });
    let remaining_tasks = Vec::from_iter(remaining_tasks);
    let remaining = remaining_tasks.len();
    if remaining == 0 {
        None
    } else if service.unplaced.contains_key(&service.template_version) || lacks_matching_node(after, service)
    {
        Some(format!("{} until there is a node for the new ones", describe_continuing(remaining)))
    } else {
        // Tasks also remain while their successors wait for a dependency.
        let container = &service.spec.template.container;
        remaining_tasks
            .iter()
            .all(|task| before.template_of(task).is_some_and(|own| own.container == *container))
            .then(|| format!("{}: only the placement rules have changed", describe_continuing(remaining)))
    }
}

/// Returns a note in one of two cases:
///
/// * The service is a job that does not run, because the change is a rollback.
/// * The service gets a new image, but a job that precedes it with the same program, such as its migration,
///   keeps the old image.
fn explain_jobs(before: &State, after: &State, service: &Service) -> Option<String> {
    let previous_service = before.service(service.id)?;
    if service.skips_run() && !previous_service.skips_run() {
        return Some("it does not run again, because this change is a rollback".to_owned());
    }
    // A rollback runs no job, and has its reasons for one that stays: the earlier image may harm the data.
    let last = after.stack(&service.name.stack).and_then(|stack| stack.releases.last());
    if last.is_some_and(|release| release.origin.is_return()) {
        return None;
    }
    let old = &previous_service.spec.template.container.image;
    let new = &service.spec.template.container.image;
    let mut jobs =
        list_preceding_jobs(before, previous_service).into_iter().filter_map(|job| after.service(job.id));
    let job = jobs.find(|job| old != new && job.spec.template.container.image == *old)?;
    let command = CommandLine::wharf(["update", job.name.to_string().as_str(), "--image", new.as_str()]);
    Some(format!("{} keeps the old image, and does not run; to run it first: {command}", job.name))
}

/// Returns a note that names the services of the job's stack that sleep (scale to zero) while idle, and that
/// a run of the job does not wake.
fn explain_sleepers(after: &State, job: &Service) -> Option<String> {
    if !job.spec.has_runs() {
        return None;
    }
    let woken = list_needed_sleepers(after, job);
    let others = after.services_of(&job.name.stack).filter(|other| other.spec.can_sleep());
    let names: Vec<&str> = others
        .filter(|other| woken.iter().all(|needed| needed.id != other.id))
        .map(|other| &*other.name.service)
        .collect();
    (!names.is_empty())
        .then(|| format!("its runs do not wake {}; name what they need in depends_on", names.join(", ")))
}

/// Returns a note if the update of a service with canaries has none, or waits for a person.
fn explain_canary(before: &State, service: &Service) -> Option<String> {
    service.spec.canary?;
    let previous_service = before.service(service.id)?;
    let has_new_template = previous_service.template_version != service.template_version;
    // Without a new template, the note is only about canaries that run already.
    if !has_new_template && !previous_service.runs_canary() {
        return None;
    }
    if has_new_template
        && list_versions_to_compare(before, service, previous_service.rollout.as_ref()).is_empty()
    {
        return Some("there is no canary, because no task runs or the version has run before".to_owned());
    }
    let reason = canary::explain_manual_promotion(before, service)?;
    Some(format!("the update waits for wharf rollout promote, because {reason}"))
}

/// Returns a note that a task stays on its node, because that has data at a path that only the image
/// declares.
fn explain_image_volume(after: &State, service: &Service) -> Option<String> {
    // One volume serves as the example for all. The tasks of a global service never leave their nodes.
    let mut volumes = service.list_all_image_volumes(&service.spec.template.container);
    let (name, mount) = volumes.find(|(_, mount)| matches!(mount.slot, Slot::Replica(_)))?;
    let (_, node) = after.volume(name)?.data.list_named_homes().next()?;
    Some(format!("the data in {}, which its image declares, is in volume {name} on {node}", mount.path))
}

fn describe_continuing(tasks: usize) -> String {
    if tasks == 1 { "1 task keeps running".to_owned() } else { format!("{tasks} tasks keep running") }
}

/// Returns a note that tasks stop before their successors start although the update's order is start-first,
/// because both write data.
fn explain_data_stop(before: &State, service: &Service) -> Option<String> {
    let version = service.template_version;
    let is_start_first = service.active_update_config().order == Order::StartFirst;
    let mut previous = before.tasks_of(service.id).filter(|task| task.is_wanted());
    if !is_start_first || previous.all(|task| service.starts_successor_first(task.template_version, version))
    {
        return None;
    }
    let data = describe_data(service, &service.templates.get(&version)?.spec.container);
    Some(format!(
        "each task stops before its successor starts, although the order is start-first: both write to {data}"
    ))
}

/// Returns a note that tasks stop before their successors start although the update's order is start-first,
/// because both cannot run on the same node.
fn explain_resource_stop(before: &State, after: &State, service: &Service) -> Option<String> {
    let template = &service.templates.get(&service.template_version)?.spec;
    if service.active_update_config().order != Order::StartFirst {
        return None;
    }
    // Returns why a task cannot run beside the previous task of its slot, if that is on the same node.
    let find_conflict = |task: &Arc<Task>| {
        let mut previous_tasks = before.slot_tasks(service.id, task.slot);
        let previous = previous_tasks
            .find(|previous| previous.id != task.id && previous.is_wanted() && previous.node == task.node)?;
        if before.template_of(previous)?.container.shares_host_port(&template.container) {
            Some("both publish the same port there")
        } else if template.placement.max_replicas_per_node == 1 {
            Some("max_replicas_per_node is 1")
        } else {
            None
        }
    };
    let mut tasks = after.tasks_of(service.id).filter(|task| task.is_wanted() && task.node.is_some());
    let reason = tasks.find_map(find_conflict)?;
    Some(format!(
        "a task stops before its successor starts on the same node, although the order is start-first: {reason}"
    ))
}

/// Names the mounts to which a container writes data: `db, /srv/a, ./data and 2 more`.
fn describe_data(service: &Service, container: &ContainerSpec) -> String {
    let names: Vec<&str> = container
        .mounts
        .iter()
        .filter(|mount| mount.holds_writable_data())
        .filter_map(|mount| match &mount.kind {
            MountKind::Volume { name, .. } => name.as_deref(),
            MountKind::Bind { source, .. } => Some(source),
            MountKind::Directory(directory) => Some(&directory.source),
            MountKind::Tmpfs { .. } | MountKind::Project { .. } => None,
        })
        .chain(service.list_all_image_volumes(container).map(|(name, _)| &**name))
        .collect();
    let more = names.len().saturating_sub(MAX_NAMED_MOUNTS);
    let named = names[..names.len() - more].join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}
