//! Checks of tasks after each command that the simulated cluster applies: their states only move forward, and
//! they are only assigned to nodes with enough resources.

use super::{Check, Checked, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DesiredState, Distance, PortMode, Protocol, Reservation, TaskState,
    ids::{NodeId, TaskId},
};
use wharf_replicated::{
    event::Event,
    feasibility::{Candidate, check_eligibility},
    state::State,
};

/// Properties of a task that may only change in one direction, or not at all.
#[derive(Clone, Copy, Debug)]
struct Progress {
    state: TaskState,
    desired: DesiredState,
    node: Option<NodeId>,
    template_version: u64,
}

/// Last known state of each task.
#[derive(Debug, Default)]
pub struct Tasks {
    progress: BTreeMap<TaskId, Progress>,
    /// Highest id so far. Tasks, services and nodes get their ids from the same sequence.
    highest_id: u64,
    /// Number of tasks that were moved with their memory.
    pub moves: u64,
}

impl Tasks {
    /// Checks the events of a command, which led to `state`.
    ///
    /// # Errors
    /// If an event is not allowed.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) -> Checked {
        for event in events {
            let id = match event {
                Event::TaskCreated { id, .. } => id.0,
                Event::ServiceCreated { id, .. } => id.0,
                Event::NodeRegistered { node } => node.id.0,
                _ => continue,
            };
            ensure(id > self.highest_id, Check::TaskRegressed, || format!("id {id} was used before"))?;
            self.highest_id = id;
        }
        for event in events {
            // Only a move changes the node of a task.
            if let Event::TaskMoved { id, node } = event
                && let Some(progress) = self.progress.get_mut(id)
            {
                progress.node = Some(*node);
                self.moves += 1;
            }
        }
        for event in events {
            let (Event::TaskCreated { id, .. }
            | Event::TaskPlaced { id, .. }
            | Event::TaskDesired { id, desired: DesiredState::Running }) = event
            else {
                continue;
            };
            let service = state.task(*id).and_then(|task| state.service(task.service));
            let is_stopped = service.is_some_and(|service| service.stop.is_some());
            ensure(!is_stopped, Check::TaskRegressed, || format!("task {id} starts in a stopped service"))?;
        }
        let changed: BTreeSet<TaskId> = events.iter().filter_map(find_task).collect();
        for id in changed {
            match state.task(id) {
                Some(_) => self.check_progress(state, id)?,
                None => drop(self.progress.remove(&id)),
            }
        }
        let placed: Vec<(TaskId, NodeId)> = events
            .iter()
            .filter_map(|event| match event {
                Event::TaskPlaced { id, node, .. } | Event::TaskMoved { id, node } => Some((*id, *node)),
                _ => None,
            })
            .collect();
        // Each placement must be possible with the tasks that were placed before it. `state` has all
        // placements of the command already, so the later ones must not count.
        for (index, (id, node)) in placed.iter().enumerate() {
            let later = placed[index + 1..].iter().map(|(id, _)| *id).collect();
            check_placement(state, *id, *node, &later)?;
        }
        let nodes: BTreeSet<NodeId> = placed.iter().map(|(_, node)| *node).collect();
        nodes.into_iter().try_for_each(|node| check_capacity(state, node))
    }

    /// Compares a task with its last known state.
    fn check_progress(&mut self, state: &State, id: TaskId) -> Checked {
        let Some(task) = state.task(id) else { return Ok(()) };
        let now = Progress {
            state: task.status.state,
            desired: task.desired,
            node: task.node,
            template_version: task.template_version,
        };
        let Some(before) = self.progress.insert(id, now) else { return Ok(()) };
        // States and desired states are ordered: a task only moves to greater ones.
        let is_forward = before.state <= now.state && before.desired <= now.desired;
        let has_left_final_state = before.state.is_final() && before.state != now.state;
        let is_same_task = (before.node.is_none() || before.node == now.node)
            && before.template_version == now.template_version;
        ensure(is_forward && !has_left_final_state && is_same_task, Check::TaskRegressed, || {
            format!("task {id} was {before:?}, and is {now:?}")
        })
    }
}

/// Returns the task of an event.
fn find_task(event: &Event) -> Option<TaskId> {
    match event {
        Event::TaskCreated { id, .. }
        | Event::TaskPending { id }
        | Event::TaskPlaced { id, .. }
        | Event::TaskDesired { id, .. }
        | Event::TaskEnded { id, .. }
        | Event::TaskRemoved { id } => Some(*id),
        Event::TaskReported { report } => Some(report.task),
        _ => None,
    }
}

/// Checks the assignment of a task. `later` contains tasks that the same command assigned after it.
fn check_placement(state: &State, id: TaskId, node: NodeId, later: &BTreeSet<TaskId>) -> Checked {
    let violation =
        |why: String| ensure(false, Check::BadPlacement, || format!("task {id} on node {node}: {why}"));
    let (Some(task), Some(target)) = (state.task(id), state.node(node)) else {
        return violation("the task or the node does not exist".to_owned());
    };
    let Some(template) = state.template_of(task) else {
        return violation("its template does not exist".to_owned());
    };
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    if let Err(reason) = check_eligibility(state, candidate, target) {
        return violation(reason.to_string());
    }
    for rule in template.placement.affinities.iter().filter(|rule| rule.required) {
        let other =
            state.service(task.service).and_then(|service| state.service_named(&rule.resolve(&service.name)));
        let mut others = other.into_iter().flat_map(|other| state.tasks_of(other.id));
        let is_near =
            others.any(|other| !other.is_final() && other.node == Some(node) && !later.contains(&other.id));
        if is_near != (rule.distance == Distance::Near) {
            return violation(format!("it breaks the affinity {rule}"));
        }
    }
    let max_replicas = template.placement.max_replicas_per_node as usize;
    let replicas = state
        .tasks_of(task.service)
        .filter(|other| !other.is_final() && other.node == Some(node) && !later.contains(&other.id));
    if max_replicas != 0 && replicas.count() > max_replicas {
        return violation(format!("more than {max_replicas} of its service"));
    }
    Ok(())
}

/// Checks the reserved resources and ports of a node. The sums in the state may be wrong, so they are
/// calculated again. A port with the mode `ingress` belongs to its service, whose tasks may share a node.
fn check_capacity(state: &State, id: NodeId) -> Checked {
    let Some(node) = state.node(id) else { return Ok(()) };
    let mut reserved = Reservation::default();
    let mut ports: BTreeSet<(u16, Protocol)> = BTreeSet::new();
    for task in state.tasks().filter(|task| task.node == Some(id) && !task.is_final()) {
        let Some(template) = state.template_of(task) else { continue };
        reserved.memory += template.resources.reservations.memory;
        reserved.nano_cpus += template.resources.reservations.nano_cpus;
        for port in template.container.ports.iter().filter(|port| port.mode == PortMode::Host) {
            let free = port.published.is_none_or(|published| ports.insert((published, port.protocol)));
            ensure(free, Check::BadPlacement, || format!("two tasks use the same port of node {id}"))?;
        }
    }
    let machine = &node.description;
    let fits = reserved.memory <= machine.memory && reserved.nano_cpus <= machine.nano_cpus;
    ensure(fits, Check::BadPlacement, || {
        format!("node {id} has {} memory, and {} are reserved", machine.memory, reserved.memory)
    })
}
