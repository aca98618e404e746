//! Applies the events about tasks, and keeps the loads of their nodes and the index of tasks without a node
//! up to date.

use super::{network_changes, standalone};
use crate::{
    command::TaskReport,
    event::Event,
    state::{
        ReconcileQueue, State,
        domain::{Domain, advance_next_id, get_mut},
        history::Content,
        services::find_run_owner,
    },
};
use imbl::{OrdMap, OrdSet};
use std::sync::Arc;
use wharf_model::{
    Connections, ContainerPhase, DesiredState, Slot, StopReason, Task, TaskState, TaskStatus, TaskTemplate,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
    planted_bugs::{self, Bug},
};

/// Events about tasks.
pub(crate) struct Tasks;

impl Domain for Tasks {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::TaskCreated { id, service, slot, template_version, desired, hold_until } => {
                create_task(state, *id, (*service, *slot), *template_version, *desired, *hold_until);
            }
            Event::TaskPending { id } => {
                let now = state.now;
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    task.status.state = TaskState::Pending;
                    task.status.since = now;
                }
            }
            Event::TaskPlaced { id, node, allocation } => {
                let now = state.now;
                let Some(task) = get_mut(&mut state.tasks, id) else { return };
                task.node = Some(*node);
                task.claimed_node = None;
                task.allocation.clone_from(allocation);
                task.status.state = TaskState::Assigned;
                task.status.since = now;
                remove_unplaced(&mut state.unplaced_tasks, task);
                add_to_load(state, *id);
            }
            Event::TaskMoving { id, moving } => {
                if let Some(moving) = moving {
                    // The number of a move is taken from the same sequence as the ids of tasks and services.
                    advance_next_id(state, moving.number);
                }
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    task.moving.clone_from(moving);
                }
            }
            Event::TaskMoved { id, node } => move_task(state, *id, *node),
            Event::TaskDesired { id, desired } => set_desired_state(state, *id, *desired),
            Event::TaskPreempted { id, by } => {
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    task.stop_reason = Some(StopReason::Preempted(*by));
                }
            }
            Event::CapacityClaimed { id, node } => {
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    task.claimed_node = Some(*node);
                }
            }
            Event::TaskLost { id, lost } => {
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    task.lost = *lost;
                }
                if *lost && !planted_bugs::is_active(Bug::LostTaskUnindexed) {
                    state.lost_tasks.insert(*id);
                } else {
                    state.lost_tasks.remove(id);
                }
            }
            Event::TaskReported { report } => report_task(state, report),
            Event::TaskEnded { id, orphaned, message } => {
                remove_from_load(state, *id);
                let now = state.now;
                if let Some(task) = get_mut(&mut state.tasks, id) {
                    remove_unplaced(&mut state.unplaced_tasks, task);
                    task.status.state = if *orphaned { TaskState::Orphaned } else { TaskState::Shutdown };
                    task.status.since = now;
                    task.status.message = message.clone();
                }
                // An ended standalone container releases its ports.
                standalone::update_ports(state, *id);
            }
            Event::TaskConnected { id, network, names, address } => {
                network_changes::connect(state, *id, network, names, *address);
            }
            Event::TaskDisconnected { id, network } => network_changes::disconnect(state, *id, network),
            Event::TaskRemoved { id } => remove_task(state, *id),
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let node = |id| state.node(id).map_or_else(String::new, |node| node.name.clone());
        let task = |id| state.task(id).map_or_else(String::new, |task| state.task_name(task));
        Some(match event {
            Event::TaskPlaced { id, node: on, .. } => Content::new("task", task(*id), "assigned", &node(*on)),
            Event::TaskMoving { id, moving: Some(moving) } => {
                Content::new("task", task(*id), "moving", &node(moving.to))
            }
            Event::TaskMoving { id, moving: None } => Content::new("task", task(*id), "not moved", ""),
            Event::TaskMoved { id, node: to } => Content::new("task", task(*id), "moved", &node(*to)),
            Event::TaskReported { report } if has_new_oom_kills(state, report) => {
                Content::new("task", task(report.task), "out of memory", &report.message)
            }
            Event::TaskReported { report } if only_ends_lack_of_memory(state, report) => return None,
            // The task of a standalone container stays `running`, so the phases of its container are recorded
            // instead.
            Event::TaskReported { report } if report.container.is_some() => {
                let container = report.container.as_ref()?;
                let before = state.task(report.task).and_then(|task| task.status.container.as_ref());
                if before.is_some_and(|before| before.phase == container.phase) {
                    return None;
                }
                let message = if container.error.is_empty() { &*report.message } else { &*container.error };
                Content::new("task", task(report.task), container.phase.name(), message)
            }
            // The task runs or has ended.
            Event::TaskReported { report } if report.state >= TaskState::Running => {
                // Below feature level 5, no task has a reason for its stop, and the message is the message of
                // the report.
                let message = match state.task(report.task) {
                    Some(task) if report.state.is_final() => state.explain_end(task, &report.message),
                    _ => report.message.to_string(),
                };
                Content::new("task", task(report.task), report.state.name(), &message)
            }
            Event::TaskConnected { id, network, .. } => Content::new("task", task(*id), "connected", network),
            Event::TaskDisconnected { id, network } => {
                Content::new("task", task(*id), "disconnected", network)
            }
            Event::TaskPreempted { id, by } => {
                Content::new("task", task(*id), "displaced", &format!("by {}", state.describe_preemptor(*by)))
            }
            Event::TaskLost { id, lost: false } => {
                Content::new("task", task(*id), "kept", "its node is back")
            }
            Event::TaskLost { id, lost: true } => {
                describe_loss(state, *id, state.task(*id).is_some_and(|task| state.has_no_restarts(task)))
            }
            Event::TaskEnded { id, orphaned: true, message } => {
                Content::new("task", task(*id), "orphaned", message)
            }
            _ => return None,
        })
    }

    fn is_repeatable(&self, state: &State, event: &Event) -> bool {
        // A slot in a crash loop would fill the history, so its records are merged once an earlier task of
        // the slot has ended by itself.
        let follows_failure = |id: TaskId| {
            state.task(id).is_some_and(|task| {
                let mut earlier_tasks =
                    state.slot_tasks(task.service, task.slot).take_while(|earlier| earlier.id < id);
                earlier_tasks.any(|earlier| {
                    matches!(
                        earlier.status.state,
                        TaskState::Complete | TaskState::Failed | TaskState::Rejected
                    )
                })
            })
        };
        match event {
            Event::TaskPlaced { id, .. } => follows_failure(*id),
            Event::TaskReported { report } => {
                let container = report.container.as_ref();
                follows_failure(report.task)
                    || container.is_some_and(|container| container.restarts > 0)
                    || report.hindrances.oom_kills > 0
            }
            _ => false,
        }
    }

    fn find_owner<'a>(&self, state: &'a State, event: &Event, _: &str) -> Option<&'a str> {
        let task = match event {
            Event::TaskPlaced { id, .. }
            | Event::TaskMoving { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. } => *id,
            Event::TaskReported { report } => report.task,
            _ => return None,
        };
        find_run_owner(state, state.task(task)?.service)
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        match event {
            Event::TaskCreated { service, .. } => {
                queue.services.insert(*service);
                queue.needs_scheduling = true;
            }
            Event::TaskReported { report } => {
                queue.add_service_of(state, report.task);
                // A standalone container occupies no ports after its exit.
                let has_exited = report
                    .container
                    .as_ref()
                    .is_some_and(|container| container.phase == ContainerPhase::Exited);
                queue.needs_scheduling |= report.state.is_final() || has_exited;
                // Tasks may be waiting for a service that wakes from zero replicas. Some, such as commands in
                // its container, are not among its dependents below.
                let service = state.task(report.task).and_then(|task| state.service(task.service));
                queue.needs_scheduling |= report.state == TaskState::Running
                    && service.is_some_and(|service| service.spec.can_sleep());
                // The slot leaves the budget, so the scheduler may stop the next task for its successor.
                queue.needs_scheduling |= report.state == TaskState::Running
                    && service.is_some_and(|service| !service.unplaced.is_empty());
                if report.state.is_final() {
                    queue.add_stoppable_dependencies(state, report.task);
                }
                // The task's container runs or the task has ended, which the services that depend on it may
                // wait for.
                if report.state >= TaskState::Starting
                    && let Some(task) = state.task(report.task)
                {
                    queue.add_dependents(state, task.service);
                    // Other tasks of the template may have waited for its steps of `pre_start`.
                    queue.needs_scheduling |=
                        service.is_some_and(|service| service.has_pre_start(task.template_version));
                }
            }
            Event::TaskDesired { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. } => {
                queue.add_service_of(state, *id);
                queue.add_stoppable_dependencies(state, *id);
                queue.needs_scheduling = true;
                queue.add_namespace_users(state, *id);
            }
            // On a drained node, the slot's previous task may be waiting for this successor. The successor
            // has now found a node or none, so the service has to decide again.
            Event::TaskPending { id } | Event::TaskPlaced { id, .. } => {
                queue.add_service_of(state, *id);
                queue.add_namespace_users(state, *id);
            }
            // These events can change where tasks may be placed.
            Event::TaskDisconnected { .. } | Event::TaskMoving { moving: None, .. } => {
                queue.needs_scheduling = true;
            }
            _ => {}
        }
    }
}

/// Returns whether the kernel has killed processes of a running container since the task's last report.
fn has_new_oom_kills(state: &State, report: &TaskReport) -> bool {
    state.task(report.task).is_some_and(|task| report.hindrances.oom_kills > task.status.hindrances.oom_kills)
}

/// Returns whether a report only says that the last of these kills is long ago.
fn only_ends_lack_of_memory(state: &State, report: &TaskReport) -> bool {
    state.task(report.task).is_some_and(|task| {
        let status = &task.status;
        status.hindrances.lacks_memory
            && !report.hindrances.lacks_memory
            && status.state == report.state
            && status.message == report.message
    })
}

fn create_task(
    state: &mut State,
    id: TaskId,
    (service, slot): (ServiceId, Slot),
    template_version: u64,
    desired: DesiredState,
    hold_until: Option<Timestamp>,
) {
    advance_next_id(state, id.0);
    let restarts = count_restarts(state, service, slot, template_version);
    // A job with parameters or with a schedule runs many times. The previous task of the slot may belong to
    // an earlier run, and then this task is not a restart.
    let restarts = if restarts > 0 && begins_run(state, id, service, slot) { 0 } else { restarts };
    let status = TaskStatus { state: TaskState::New, since: state.now, ..TaskStatus::default() };
    let task = Task {
        id,
        service,
        slot,
        template_version,
        node: None,
        desired,
        status,
        created: state.now,
        hold_until,
        connections: Connections::new(),
        lost: false,
        claimed_node: None,
        allocation: None,
        stopping: Timestamp::default(),
        restarts,
        rebalances: false,
        fixed_addresses: OrdMap::new(),
        stop_reason: None,
        moving: None,
        kept_addresses: Vec::new(),
    };
    state.slots.insert((service, slot, id));
    state.unplaced_tasks.entry((service, template_version)).or_default().insert(id);
    state.tasks.insert(id, Arc::new(task));
}

/// Returns whether the new task `id` is the first task of a job's run in its slot.
fn begins_run(state: &State, id: TaskId, service: ServiceId, slot: Slot) -> bool {
    let Some(job) = state.service(service) else { return false };
    job.executions.iter().any(|run| {
        // A run of a job with parameters has one slot.
        if run.slot.is_some() {
            return run.first_task == Some(id);
        }
        // A run of a job with a schedule has all slots. It begins in this slot if none of the slot's tasks is
        // of that run.
        let is_in_progress = run.first_task.is_some() && !run.has_ended();
        is_in_progress && !state.slot_tasks(service, slot).any(|task| run.has_begun_for(task))
    })
}

/// Gives a task another node after a live migration. It keeps its addresses in the cluster's networks.
fn move_task(state: &mut State, id: TaskId, node: NodeId) {
    remove_from_load(state, id);
    let Some(task) = get_mut(&mut state.tasks, &id) else { return };
    task.node = Some(node);
    task.kept_addresses = task.moving.take().map(|moving| moving.addresses.clone()).unwrap_or_default();
    // The new node reports its own values when the container runs again.
    task.status.addresses.clone_from(&task.kept_addresses);
    task.status.ports.clear();
    task.status.pid = None;
    task.status.paused = false;
    add_to_load(state, id);
}

fn set_desired_state(state: &mut State, id: TaskId, desired: DesiredState) {
    let Some(task) = state.tasks.get(&id) else { return };
    // The desired state changes from `Ready` or `Running` to `Shutdown` or `Remove`.
    let is_first_stop_request = task.desired <= DesiredState::Running && desired > DesiredState::Running;
    // A task that has ended gets a reason only from a stop of its service, which decides about its successor.
    let is_stopped = || state.service(task.service).is_some_and(|service| state.is_stopped(service));
    let records_reason = is_first_stop_request && (!task.is_final() || is_stopped());
    let stop_reason =
        if records_reason { Some(state.find_stop_reason(task, desired)) } else { task.stop_reason };
    if let Some(task) = get_mut(&mut state.tasks, &id) {
        task.stop_reason = stop_reason;
        if is_first_stop_request {
            task.stopping = state.now;
        }
        task.desired = desired;
        // A task that is asked to stop no longer waits for a node. If it has one, it counts as stopping
        // there.
        if desired > DesiredState::Running {
            remove_unplaced(&mut state.unplaced_tasks, task);
            if let Some(load) = task.node.and_then(|node| state.loads.get_mut(&node)) {
                load.mark_stopping(id, task.service);
            }
        }
    }
}

/// Returns `Task::restarts` for a task that is created now: the number of consecutive restarts in its slot
/// with the same template version.
pub(crate) fn count_restarts(state: &State, service: ServiceId, slot: Slot, template_version: u64) -> u32 {
    let ended_by_itself = |task: &&Arc<Task>| {
        let ended =
            matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
        ended && task.template_version == template_version
    };
    let restarted_task = state.slot_tasks(service, slot).last().filter(ended_by_itself);
    restarted_task.map_or(0, |task| task.restarts.saturating_add(1))
}

/// Stores the state that an agent reported. Values that the report does not contain stay, except for
/// standalone containers.
fn report_task(state: &mut State, report: &TaskReport) {
    let now = state.now;
    if report.state.is_final() {
        remove_from_load(state, report.task);
    }
    let Some(task) = get_mut(&mut state.tasks, &report.task) else { return };
    let status = &mut task.status;
    // The task of a standalone container stays `running`, and its visible state follows the container's
    // program.
    let before = status.visible_state();
    if status.started.is_none() && matches!(report.state, TaskState::Starting | TaskState::Running) {
        status.started = Some(report.at);
    }
    if status.running.is_none() && report.state == TaskState::Running {
        status.running = Some(now);
        status.was_starting = status.state == TaskState::Starting;
    }
    status.state = report.state;
    status.message = report.message.clone();
    status.paused = report.paused;
    status.node_trouble = report.node_trouble;
    status.unhealthy = report.unhealthy;
    status.hindrances = report.hindrances;
    status.never_started = report.never_started && status.started.is_none();
    status.exposed_port = report.exposed_port.or(status.exposed_port);
    status.has_image_volumes |= report.image_volumes.is_some();
    if let Some(volumes) = &report.image_volumes {
        status.has_unkept_writes = volumes.has_unkept_writes;
    }
    if let Some(container) = &report.container {
        standalone::update_status(status, report, container);
    } else {
        status.exit = report.exit.or(status.exit);
        status.pid = if report.state.is_final() { None } else { report.pid.or(status.pid) };
        if !report.ports.is_empty() {
            status.ports.clone_from(&report.ports);
        }
        if !report.addresses.is_empty() {
            status.addresses.clone_from(&report.addresses);
        }
    }
    if status.visible_state() != before {
        status.since = now;
    }
    // `kept_addresses` are those that the task has brought along from another node. They are released when
    // the task reports other addresses. An empty list releases nothing, because a standalone container has no
    // addresses between two starts, and may get the same ones again.
    task.kept_addresses.retain(|address| status.addresses.is_empty() || status.addresses.contains(address));
    standalone::update_ports(state, report.task);
}

fn remove_task(state: &mut State, id: TaskId) {
    remove_from_load(state, id);
    let Some(task) = state.tasks.remove(&id) else { return };
    state.lost_tasks.remove(&id);
    remove_unplaced(&mut state.unplaced_tasks, &task);
    state.slots.remove(&(task.service, task.slot, id));
}

/// Removes a task from the index of tasks without a node.
fn remove_unplaced(unplaced: &mut OrdMap<(ServiceId, u64), OrdSet<TaskId>>, task: &Task) {
    let key = (task.service, task.template_version);
    if let Some(tasks) = unplaced.get_mut(&key) {
        tasks.remove(&task.id);
        if tasks.is_empty() {
            unplaced.remove(&key);
        }
    }
}

/// Adds a placed task to its node's load.
fn add_to_load(state: &mut State, id: TaskId) {
    let Some((task, node, template)) = find_placed_task(state, id) else { return };
    state.add_device_needs(&template);
    let load = state.loads.entry(node).or_default();
    load.add_task(id, task.service, &template);
    load.assign_devices(id, task.allocation.as_ref());
    // A task that was moved may have joined or left networks before.
    if !task.connections.is_empty() {
        load.change_networks(template.container.network_names(), task.network_names(&template.container));
    }
}

/// Removes a task from its node's load. Repeating this changes nothing.
fn remove_from_load(state: &mut State, id: TaskId) {
    let Some((task, node, template)) = find_placed_task(state, id) else { return };
    let Some(load) = state.loads.get_mut(&node) else { return };
    let was_live = load.tasks.contains(&id);
    // `load.remove_task` subtracts the networks of the template. The task may have joined or left networks
    // since it started.
    if !task.connections.is_empty() && was_live {
        load.change_networks(task.network_names(&template.container), template.container.network_names());
    }
    load.remove_task(id, task.service, &template);
    if load.tasks.is_empty() {
        state.loads.remove(&node);
    }
    if was_live {
        state.remove_device_needs(&template);
    }
}

/// Returns a task that has a node, with the node and its template.
fn find_placed_task(state: &State, id: TaskId) -> Option<(Arc<Task>, NodeId, Arc<TaskTemplate>)> {
    let task = state.tasks.get(&id)?;
    Some((task.clone(), task.node?, state.template_of(task)?.clone()))
}

/// Returns the record of a task whose node is down.
pub(crate) fn describe_loss(state: &State, id: TaskId, stays_unreplaced: bool) -> Content {
    let task = state.task(id);
    let name = task.map_or_else(String::new, |task| state.task_name(task));
    let node = task.and_then(|task| state.node(task.node?)).map_or("", |node| node.name.as_str());
    let result =
        if stays_unreplaced { "the program may still run there" } else { "another task replaces this one" };
    Content::new("task", name, "lost", &format!("node {node} is down, and {result}"))
}
