//! Check of the simulation: planned changes together take at most `parallelism` serving replicas of a
//! service, and none if its order is start-first.
//!
//! The check does not ask the orchestrators what they count. It records each *gap*: a slot whose only serving
//! task a leader has stopped. A gap lasts until the successor runs, or until waiting for it cannot help.

use super::{Check, Checked, Swaps, ensure, rollouts::describe_tasks};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DesiredState, Node, NodeState, Order, RolloutState, Service, Slot, StopReason, Task, TaskState,
    ids::{Millis, ServiceId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::Command,
    feasibility::{Candidate, check_placement_rules},
    state::State,
};

/// Time that a successor has for its start, unless its service sets another time.
pub const DEFAULT_START_DEADLINE: Millis = Millis::from_secs(600);

/// Slot whose only serving task was stopped.
#[derive(Debug)]
struct Gap {
    stopped: TaskId,
    /// Task that is to fill the gap; `None` until a state shows the stop.
    successor: Option<TaskId>,
    /// Number of gaps that the service allowed when this one began.
    budget: usize,
}

/// Gaps of all services, the oldest first.
#[derive(Debug, Default)]
pub struct Budgets {
    gaps: Vec<Gap>,
}

impl Budgets {
    /// Checks `state`, and records the commands that a leader proposes together at the time `now`, based on
    /// that state.
    ///
    /// # Errors
    /// If earlier commands have stopped too many serving tasks whose successors have found nodes.
    pub fn check_decision(
        &mut self,
        state: &State,
        commands: &[Command],
        now: Timestamp,
        swaps: Swaps,
    ) -> Checked {
        self.gaps.retain_mut(|gap| gap.follow(state, now.max(state.now())));
        let checked = self.check_gaps(state);
        self.record_stops(state, commands, swaps);
        checked
    }

    fn check_gaps(&self, state: &State) -> Checked {
        let mut missing: BTreeMap<ServiceId, Vec<TaskId>> = BTreeMap::new();
        for gap in &self.gaps {
            // Until the scheduler has decided, it is not known whether the task gets a successor.
            let is_placed = gap.successor.and_then(|id| state.task(id)?.node).is_some();
            let Some(task) = state.task(gap.stopped) else { continue };
            let (true, Some(reason)) = (is_placed, task.stop_reason) else { continue };
            let tasks = missing.entry(task.service).or_default();
            tasks.push(task.id);
            ensure(tasks.len() <= gap.budget, Check::BudgetExceeded, || {
                let (service, budget) = (task.service, gap.budget);
                let all = state.service(service).map(|own| describe_tasks(state, own)).unwrap_or_default();
                format!(
                    "service {service} may lack {budget} replicas, but lacks {tasks:?}, last: {reason:?}\n{all}"
                )
            })?;
        }
        Ok(())
    }

    fn record_stops(&mut self, state: &State, commands: &[Command], swaps: Swaps) {
        let mut stopped: BTreeSet<TaskId> = BTreeSet::new();
        let mut refilled: BTreeSet<(ServiceId, Slot)> = BTreeSet::new();
        for command in commands {
            match command {
                Command::SetDesired { tasks } => {
                    let stops = tasks.iter().filter(|(_, desired)| *desired == DesiredState::Shutdown);
                    stopped.extend(stops.map(|(id, _)| *id));
                }
                Command::CreateTasks { tasks } => {
                    refilled.extend(tasks.iter().map(|task| (task.service, task.slot)));
                }
                _ => {}
            }
        }
        let mut emptied = BTreeSet::new();
        for task in stopped.iter().filter_map(|id| state.task(*id)).filter(|task| is_running(task)) {
            let Some(service) = state.service(task.service) else { continue };
            let slot = (task.service, task.slot);
            let others = Vec::from_iter(
                list_slot_tasks(state, task)
                    .filter(|other| other.is_wanted() && !stopped.contains(&other.id)),
            );
            let is_covered = others.iter().any(|other| is_running(other));
            // `Pending` means that no node can run the successor.
            let gets_successor = (refilled.contains(&slot) || !others.is_empty())
                && !others.iter().any(|other| other.status.state == TaskState::Pending);
            let has_turn = can_wait(state, service, task) && !swaps.may_involve(service);
            if !is_covered && gets_successor && has_turn && emptied.insert(slot) {
                // An earlier proposal of the same stop may have failed.
                self.gaps.retain(|gap| gap.stopped != task.id);
                self.gaps.push(Gap {
                    stopped: task.id,
                    successor: None,
                    budget: find_budget(state, service, task),
                });
            }
        }
    }
}

impl Gap {
    /// Finds the successor. Returns whether the gap lasts.
    fn follow(&mut self, state: &State, now: Timestamp) -> bool {
        let Some(stopped) = state.task(self.stopped) else { return false };
        if is_running(stopped) {
            // The proposal is on its way.
            return true;
        }
        let Some(service) = state.service(stopped.service) else { return false };
        let wanted = Vec::from_iter(list_slot_tasks(state, stopped).filter(|task| task.is_wanted()));
        let [successor] = wanted[..] else { return false };
        // The deadline also covers the attempts that have failed before the stop.
        let attempts = list_slot_tasks(state, stopped).filter(|task| task.id > stopped.id);
        let first_attempt = attempts.map(|task| task.created).fold(successor.created, Ord::min);
        let deadlines = [service.spec.update.start_deadline, service.spec.rollback.start_deadline];
        let deadline = deadlines.into_iter().flatten().min().unwrap_or(DEFAULT_START_DEADLINE);
        let can_stop = stopped.is_final() || find_node(state, stopped).is_some_and(is_ready);
        let can_start = successor.status.state != TaskState::Pending
            && (successor.node.is_none() || find_node(state, successor).is_some_and(Node::is_schedulable))
            && now < first_attempt.plus(deadline);
        stopped.stop_reason.is_some_and(is_planned)
            && *self.successor.get_or_insert(successor.id) == successor.id
            && !is_running(successor)
            && can_stop
            && can_start
    }
}

fn is_planned(reason: StopReason) -> bool {
    use StopReason::{Misplaced, NodeDrained, Rebalanced, Restarted, RolledBack, Surplus, Updated};
    matches!(reason, Updated | RolledBack | Restarted | NodeDrained | Misplaced | Rebalanced | Surplus)
}

/// Returns whether a task serves, and nothing forces it to stop before its turn.
fn can_wait(state: &State, service: &Service, task: &Task) -> bool {
    let (Some(node), Some(template)) = (find_node(state, task), state.template_of(task)) else {
        return false;
    };
    let is_hurried = node.must_release_tasks() && !node.is_paced();
    let is_of_use = template.container.shared_namespaces.is_empty()
        && state.find_directory_elsewhere(&template.container, node.id).is_none();
    // A global task stops at once when its node loses a label that it needs.
    let candidate = Candidate { template, service: service.id, slot: task.slot };
    let is_excluded = matches!(task.slot, Slot::Node(_)) && check_placement_rules(candidate, node).is_err();
    // Writers may have to change their node together, or to leave their data to a dependency.
    let is_update = task.template_version != service.template_version && !node.must_release_tasks();
    let stops_with_others = service.templates.keys().any(|version| service.writes_data(*version))
        && (!is_update || !service.spec.depends_on.is_empty());
    is_ready(node)
        && !is_hurried
        && !is_excluded
        && is_of_use
        && !stops_with_others
        && !service.spec.mode.is_job()
        && !service.is_canary(task)
}

/// Returns the number of gaps that a service may have when `task` stops.
fn find_budget(state: &State, service: &Service, task: &Task) -> usize {
    let is_rolled_back =
        service.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::RolledBack);
    let config = if is_rolled_back { &service.spec.update } else { service.active_update_config() };
    // An earlier successor has failed, or this one needs the room of `task`.
    let cannot_overlap = service.writes_data(task.template_version)
        || list_slot_tasks(state, task)
            .any(|other| other.id > task.id && (other.is_final() || other.node.is_none()));
    match config.parallelism {
        _ if config.order == Order::StartFirst && !cannot_overlap => 0,
        0 => usize::MAX,
        parallelism => parallelism as usize,
    }
}

fn list_slot_tasks<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a Task> {
    state.slot_tasks(task.service, task.slot).map(|other| &**other)
}

fn find_node<'a>(state: &'a State, task: &Task) -> Option<&'a Node> {
    Some(&**state.node(task.node?)?)
}

fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

fn is_running(task: &Task) -> bool {
    task.is_wanted() && task.status.state == TaskState::Running
}
