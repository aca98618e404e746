//! Order of stopping tasks whose services depend on each other (`depends_on`). The dependents stop first, so
//! that they can still use their dependencies during their shutdown. A dependent that does not stop delays
//! its dependencies only for its grace period. The plugins of a CSI driver stop after its volumes were
//! unmounted. In a paced drain, global tasks stop last, because they often collect the logs of the others.

use super::{context::Context, reconciliation::ReconciliationBuilder, replacement};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_model::{
    CsiAttachment, CsiRole, DesiredState, Mode, Service, ServiceName, Task, TaskState,
    ids::{Millis, NodeId, ServiceId, Timestamp},
};
use wharf_replicated::state::{NodeLoad, State};

/// Time after the grace period of a task within which the agent reports the task's end.
const END_REPORT_DELAY: Duration = Duration::from_secs(5);

/// Time for which a removed CSI driver waits until volumes have left their nodes.
const MAX_DRIVER_DELAY: Duration = Duration::from_secs(2 * 60);

/// Delay before a task is stopped on which other tasks depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StopDelay {
    /// Latest end of the delay. It is `None` if it is not known yet: a dependent has not been asked to stop,
    /// or a CSI volume is still on the node.
    until: Option<Timestamp>,
}

impl StopDelay {
    /// Requests a reconciliation when the delay is over. If the dependents end earlier, the events about
    /// their end request one.
    pub(super) fn reconcile_afterwards(self, context: &Context<'_>, changes: &mut ReconciliationBuilder) {
        if let Some(until) = self.until {
            changes.reconcile_at(context.service.id, until);
        }
    }
}

/// Returns the delay for the tasks of a service that is being removed; `None` if they may stop now. Services
/// that depend on this one, and were removed at the same time or before, stop first.
pub(super) fn find_removal_delay(context: &Context<'_>) -> Option<StopDelay> {
    let service = context.service;
    let dependents = context.state.removing_services_in(&service.name.stack).filter(|other| {
        // For a service that is being removed, `updated` is the start of the removal.
        other.updated <= service.updated && other.spec.depends_on.contains_key(&*service.name.service)
    });
    find_delay(context, dependents.flat_map(|other| context.state.tasks_of(other.id)))
        .or_else(|| find_driver_removal_delay(context))
}

/// Returns the delay for the tasks of a stopped service; `None` if they may stop now. Stopped services that
/// depend on it end first.
pub(super) fn find_stop_delay(context: &Context<'_>) -> Option<StopDelay> {
    let state = context.state;
    let dependents = state.dependents_of(&context.service.name).filter(|other| state.is_stopped(other));
    find_delay(context, dependents.flat_map(|other| state.tasks_of(other.id)))
}

/// Returns the delay if the removed service is a CSI driver that still has to unmount or detach a volume. It
/// waits only for attachments whose tasks have ended or are being removed too, and for at most
/// `MAX_DRIVER_DELAY`.
fn find_driver_removal_delay(context: &Context<'_>) -> Option<StopDelay> {
    let state = context.state;
    let until = context.service.updated.plus(MAX_DRIVER_DELAY);
    let driver = context.service.spec.template.container.csi_driver.as_ref()?;
    let is_ending = |attachment: &CsiAttachment| {
        let mut services = attachment.tasks.iter().filter_map(|id| state.service(state.task(*id)?.service));
        attachment.is_active() && services.all(|service| service.removing)
    };
    let mut volumes = state.csi_volumes_of(&driver.name).filter_map(|volume| volume.csi.as_ref());
    let must_wait = until > context.now && volumes.any(|csi| csi.attachments.values().any(is_ending));
    must_wait.then_some(StopDelay { until: Some(until) })
}

/// Returns whether `task` is the node plugin of a CSI driver, and a volume of that driver is still in use on
/// its node.
fn has_csi_volumes(context: &Context<'_>, task: &Task) -> bool {
    let driver = context.state.template_of(task).and_then(|template| template.container.csi_driver.as_ref());
    let (Some(driver), Some(node)) = (driver, task.node) else { return false };
    let mut volumes = context.state.csi_volumes_of(&driver.name).filter_map(|volume| volume.csi.as_ref());
    driver.role.includes(CsiRole::Node)
        && volumes.any(|csi| csi.attachments.get(&node).is_some_and(CsiAttachment::is_active))
}

/// Returns the delay for `task` on a node that is being drained or shuts down; `None` if it may stop now.
/// Tasks on the node whose services depend on the service of `task` stop first. In a paced drain, a global
/// task also waits for the tasks that are not global.
pub(super) fn find_drain_delay(context: &Context<'_>, task: &Task) -> Option<StopDelay> {
    let node = context.state.node(task.node?).filter(|node| node.must_release_tasks())?;
    // A task that uses the namespaces of an ended task is of no use to others.
    if !is_needed_by_dependents(context, task) || context.has_lost_namespaces(task) {
        return None;
    }
    if has_csi_volumes(context, task) {
        return Some(StopDelay { until: None });
    }
    let partners = if node.is_paced() { list_partners(context, task) } else { Vec::new() };
    if !partners.is_empty() {
        return find_delay(context, partners.into_iter());
    }
    let dependents = context.state.dependents_of(&context.service.name);
    let stops_last = node.is_paced() && context.service.spec.mode == Mode::Global;
    let others = if stops_last { list_services_before_global(context, node.id) } else { Vec::new() };
    let tasks = dependents.map(|dependent| &**dependent).chain(others).flat_map(|dependent| {
        // After an update, the task of a job's old template may continue until there is a node for the new
        // one. Such a task causes no delay.
        let will_stop = |task: &&Arc<Task>| {
            !dependent.spec.mode.is_job() || task.template_version == dependent.template_version
        };
        let ids = context.state.find_load(node.id).into_iter().flat_map(|load| &load.tasks);
        let on_node = ids.filter_map(|id| context.state.task(*id));
        let tasks: Vec<&Arc<Task>> =
            on_node.filter(|task| task.service == dependent.id).filter(will_stop).collect();
        tasks
    });
    find_delay(context, tasks)
}

/// Returns the replicas that use the namespaces of `task`, if it waits only for these. They stay down until
/// it has moved, and meanwhile their budget may hold back other dependents. Those need no wait if another
/// replica serves them.
fn list_partners<'a>(context: &Context<'a>, task: &Task) -> Vec<&'a Arc<Task>> {
    let Context { state, service, .. } = *context;
    let dependents = state.dependents_of(&service.name);
    let replicated = dependents.filter(|dependent| matches!(dependent.spec.mode, Mode::Replicated { .. }));
    let users: Vec<&Arc<Task>> = replicated
        .flat_map(|dependent| state.slot_tasks(dependent.id, task.slot))
        .filter(|other| context.list_namespace_owners(other).iter().any(|owner| owner.id == task.id))
        .collect();
    let mut replicas = state.tasks_of(service.id);
    let is_substitute = |other: &Task| other.slot != task.slot && replacement::is_serving(context, other);
    if !users.is_empty() && replicas.any(|other| is_substitute(other)) { users } else { Vec::new() }
}

/// Returns the services on a node whose tasks stop before that of the global service.
///
/// A global task stops before its dependencies. If it has any on the node, it does not wait for those of
/// other global tasks either, or two of them could wait for each other. Nor does it wait for a CSI driver,
/// which may be waiting for its volumes.
fn list_services_before_global<'a>(context: &Context<'a>, node: NodeId) -> Vec<&'a Service> {
    let state = context.state;
    let ids = state.find_load(node).into_iter().flat_map(NodeLoad::services);
    let services = ids.filter_map(|id| state.service(id)).map(|service| &**service);
    let (global, mut others): (Vec<&Service>, Vec<&Service>) =
        services.partition(|service| service.spec.mode == Mode::Global);
    others.retain(|other| !other.is_standalone());
    let own = list_dependencies(state, vec![context.service]);
    if others.iter().any(|other| own.contains(&other.id)) {
        let needed = list_dependencies(state, global);
        others.retain(|other| !needed.contains(&other.id));
    }
    others.retain(|other| other.spec.template.container.csi_driver.is_none());
    others
}

/// Returns the services that the `open` ones depend on, directly or through others.
fn list_dependencies<'a>(state: &'a State, mut open: Vec<&'a Service>) -> BTreeSet<ServiceId> {
    let mut found = BTreeSet::new();
    while let Some(service) = open.pop() {
        for name in service.spec.depends_on.keys() {
            if let Some(other) = state.service_named(&ServiceName::new(&service.name.stack, name))
                && found.insert(other.id)
            {
                open.push(other);
            }
        }
    }
    found
}

/// Returns the time by which the end of a task is reported that was asked to stop.
pub(super) fn find_latest_end(state: &State, task: &Task) -> Timestamp {
    let grace = state.template_of(task).map_or(Millis::ZERO, |template| template.container.stop_grace_period);
    task.stopping.plus(state.find_stop_timeout(task).unwrap_or(grace)).plus(END_REPORT_DELAY)
}

/// Returns whether tasks that depend on `task` may still need it: its container runs, as far as the state
/// shows, and the task was not asked to stop.
pub(super) fn is_needed_by_dependents(context: &Context<'_>, task: &Task) -> bool {
    task.is_wanted() && is_running(context, task)
}

/// Returns whether a task is `Starting` or `Running` on a reachable node.
fn is_running(context: &Context<'_>, task: &Task) -> bool {
    context.is_live(task) && task.status.state >= TaskState::Starting
}

/// Returns the delay that the tasks in `dependents` cause, because they stop first. Returns `None` if all of
/// them have ended or have had enough time to end.
fn find_delay<'a>(
    context: &Context<'_>,
    dependents: impl Iterator<Item = &'a Arc<Task>>,
) -> Option<StopDelay> {
    let mut latest_end = context.now;
    for task in dependents.filter(|task| is_running(context, task)) {
        // This dependent has not been asked to stop yet, so its grace period has not begun.
        if task.desired <= DesiredState::Running {
            return Some(StopDelay { until: None });
        }
        latest_end = latest_end.max(find_latest_end(context.state, task));
    }
    (latest_end > context.now).then_some(StopDelay { until: Some(latest_end) })
}
