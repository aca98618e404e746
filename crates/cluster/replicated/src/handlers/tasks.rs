//! Commands that create, place, stop and delete tasks, and that record the reports of agents.
//!
//! Each command is a batch of independent parts. The state may change between the leader's decision and the
//! command, so each part is checked again, and omitted if it no longer applies. The calls of `planted_bugs`
//! let tests switch a check off, to prove that the simulation notices. They do nothing in released programs.
//!
//! A task is *wanted* if it should be ready or running, has its slot, and has not ended. A started task can
//! become *lost* when its node goes down: it loses its slot to a successor, but may still run. It stays
//! *recoverable* until it ends or is asked to stop: if the node returns, an orchestrator keeps one of the two
//! tasks.
//!
//! States are compared by their order. Desired states are `Ready < Running < Shutdown < Remove`. Actual
//! states go from `New`, `Pending` and `Assigned`, through the agent's states, to the final ones.
//!
//! `first_use` confirms or undoes the reservation of a task's new volumes on its node. `preemption` stops
//! tasks to free capacity for tasks with a higher priority. `image_volumes` records the volumes that reports
//! reveal, and `data_findings` who has written them.

mod data_findings;
mod first_use;
mod image_volumes;
pub(super) mod preemption;
pub(super) mod task_moves;
mod waiting_volumes;

use super::rules::{Handler, Rules, select_entries};
use crate::{
    access::{Action, User},
    audit::entry_for_task,
    command::{NewTask, TaskReport},
    event::Event,
    feasibility::{Candidate, Locations, check_placement_rules, compute_allocation},
    state::{NodeLoad, State},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AuditEntry, DesiredState, NodeState, Slot, Task, TaskState,
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
    planted_bugs::{self, Bug},
};

/// Slots in which a command has given a task the desired state `Running`.
pub(crate) type StartedSlots = BTreeSet<(ServiceId, Slot)>;

/// Creates tasks, except where the slot already has a wanted task with the same template that can stay on its
/// node. If another task occupies the slot, the new task is only prepared (`Ready`), and started later.
pub(crate) fn create(tasks: &[NewTask]) -> Handler<'_> {
    Rules::for_controllers(Level::FIRST).with_events(move |state| derive_creation(state, tasks))
}

pub(super) fn derive_creation(state: &State, tasks: &[NewTask]) -> Vec<Event> {
    create_in_slots(state, tasks, is_leaving_node, is_slot_occupied)
}

pub(crate) fn create_in_slots(
    state: &State,
    tasks: &[NewTask],
    is_leaving: fn(&State, &Task) -> bool,
    is_occupied: fn(&State, &NewTask, &StartedSlots) -> bool,
) -> Vec<Event> {
    let mut next_id = state.next_id();
    // Service, slot and template version of the tasks that this command has created so far.
    let mut created: BTreeSet<(ServiceId, Slot, u64)> = BTreeSet::new();
    let mut started_slots = StartedSlots::new();
    let mut events = Vec::with_capacity(tasks.len());
    for task in tasks {
        let Some(service) = state.service(task.service) else { continue };
        let has_same_task = state.slot_tasks(task.service, task.slot).any(|other| {
            other.is_wanted() && other.template_version == task.template_version && !is_leaving(state, other)
        });
        let has_usable_template = service.templates.contains_key(&task.template_version) && !service.removing;
        // A new task must not have the desired state `Shutdown` or `Remove`.
        let is_created_stopped = task.desired > DesiredState::Running;
        if has_same_task || !has_usable_template || is_created_stopped || state.is_stopped(service) {
            continue;
        }
        if !created.insert((task.service, task.slot, task.template_version)) {
            continue;
        }
        // The command was created for an older state. If the slot has another task by now, the new one must
        // not run beside it.
        let must_wait =
            is_occupied(state, task, &started_slots) || state.is_held_back(service, task.template_version);
        let desired = if must_wait { DesiredState::Ready } else { task.desired };
        if desired == DesiredState::Running {
            started_slots.insert((task.service, task.slot));
        }
        events.push(Event::TaskCreated {
            id: TaskId(next_id),
            service: task.service,
            slot: task.slot,
            template_version: task.template_version,
            desired,
            hold_until: task.hold_until,
        });
        next_id += 1;
    }
    events
}

pub(crate) fn is_slot_occupied(state: &State, task: &NewTask, started_slots: &StartedSlots) -> bool {
    state.find_blocking_task(task.into()).is_some() || started_slots.contains(&(task.service, task.slot))
}

/// Returns whether a task has to leave its node. Its replacement may then be created with the same template,
/// before the task is asked to stop. A task has to leave if:
///
/// * the node is drained or shuts down
/// * the node no longer meets the template's affinities or placement rules
fn is_leaving_node(state: &State, task: &Task) -> bool {
    let node = task.node.and_then(|node| state.node(node));
    let (Some(node), Some(_)) = (node, state.template_of(task)) else { return false };
    node.must_release_tasks() || state.breaks_affinity(task) || breaks_placement_rules(state, task)
}

pub(crate) fn breaks_placement_rules(state: &State, task: &Task) -> bool {
    let node = task.node.and_then(|node| state.node(node));
    let (Some(node), Some(template)) = (node, state.template_of(task)) else { return false };
    check_placement_rules(Candidate { template, service: task.service, slot: task.slot }, node).is_err()
}

/// Places tasks that still need a node, if the placement is still feasible. If a task's volumes or networks
/// are new on its node, other events record that before `TaskPlaced`.
pub(crate) fn place(placements: &[(TaskId, NodeId)]) -> Handler<'_> {
    Rules::for_controllers(Level::FIRST).with_events(move |state| {
        let mut loads: BTreeMap<NodeId, NodeLoad> = BTreeMap::new();
        // Nodes of volumes and networks, including the nodes that earlier placements of this command add.
        let mut locations = Locations::new(state);
        let mut placed: BTreeSet<TaskId> = BTreeSet::new();
        let mut events = Vec::with_capacity(placements.len());
        for (id, node_id) in placements {
            let (Some(task), Some(node)) = (state.task(*id), state.node(*node_id)) else { continue };
            let is_stopped = state.service(task.service).is_some_and(|service| state.is_stopped(service));
            let needs_node = task.node.is_none() && task.is_wanted() && !placed.contains(id) && !is_stopped;
            // If a lost task of the slot has returned with its node, this task is not placed until an
            // orchestrator has chosen which of the two keeps the slot.
            if !needs_node || state.has_returned_predecessor(task) {
                continue;
            }
            let Some(template) = state.template_of(task) else { continue };
            let load = loads.entry(*node_id).or_insert_with(|| state.load(*node_id));
            let candidate = Candidate { template, service: task.service, slot: task.slot };
            let taken = waiting_volumes::take(state, task, candidate);
            if !taken.is_empty() {
                events.extend(taken);
                continue;
            }
            let allocation = match compute_allocation(candidate, node, load, &locations) {
                Ok(allocation) => allocation,
                Err(_) if planted_bugs::is_active(Bug::PlacementUnchecked) => None,
                Err(_) => continue,
            };
            // Later placements of this command must see the resources that this one takes.
            load.add_task(*id, task.service, template);
            load.assign_devices(*id, allocation.as_ref());
            placed.insert(*id);
            events.extend(locations.add_placement(candidate, *node_id));
            events.push(Event::TaskPlaced { id: *id, node: *node_id, allocation });
        }
        events
    })
}

/// Stores the scheduler's reasons why tasks have no node. `New` tasks that have a reason become `Pending`.
///
/// * `reasons` has a service, a template version, and the reason for the tasks of that version. `None`
///   deletes the stored reason.
/// * `waits` lists the services and template versions whose tasks only wait for a dependency.
pub(crate) fn explain<'a>(
    reasons: &'a [(ServiceId, u64, Option<Arc<str>>)],
    waits: &'a [(ServiceId, u64)],
) -> Handler<'a> {
    let level = if waits.is_empty() { Level::FIRST } else { Level::SIXTH };
    Rules::for_controllers(level).with_events(move |state| {
        let mut events = Vec::new();
        let mut explained: BTreeSet<(ServiceId, u64)> = BTreeSet::new();
        for (id, version, reason) in reasons {
            let Some(service) = state.service(*id) else { continue };
            if reason.is_some() {
                explained.insert((*id, *version));
            }
            if service.unplaced.get(version) != reason.as_ref() && service.templates.contains_key(version) {
                let reason = reason.clone();
                let is_wait = waits.contains(&(*id, *version));
                events.push(Event::UnplacedExplained {
                    id: *id,
                    template_version: *version,
                    reason,
                    is_wait,
                });
            }
        }
        let new_tasks =
            explained.iter().flat_map(|(service, version)| state.unplaced_tasks_of(*service, *version));
        let new_tasks = new_tasks.filter(|task| task.status.state == TaskState::New);
        events.extend(new_tasks.map(|task| Event::TaskPending { id: task.id }));
        events
    })
}

/// Accepts reports of a task's own node, if they advance the task's state or contain other changes.
pub(crate) fn report(reports: &[TaskReport]) -> Handler<'_> {
    let level = reports.iter().map(TaskReport::level).max().unwrap_or_default();
    Rules::for_controllers(level).with_events(move |state| {
        // State of each task after the reports that this command has accepted so far.
        let mut reached: BTreeMap<TaskId, TaskState> = BTreeMap::new();
        let mut events = Vec::with_capacity(reports.len());
        for report in reports {
            let Some(task) = state.task(report.task) else { continue };
            let from = reached.get(&report.task).copied().unwrap_or(task.status.state);
            // Only controllers set `New`, `Pending`, `Assigned` and `Orphaned`.
            let is_agent_state = report.state > TaskState::Assigned && report.state != TaskState::Orphaned;
            // One command can report that a container was paused, and then that it was resumed.
            // `has_status_changes` compares with the status before the command, so it would drop the second
            // report. Therefore a report is accepted if this command has accepted one with the same state.
            let follows_accepted_report = state.level() >= Level::REPEATED_TASK_REPORTS
                && !from.is_final()
                && reached.get(&report.task) == Some(&report.state);
            let is_new = from.may_become(report.state)
                || follows_accepted_report
                || has_status_changes(state, task, report)
                || planted_bugs::is_active(Bug::ReportsGoBack);
            if task.node == Some(report.node) && is_agent_state && is_new {
                reached.insert(report.task, report.state);
                events.push(Event::TaskReported { report: report.clone() });
            }
        }
        let settled = first_use::settle(state, &events);
        events.extend(settled);
        let recorded = image_volumes::record(state, &events);
        let observed = data_findings::record(state, &events, &recorded);
        events.extend(recorded);
        events.extend(observed);
        events
    })
}

impl State {
    /// Returns whether a report only repeats the status of its task.
    #[must_use]
    pub fn has_report(&self, report: &TaskReport) -> bool {
        self.task(report.task).is_some_and(|task| {
            task.node == Some(report.node)
                && task.status.state == report.state
                && !has_status_changes(self, task, report)
        })
    }
}

type ChangeTest = fn(&State, &Task, &TaskReport) -> bool;

/// Changes for which a report is accepted although it repeats the state of its task.
const STATUS_CHANGES: [(Level, ChangeTest); 4] = [
    (Level::STATUS_UPDATES, has_new_details),
    (Level::READY_TASK_MESSAGES, has_new_wait),
    (Level::LIVE_MOVES, has_arrived),
    (Level::DATA_RECORDS, |state, _, report| data_findings::has_changes(state, report)),
];

/// Returns whether a report repeats the state of `task`, but changes other parts of its status.
fn has_status_changes(state: &State, task: &Task, report: &TaskReport) -> bool {
    task.status.state == report.state
        && select_entries(state, &STATUS_CHANGES).any(|has_change| has_change(state, task, report))
}

/// Returns whether a report has news about the progress of a preparation, or about a started container.
fn has_new_details(state: &State, task: &Task, report: &TaskReport) -> bool {
    match report.state {
        TaskState::Preparing => task.status.message != report.message,
        TaskState::Starting | TaskState::Running => {
            let has_new_addresses = !report.addresses.is_empty() && task.status.addresses != report.addresses;
            let has_new_status = task.status.paused != report.paused
                || task.status.message != report.message
                || task.status.hindrances.lacks_memory != report.hindrances.lacks_memory;
            has_new_addresses
                || has_new_status
                || has_container_changes(task, report)
                || image_volumes::has_changes(state, task, report)
        }
        _ => false,
    }
}

/// Returns whether a ready task waits for another reason, which its message says.
fn has_new_wait(_: &State, task: &Task, report: &TaskReport) -> bool {
    report.state == TaskState::Ready && task.status.message != report.message
}

/// Returns whether a task has arrived after a live move. Its status has no process id until then.
fn has_arrived(_: &State, task: &Task, report: &TaskReport) -> bool {
    matches!(report.state, TaskState::Starting | TaskState::Running)
        && task.status.pid.is_none()
        && report.pid.is_some()
}

/// Returns whether a report differs from the last one about a standalone container.
fn has_container_changes(task: &Task, report: &TaskReport) -> bool {
    let status = &task.status;
    if report.container.is_none() {
        return false;
    }
    // The reports of a standalone container carry the time of its last start, so another time means a
    // restart.
    let has_same_process = (status.exit, status.pid) == (report.exit, report.pid)
        && status.started.is_none_or(|started| started == report.at);
    let has_same_network = status.ports == report.ports && status.addresses == report.addresses;
    status.container != report.container || !has_same_process || !has_same_network
}

/// Sets the desired states of tasks. A desired state never goes back, and a task is not started while its
/// slot is occupied. A task that is stopped before it has a node ends at once, because no agent would report
/// its end.
pub(crate) fn set_desired(tasks: &[(TaskId, DesiredState)]) -> Handler<'_> {
    let check =
        move |user: User| tasks.iter().try_for_each(|(task, _)| user.check_task(Action::Restart, *task));
    let audit = move |state: &State| {
        AuditEntry::merge("task.restart", tasks.iter().map(|(task, _)| entry_for_task(state, "", *task)))
    };
    Rules::for_users(Level::FIRST, check, audit)
        .with_events(move |state| derive_desired(state, tasks, try_claim_slot))
}

pub(crate) fn derive_desired(
    state: &State,
    tasks: &[(TaskId, DesiredState)],
    try_claim: fn(&State, &Task, &mut StartedSlots) -> bool,
) -> Vec<Event> {
    // Desired states that this command has set so far.
    let mut reached: BTreeMap<TaskId, DesiredState> = BTreeMap::new();
    let mut started_slots = StartedSlots::new();
    let mut events = Vec::with_capacity(tasks.len());
    for (id, desired) in tasks {
        let Some(task) = state.task(*id) else { continue };
        let from = reached.get(id).copied().unwrap_or(task.desired);
        if *desired <= from {
            continue;
        }
        if *desired == DesiredState::Running && !try_claim(state, task, &mut started_slots) {
            continue;
        }
        reached.insert(*id, *desired);
        events.push(Event::TaskDesired { id: *id, desired: *desired });
        // The desired state changes from `Ready` or `Running` to `Shutdown` or `Remove`.
        let stops = from <= DesiredState::Running && *desired > DesiredState::Running;
        if stops && task.node.is_none() && !task.is_final() {
            events.push(Event::TaskEnded { id: *id, orphaned: false, message: "never placed".into() });
        }
    }
    events
}

/// Returns whether a task may start: its service is not stopped or being removed, no other task has to end
/// first, and this command has started no other task of the slot. If so, the slot is added to
/// `started_slots`.
fn try_claim_slot(state: &State, task: &Task, started_slots: &mut StartedSlots) -> bool {
    let is_barred = state.service(task.service).is_none_or(|service| {
        service.removing || state.is_stopped(service) || state.is_held_back(service, task.template_version)
    });
    !is_barred
        && state.find_blocking_task(task.into()).is_none()
        && started_slots.insert((task.service, task.slot))
}

/// Sets (`true`) or clears (`false`) the mark `lost` of tasks. Tasks that have no node, were asked to stop or
/// have ended are not changed.
pub(crate) fn set_lost(tasks: &[(TaskId, bool)]) -> Handler<'_> {
    Rules::for_controllers(Level::FOURTH).with_events(move |state| {
        let tasks: BTreeMap<TaskId, bool> = tasks.iter().copied().collect();
        let changes = tasks.into_iter().filter(|(id, lost)| {
            state.task(*id).is_some_and(|task| {
                let is_live = task.is_recoverable() || (task.is_wanted() && task.node.is_some());
                is_live && task.lost != *lost
            })
        });
        changes.map(|(id, lost)| Event::TaskLost { id, lost }).collect()
    })
}

/// Deletes ended tasks.
pub(crate) fn remove(tasks: &[TaskId]) -> Handler<'_> {
    Rules::for_controllers(Level::FIRST).with_events(move |state| {
        let tasks: BTreeSet<TaskId> = tasks.iter().copied().collect();
        tasks
            .into_iter()
            .filter(|id| state.task(*id).is_some_and(|task| task.is_final()))
            .map(|id| Event::TaskRemoved { id })
            .collect()
    })
}

/// Ends tasks as `Orphaned`, if their node is still not ready or has left the cluster.
pub(crate) fn orphan(tasks: &[TaskId]) -> Handler<'_> {
    Rules::for_controllers(Level::FIRST).with_events(move |state| {
        let tasks: BTreeSet<TaskId> = tasks.iter().copied().collect();
        tasks
            .into_iter()
            .filter_map(|id| {
                let task = state.task(id)?;
                let node = state.node(task.node?);
                let is_ready = node.is_some_and(|node| node.status.state == NodeState::Ready);
                if task.is_final() || is_ready {
                    return None;
                }
                let message = match node {
                    Some(node) => format!("node {} has not answered for too long", node.name),
                    None => "its node is gone".to_owned(),
                };
                Some(Event::TaskEnded { id, orphaned: true, message: message.into() })
            })
            .collect()
    })
}
