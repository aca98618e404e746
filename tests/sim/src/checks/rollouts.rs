//! Checks of updates: a batch waits for the monitoring time of the previous one, and a version whose update
//! has failed does not come back by itself.

use super::{Check, Checked, Swaps, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DesiredState, Mode, NodeState, RolloutState, Service, ServiceName, Slot, Task, TaskState,
    ids::{ServiceId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::Command,
    event::{Event, NewRollout},
    state::State,
};

/// Versions whose updates were rolled back automatically.
#[derive(Debug, Default)]
pub struct Rollouts {
    /// Failed template version of each service whose last update was rolled back automatically.
    failed_versions: BTreeMap<ServiceId, u64>,
    /// Service whose update the cluster has last undone itself.
    pub last_undone: Option<ServiceName>,
}

impl Rollouts {
    /// Checks the events of a command, which led to `state`. Simulated clients undo updates without naming a
    /// version.
    ///
    /// # Errors
    /// If a client undid an update, and the version that had failed came back.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) -> Checked {
        for event in events {
            match event {
                Event::RolloutChanged { id, rollout } if rollout.state == RolloutState::RollingBack => {
                    self.failed_versions.insert(*id, rollout.from);
                    self.last_undone = state.service(*id).map(|service| service.name.clone());
                }
                Event::ServiceUpdated { id, rollout: Some(NewRollout::Update), .. } => {
                    self.failed_versions.remove(id);
                }
                Event::ServiceUpdated {
                    id, template_version, rollout: Some(NewRollout::Rollback), ..
                } => {
                    let failed = self.failed_versions.remove(id);
                    ensure(failed != Some(*template_version), Check::FailedVersionRestored, || {
                        format!("service {id} returned to version {template_version}")
                    })?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Checks commands that a leader proposes together at the time `now`, based on `state`.
///
/// # Errors
/// If an update starts a batch or stops an old task, although too many new tasks have not run for the
/// monitoring time that a user has chosen.
pub fn check_batches(state: &State, commands: &[Command], now: Timestamp, swaps: Swaps) -> Checked {
    let created = commands.iter().filter_map(|command| match command {
        Command::CreateTasks { tasks } => Some(tasks),
        _ => None,
    });
    // Slots that the service no longer needs do not count.
    let stopped: BTreeSet<TaskId> = commands
        .iter()
        .filter_map(|command| match command {
            Command::SetDesired { tasks } => Some(tasks),
            _ => None,
        })
        .flatten()
        .filter(|(_, desired)| *desired > DesiredState::Running)
        .map(|(id, _)| *id)
        .collect();
    let mut started: BTreeMap<ServiceId, BTreeSet<Slot>> = BTreeMap::new();
    for new_task in created.flatten() {
        let Some(service) = state.service(new_task.service) else { continue };
        let tasks: Vec<&Task> = state.slot_tasks(service.id, new_task.slot).map(|task| &**task).collect();
        let interrupts = |task: &&Task| {
            task.is_wanted()
                && task.status.state == TaskState::Running
                && !service.has_equivalent_templates(task.template_version, service.template_version)
        };
        if new_task.template_version == service.template_version
            && tasks.iter().any(interrupts)
            && !tasks.iter().any(|task| is_of_rollout(service, task))
        {
            started.entry(service.id).or_default().insert(new_task.slot);
        }
    }
    for (id, slots) in started {
        let Some(service) = state.service(id).filter(|service| has_batches(service, swaps)) else { continue };
        let config = service.active_update_config();
        let monitored = state.slots_of(id).filter(|(_, tasks)| {
            let new: Vec<_> = tasks.iter().filter(|task| is_of_rollout(service, task)).collect();
            let first_start = new.iter().filter_map(|task| task.status.running).min();
            // A slot that waits for a node does not count, unless the update has stopped its previous task.
            let is_empty = !tasks.iter().any(|task| task.is_wanted() && !is_of_rollout(service, task));
            let awaits_node = |task: &Task| {
                let blocking =
                    state.find_blocking_task(task.into()).and_then(|other| state.node(other.node?));
                let is_waiting =
                    task.node.is_none() || blocking.is_some_and(|node| node.status.state == NodeState::Down);
                if is_empty {
                    is_waiting && !state.has_yielding_predecessor(task)
                } else {
                    task.status.state == TaskState::Pending
                }
            };
            new.iter().any(|task| task.is_wanted() && !stopped.contains(&task.id) && !awaits_node(task))
                && !new.iter().any(|task| task.is_final())
                && first_start.is_none_or(|start| now.millis_since(start) < config.monitor.0)
        });
        let count = monitored.count() + slots.len();
        ensure(count <= config.parallelism as usize, Check::BatchTooEarly, || {
            let tasks = describe_tasks(state, service);
            format!("the update of service {id} replaces {count} tasks at a time\n{tasks}")
        })?;
    }
    let mut stopping = stopped.iter().filter_map(|id| state.task(*id));
    stopping.try_for_each(|task| check_stop(state, task, now, swaps))
}

/// Returns whether the rollouts of a service go in batches, with a monitoring time that a user has chosen.
fn has_batches(service: &Service, swaps: Swaps) -> bool {
    let config = service.active_update_config();
    matches!(service.spec.mode, Mode::Replicated { .. })
        && config.parallelism > 0
        && config.has_chosen_monitor()
        // The number of canaries follows their share.
        && !service.runs_canary()
        && !swaps.may_involve(service)
}

/// Checks that a serving task does not make way for a prepared successor while a full batch is monitored.
/// Successors that have waited for nodes can get them at the same time.
fn check_stop(state: &State, old: &Task, now: Timestamp, swaps: Swaps) -> Checked {
    let Some(service) = state.service(old.service).filter(|service| has_batches(service, swaps)) else {
        return Ok(());
    };
    let node = old.node.and_then(|node| state.node(node));
    let serves = old.is_wanted()
        && old.status.state == TaskState::Running
        && node.is_some_and(|node| node.status.state == NodeState::Ready && !node.must_release_tasks())
        && !service.has_equivalent_templates(old.template_version, service.template_version);
    let first_new = state.slot_tasks(service.id, old.slot).find(|task| is_of_rollout(service, task));
    if !serves || !first_new.is_some_and(|new| new.is_wanted() && new.status.state == TaskState::Ready) {
        return Ok(());
    }
    let config = service.active_update_config();
    let monitored = state.slots_of(service.id).filter(|(_, tasks)| {
        let Some(new) = tasks.iter().find(|task| is_of_rollout(service, task)) else { return false };
        let has_replaced = tasks.iter().any(|task| !task.is_wanted() && task.stopping >= new.created);
        has_replaced
            && new.is_wanted()
            && new.status.running.is_some_and(|start| now.millis_since(start) < config.monitor.0)
    });
    let count = monitored.count();
    ensure(count < config.parallelism as usize, Check::BatchTooEarly, || {
        let tasks = describe_tasks(state, service);
        format!("the update of {} stops task {} while it monitors {count}\n{tasks}", service.name, old.id)
    })
}

pub(super) fn describe_tasks(state: &State, service: &Service) -> String {
    let tasks = state.tasks_of(service.id).map(|task| format!("\n{task:?}"));
    format!("{:?} {:?}{}", service.active_update_config(), service.rollout, String::from_iter(tasks))
}

/// Returns whether the service's current rollout has created a task.
fn is_of_rollout(service: &Service, task: &Task) -> bool {
    service
        .rollout
        .as_ref()
        .is_some_and(|rollout| task.template_version == rollout.to && task.created >= rollout.started)
}
