//! Commands that move a running task to another node.
//!
//! A live move checkpoints the container, and restores it with its memory and volumes on the new node.
//! `start` marks the task and its volumes as moving, the leader copies them
//! (`controller/src/features/volume_jobs/task_moves.rs`), and `finish` ends the move. The task belongs to its
//! old node until then. This one command decides which of the two nodes lets the container run, so it never
//! runs on both.
//!
//! `restart_on` is the simple alternative: it stops the task, and starts a successor on the chosen node.

use crate::{
    access::{Action, User},
    audit::entry_for_task,
    event::Event,
    feasibility::{Candidate, Locations, Reason, compute_allocation},
    handlers::{
        nodes::find_node,
        rules::{Handler, Rules},
        volumes::volume_moves,
    },
    state::{Rejection, State},
};
use std::{net::Ipv4Addr, sync::Arc};
use wharf_model::{
    Allocation, Availability, ContainerPhase, ContainerSpec, DesiredState, Mode, MountKind, NetworkDriver,
    Node, NodeState, Service, Task, TaskMove, TaskState, TaskTemplate, VolumeMove,
    ids::{NodeId, TaskId},
    level::Level,
    local_name::creating_node,
};

/// Task that runs, and may be on its way to another node.
struct RunningTask<'a> {
    state: &'a State,
    task: &'a Task,
    service: &'a Service,
    template: &'a TaskTemplate,
    node: &'a Node,
}

/// Result of placing a task on its new node.
struct Placement {
    /// Events that prepare the node, such as the assignment of its subnets.
    events: Vec<Event>,
    /// Devices and namespaces of other tasks that the task gets there.
    allocation: Option<Arc<Allocation>>,
}

/// Starts the live move of a task and its volumes. They share one `number`, which identifies the move.
pub(crate) fn start(id: TaskId, to: NodeId) -> Handler<'static> {
    let check = move |user: User| user.check_task(Action::Deploy, id);
    let audit = move |state: &State| {
        entry_for_task(state, "task.move", id).with_detail(format!("to {}", state.node_name(to)))
    };
    Rules::for_users(Level::FIFTH, check, audit).with_effects(move |state| {
        let running = RunningTask::find(state, id)?;
        let to = find_node(state, to)?;
        running.check_can_leave(to)?;
        running.check_memory_can_move()?;
        let number = state.next_id();
        let volumes = running.list_own_volumes(to)?;
        // The placement is checked as if the volumes were on the new node already. These events are not
        // stored.
        let volumes_arrived: Vec<Event> =
            volumes.iter().map(|name| Event::VolumePlaced { name: name.clone(), node: to.id }).collect();
        // The events of the placement are stored now, because the new node needs its subnets before it can
        // restore the container.
        let mut events = running.place(&state.with_events(&volumes_arrived), to)?.events;
        let task_move = TaskMove { number, to: to.id, addresses: running.list_portable_addresses() };
        events.push(Event::TaskMoving { id, moving: Some(Arc::new(task_move)) });
        let volume_move = VolumeMove { number, from: running.node.id, to: to.id };
        events
            .extend(volumes.into_iter().map(|name| Event::VolumeMoving { name, moving: Some(volume_move) }));
        Ok(events)
    })
}

/// Ends the move with this `number`.
///
/// * If `complete` is true, the task and its volumes now belong to the new node. This is rejected if the task
///   no longer runs, or no longer fits there.
/// * Otherwise they stay on the old node. The move of the volumes ends even if the task was deleted.
pub(crate) fn finish(id: TaskId, number: u64, complete: bool) -> Handler<'static> {
    Rules::for_controllers(Level::FIFTH).with_effects(move |state| {
        let moving =
            state.task(id).and_then(|task| task.moving.as_ref()).filter(|moving| moving.number == number);
        let mut volume_events = Vec::new();
        let volumes =
            state.volumes().filter(|volume| volume.moving.is_some_and(|moving| moving.number == number));
        for volume in volumes {
            volume_events.extend(volume_moves::finish(&volume.name, number, complete).derive_events(state)?);
        }
        // The task's events precede the volumes' events, because a node does not delete a volume of a task
        // that it still has.
        let mut events = match (moving, complete) {
            (None, true) => return Err(Rejection::Conflict("the move has already ended".to_owned())),
            (None, false) => Vec::new(),
            (Some(_), false) => vec![Event::TaskMoving { id, moving: None }],
            (Some(moving), true) => {
                let running = RunningTask::find(state, id)?;
                let to = find_node(state, moving.to)?;
                // Other tasks may have taken the capacity meanwhile, so the placement is checked again.
                let mut events = running.place(&state.with_events(&volume_events), to)?.events;
                events.push(Event::TaskMoved { id, node: to.id });
                events
            }
        };
        events.extend(volume_events);
        Ok(events)
    })
}

/// Stops a task, and places its successor on `node`. The orchestrator starts the successor when the slot is
/// free.
pub(crate) fn restart_on(id: TaskId, node: NodeId) -> Handler<'static> {
    let check = move |user: User| user.check_task(Action::Deploy, id);
    let audit = move |state: &State| {
        entry_for_task(state, "task.move", id).with_detail(format!("to {}", state.node_name(node)))
    };
    Rules::for_users(Level::FIFTH, check, audit).with_effects(move |state| {
        let running = RunningTask::find(state, id)?;
        let to = find_node(state, node)?;
        running.check_can_leave(to)?;
        if !matches!(running.service.spec.mode, Mode::Replicated { .. }) {
            return Err(running.reject("belongs to no replicated service, so nothing would start it again"));
        }
        let Task { service, slot, template_version, .. } = *running.task;
        if state.slot_tasks(service, slot).any(|other| other.id != id && other.is_wanted()) {
            return Err(running.reject("is being replaced; try again when its update has ended"));
        }
        // The placement is checked as if the task were stopped already, because a wanted task ties its CSI
        // volumes to its node.
        let stop = Event::TaskDesired { id, desired: DesiredState::Shutdown };
        let placement = running.place(&state.with_events(std::slice::from_ref(&stop)), to)?;
        let successor = TaskId(state.next_id());
        let desired = DesiredState::Ready;
        let mut events = vec![
            stop,
            Event::TaskCreated { id: successor, service, slot, template_version, desired, hold_until: None },
        ];
        events.extend(placement.events);
        events.push(Event::TaskPlaced { id: successor, node, allocation: placement.allocation });
        Ok(events)
    })
}

impl<'a> RunningTask<'a> {
    fn find(state: &'a State, id: TaskId) -> Result<Self, Rejection> {
        let missing = || Rejection::missing("task", id);
        let task = state.task(id).ok_or_else(missing)?;
        let service = state.service(task.service).ok_or_else(missing)?;
        let template = state.template_of(task).ok_or_else(missing)?;
        // Only a standalone container has this status. Its task stays `Running` while its process is stopped.
        let has_process =
            task.status.container.as_ref().is_none_or(|container| container.phase == ContainerPhase::Running);
        let is_running = task.is_wanted() && task.status.state == TaskState::Running && has_process;
        match task.node.and_then(|node| state.node(node)) {
            Some(node) if is_running && !service.removing => {
                Ok(RunningTask { state, task, service, template, node })
            }
            _ => Err(Rejection::Precondition(format!("task {} is not running", state.task_name(task)))),
        }
    }

    fn reject(&self, reason: &str) -> Rejection {
        Rejection::Precondition(format!("task {} {reason}", self.state.task_name(self.task)))
    }

    /// Rejects a task that can go to `to` neither by a live move nor by a restart.
    fn check_can_leave(&self, to: &Node) -> Result<(), Rejection> {
        let reason = if let Some(moving) = &self.task.moving {
            format!("is being moved to {}", self.state.node_name(moving.to))
        } else if self.node.id == to.id {
            format!("is already on {}", to.name)
        } else if self.service.spec.mode.is_global() {
            "belongs to a global service, which has one task on each node".to_owned()
        } else if creating_node(&self.service.name.service).is_some() {
            "was created at the Docker socket of its node, and belongs to that node".to_owned()
        } else {
            return Ok(());
        };
        Err(self.reject(&reason))
    }

    /// Rejects a task that cannot be checkpointed now, or whose checkpoint would not work on another node.
    fn check_memory_can_move(&self) -> Result<(), Rejection> {
        let state = self.state;
        let container = &self.template.container;
        let is_cni = |name: &&str| {
            state.network(name).is_some_and(|network| network.spec.driver == NetworkDriver::Cni)
        };
        let uses_namespaces_of_task = |other: &Arc<Task>| {
            let mut owners =
                other.allocation.iter().flat_map(|allocation| allocation.namespace_owners.values());
            owners.any(|owner| *owner == self.task.id)
        };
        let load = state.load(self.node.id);
        let reason = if self.node.status.state != NodeState::Ready {
            format!("its node {} is {}", self.node.name, self.node.status.state)
        } else if self.task.status.paused {
            "it is paused".to_owned()
        } else if let Some(reason) = container.find_checkpoint_obstacle() {
            reason.to_owned()
        } else if let Some(source) = find_writable_bind_mount(container) {
            format!("it may write to {source} on its node")
        } else if let Some(name) = self.task.network_names(container).find(is_cni) {
            format!("it is in the CNI network {name}")
        } else if let Some(user) =
            load.tasks.iter().filter_map(|id| state.task(*id)).find(|other| uses_namespaces_of_task(other))
        {
            format!("{} uses its namespaces", state.task_name(user))
        } else {
            return Ok(());
        };
        Err(self.reject(&format!("cannot move with its memory: {reason}")))
    }

    /// Returns the volumes that move with the task. Rejects the move if one cannot.
    fn list_own_volumes(&self, to: &Node) -> Result<Vec<Arc<str>>, Rejection> {
        let state = self.state;
        let mut names = Vec::new();
        for name in state.volumes_of(self.task) {
            let reject = |reason: String| self.reject(&format!("cannot move with its memory: {reason}"));
            let volume = state.volume(&name).ok_or_else(|| reject(format!("there is no volume {name}")))?;
            volume_moves::check_movable(state, volume, to).map_err(|reason| reject(reason.to_string()))?;
            if let Some(other) = state.tasks_using_volume(&name).find(|other| other.id != self.task.id) {
                return Err(reject(format!("{} uses volume {name} too", state.task_name(other))));
            }
            if !names.contains(&volume.name) {
                names.push(volume.name.clone());
            }
        }
        Ok(names)
    }

    /// Checks that the task can run on `to` in `state`, and returns its placement there.
    fn place(&self, state: &State, to: &Node) -> Result<Placement, Rejection> {
        // The task may have joined (`Some`) and left (`None`) networks since it was created, so a copy of its
        // template gets the present networks.
        let mut template = self.template.clone();
        for (name, aliases) in &self.task.connections {
            if aliases.is_some() {
                template.container.networks.entry(name.to_string()).or_default();
            } else {
                template.container.networks.remove(&**name);
            }
        }
        let candidate = Candidate { template: &template, service: self.task.service, slot: self.task.slot };
        let mut locations = Locations::new(state);
        let allocation = compute_allocation(candidate, to, &state.load(to.id), &locations)
            .map_err(|reason| self.reject(&format!("cannot run on {}: {reason}", to.name)))?;
        // A cordoned node accepts a task for its data. But this task can stay where it is.
        if to.availability == Availability::Cordoned {
            return Err(self.reject(&format!("cannot run on {}: {}", to.name, Reason::Unavailable)));
        }
        Ok(Placement { events: locations.add_placement(candidate, to.id), allocation })
    }

    /// Returns the addresses that move with the task: those in overlay networks, each with the network's
    /// VXLAN id (`vni`). An agent could report any address, so addresses that cannot belong to the task are
    /// left out.
    fn list_portable_addresses(&self) -> Vec<(u32, Ipv4Addr)> {
        let networks =
            self.task.network_names(&self.template.container).filter_map(|name| self.state.network(name));
        let addresses =
            networks.filter(|network| network.spec.driver == NetworkDriver::Overlay).filter_map(|network| {
                let &(vni, address) =
                    self.task.status.addresses.iter().find(|(vni, _)| *vni == network.vni)?;
                self.state.is_address_of(self.task, network, address).then_some((vni, address))
            });
        addresses.collect()
    }
}

/// Returns the source of a bind mount with data that the container may change. On another node, the same path
/// would have other files.
fn find_writable_bind_mount(container: &ContainerSpec) -> Option<&str> {
    container.mounts.iter().find_map(|mount| match &mount.kind {
        MountKind::Bind { source, .. } if mount.holds_writable_data() => Some(source.as_str()),
        _ => None,
    })
}
