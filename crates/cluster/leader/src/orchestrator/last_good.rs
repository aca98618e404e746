//! Finds the version that new and moved replicas get while an update cannot go on: it is paused, or no node
//! matches it. That is a small rollback, so it has the limits of one.

use super::context::Context;
use crate::releases::plan_service_undo;
use std::sync::Arc;
use wharf_model::{
    Baseline, DataId, DataRecord, Progress, Service, Slot, TaskTemplate, expand::has_placeholder,
};
use wharf_replicated::{
    access::{Rights, check_foreign_volumes},
    command::Command,
    handlers::{check_command, check_quotas},
    state::{Candidate, State, check_placement_rules, dependency::is_one_shot},
};

/// Last good version of a service whose update cannot go on.
pub(super) struct LastGood {
    version: u64,
    template: Arc<TaskTemplate>,
    /// Data that later versions have started on, with the slots of these tasks. `None` if their tasks have
    /// been removed, so that nobody knows.
    used_data: Option<Vec<(Slot, DataId)>>,
}

impl LastGood {
    /// Returns `None` if the update goes on, there is no such version, or the service cannot return to it.
    pub(super) fn find(context: &Context<'_>) -> Option<Self> {
        let Context { state, service, .. } = *context;
        let rollout = service.rollout.as_ref()?;
        // Canaries have rules of their own, Swarm knows no good version, and a job must not run again.
        let has_other_rules = service.runs_canary()
            || !state.follows_compose(service)
            || service.spec.mode.is_job()
            || is_one_shot(state, service);
        if !service.has_open_update() || !context.is_update_held() || has_other_rules {
            return None;
        }
        let version = match state.find_baseline(service) {
            Baseline::Running(version) => version,
            Baseline::Unknown => rollout.from,
            Baseline::Absent | Baseline::Completed(_) => return None,
        };
        let template = service.templates.get(&version)?.spec.clone();
        let is_usable = version != service.template_version
            && !has_failed_from_start(state, service)
            && has_objects(state, &template)
            && may_return(state, service, version);
        is_usable.then(|| LastGood { version, template, used_data: list_used_data(context, version) })
    }

    /// Returns the version, unless it has no node for this slot, or would get data that a later version has
    /// started on, and may have converted.
    pub(super) fn find_version_for(&self, context: &Context<'_>, slot: Slot) -> Option<u64> {
        let Context { state, service, .. } = *context;
        let candidate = Candidate { template: &self.template, service: service.id, slot };
        let has_node = match slot {
            Slot::Node(id) => {
                state.node(id).is_some_and(|node| check_placement_rules(candidate, node).is_ok())
            }
            Slot::Replica(_) => state.nodes().any(|node| check_placement_rules(candidate, node).is_ok()),
        };
        let mounts = state.list_data_mounts(&service.name, &self.template.container, slot);
        let is_safe = !mounts.iter().any(|mount| self.is_used(context, slot, &mount.data));
        (has_node && is_safe).then_some(self.version)
    }

    fn is_used(&self, context: &Context<'_>, slot: Slot, data: &DataId) -> bool {
        let Context { state, service, .. } = *context;
        let is_shared = matches!(data, DataId::Volume(name)
            if state.volume(name).is_some_and(|volume| volume.is_shared() || volume.csi.is_some()));
        // Each task of a global service has the copy of its own node.
        let has_same_copy = |other: Slot| other == slot || is_shared || matches!(slot, Slot::Replica(_));
        let container = &service.spec.template.container;
        // The record outlives the tasks of a slot that was scaled down.
        let mut writers = state.find_data(data).into_iter().flat_map(DataRecord::list_writers);
        let is_recorded = container.image != self.template.container.image
            && writers.any(|writer| *writer.image == *container.image && has_same_copy(writer.slot));
        is_recorded
            || match &self.used_data {
                Some(used) => {
                    used.iter().any(|(other, used)| has_same_copy(*other) && state.is_same_data(used, data))
                }
                None => {
                    let mounts = state.list_data_mounts(&service.name, container, slot);
                    mounts.iter().any(|mount| mount.is_writable && state.is_same_data(&mount.data, data))
                        && state.may_be_written(data)
                }
            }
    }
}

/// Returns the data that tasks of versions after `good` have started on, or may start on at any moment.
fn list_used_data(context: &Context<'_>, good: u64) -> Option<Vec<(Slot, DataId)>> {
    let Context { state, service, .. } = *context;
    let is_later = |version: u64| {
        (version > good || version == service.template_version)
            && !service.has_equivalent_templates(version, good)
    };
    let later = Vec::from_iter(state.tasks_of(service.id).filter(|task| is_later(task.template_version)));
    if later.is_empty() && context.is_paused() && is_later(service.template_version) {
        return None;
    }
    let started = later.into_iter().filter(|task| task.node.is_some() && !task.status.never_started);
    let used = started.flat_map(|task| {
        let writable = state.list_task_data(task).into_iter().filter(|mount| mount.is_writable);
        writable.map(move |mount| (task.slot, mount.data))
    });
    Some(used.collect())
}

/// Returns whether the version before the last changes was the service's first one, and has failed too.
fn has_failed_from_start(state: &State, service: &Service) -> bool {
    let (Some(stack), Some(releases)) =
        (state.stack(&service.name.stack), state.find_last_changes(service).releases)
    else {
        return false;
    };
    let previous = stack
        .list_changes(&service.name.service)
        .find(|(release, change)| release.number < *releases.start() && change.replaces_tasks);
    previous.is_some_and(|(_, change)| change.before.is_none() && change.progress == Progress::Failed)
}

/// Returns whether the networks and volumes of a template still exist. Only a real rollback creates them.
fn has_objects(state: &State, template: &TaskTemplate) -> bool {
    let container = &template.container;
    container.network_names().all(|name| state.network(name).is_some())
        && container.volume_names().all(|name| has_placeholder(name) || state.volume(name).is_some())
}

/// Returns whether the cluster would accept a rollback to `version` from those who have made the update.
fn may_return(state: &State, service: &Service, version: u64) -> bool {
    let Ok(rollback) = plan_service_undo(state, &service.name, Some(version)) else { return false };
    let command = Command::RollBack { rollback: Box::new(rollback) };
    let stack = &*service.name.stack;
    let is_commit = state.stack(stack).is_some_and(|stack| {
        let last = stack.list_changes(&service.name.service).find(|(_, change)| change.replaces_tasks);
        last.is_some_and(|(release, _)| release.commit.is_some())
    });
    let source = if is_commit { state.find_source_of(stack) } else { None };
    let of_author = (!service.spec.author.is_admin()).then(|| Rights::of_author(&service.spec.author));
    let mut all_rights =
        of_author.into_iter().chain(source.map(|source| Rights::of_source(state, source, stack)));
    all_rights.all(|rights| check_command(state, &rights, &command).is_ok())
        && check_foreign_volumes(state, &command).is_ok()
        && check_quotas(state, &command).is_ok()
}
