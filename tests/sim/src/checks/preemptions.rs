//! Check of the simulation: no task is displaced in vain. The scheduler also keeps room for tasks that its
//! commands do not name, so the check counts every task that could have such a claim on a node.

use super::{Check, Checked, ensure};
use wharf_model::{
    DesiredState, Node, RestartCondition, Service, Slot, Task, TaskTemplate,
    ids::{NodeId, TaskId},
};
use wharf_replicated::{
    command::{Command, Preemption},
    feasibility::{Candidate, Locations, check_feasibility, compute_allocation},
    state::{NodeLoad, State},
};

/// Commands that the scheduler proposes together.
struct Proposal<'a> {
    state: &'a State,
    placements: &'a [(TaskId, NodeId)],
    preemptions: &'a [Preemption],
}

/// Checks commands that the scheduler proposes together, based on `state`.
///
/// # Errors
/// If a task is displaced although it is protected, or although its room is not needed or not enough.
pub fn check_preemptions(state: &State, commands: &[Command]) -> Checked {
    let mut proposal = Proposal { state, placements: &[], preemptions: &[] };
    for command in commands {
        match command {
            Command::PlaceTasks { placements } => proposal.placements = placements,
            Command::PreemptTasks { preemptions } => proposal.preemptions = preemptions,
            _ => {}
        }
    }
    proposal.preemptions.iter().try_for_each(|preemption| proposal.check(preemption))
}

impl Proposal<'_> {
    fn check(&self, preemption: &Preemption) -> Checked {
        let state = self.state;
        let node = preemption.node;
        let expect = |holds: bool, fault: &str| {
            ensure(holds, Check::PreemptedInVain, || format!("{preemption:?}: {fault}"))
        };
        let is_victim = |task: &Task| preemption.victims.iter().any(|(id, _)| *id == task.id);
        let is_replaced = |task: &Task| {
            state.slot_tasks(task.service, task.slot).any(|other| preemption.tasks.contains(&other.id))
        };
        let mut emptiest = state.load(node);
        self.remove_tasks(&mut emptiest, |task| {
            is_victim(task) || is_replaced(task) || task.desired > DesiredState::Running
        });
        // A task of a global service can bring a volume to the node, before or after the scheduler has looked
        // for room.
        let before = Locations::new(state);
        let is_enough = fit(&before, state, &preemption.tasks, node, emptiest.clone())
            || fit(&self.predict_locations(), state, &preemption.tasks, node, emptiest);
        expect(is_enough, "the room is not enough")?;
        for (id, by) in &preemption.victims {
            let victim =
                state.task(*id).and_then(|task| state.service(task.service).zip(state.template_of(task)));
            let is_allowed = victim.zip(state.service(*by)).is_some_and(|((service, template), by)| {
                state.find_priority(service) < state.find_priority(by)
                    && template.restart.condition != RestartCondition::None
                    && (state.find_priority(service) < 0 || !template.container.writes_data())
            });
            expect(is_allowed, "a victim is protected")?;
            let mut load = self.find_fullest_load(node, &preemption.tasks);
            self.remove_tasks(&mut load, |task| is_victim(task) && task.id != *id);
            expect(!fit(&before, state, &preemption.tasks, node, load), "a victim could stay")?;
        }
        for task in preemption.tasks.iter().filter_map(|id| state.task(*id)) {
            // The same decisions may bind a new volume or directory to a node.
            if state.template_of(task).is_some_and(|template| !template.container.mounts.is_empty()) {
                continue;
            }
            // Other tasks may wait for stopping ones.
            let quiet = state.nodes().filter(|other| {
                let load = state.load(other.id);
                other.id != node && load.count_all_wanted_tasks() == load.tasks.len()
            });
            for other in quiet {
                let load = self.find_fullest_load(other.id, &[task.id]);
                expect(!fit(&before, state, &[task.id], other.id, load), "another node has room")?;
            }
        }
        Ok(())
    }

    /// Returns the load of a node with all tasks that may get room there, except `left_out`.
    fn find_fullest_load(&self, node: NodeId, left_out: &[TaskId]) -> NodeLoad {
        let mut load = self.state.load(node);
        for task in self.state.tasks().filter(|task| !left_out.contains(&task.id)) {
            let mut slot = self.state.slot_tasks(task.service, task.slot);
            let is_successor =
                task.is_wanted() && task.node.is_none() && slot.any(|other| other.node == Some(node));
            let awaits_restart =
                task.is_final() && task.desired <= DesiredState::Running && task.node == Some(node);
            let has_claim = task.claimed_node == Some(node)
                || self.placements.contains(&(task.id, node))
                || self.preemptions.iter().any(|other| other.node == node && other.tasks.contains(&task.id));
            if let Some(template) = self.state.template_of(task)
                && (is_successor || awaits_restart || has_claim)
            {
                add_task(&Locations::new(self.state), self.state, task, template, node, &mut load);
            }
        }
        let is_left_out =
            |service: &Service| self.state.tasks_of(service.id).any(|task| left_out.contains(&task.id));
        for service in
            self.state.services().filter(|service| !is_left_out(service) && self.may_keep_room(service, node))
        {
            // Services and tasks never have the same number.
            load.add_task(TaskId(service.id.0), service.id, &service.spec.template);
        }
        load
    }

    /// Returns whether a service that can sleep has no task on a node, and could wake on no other node than
    /// `node`.
    fn may_keep_room(&self, service: &Service, node: NodeId) -> bool {
        let state = self.state;
        let candidate =
            Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) };
        let can_wake_on = |other: &Node| {
            check_feasibility(candidate, other, &NodeLoad::default(), &Locations::new(state)).is_ok()
        };
        service.spec.can_sleep()
            && !state.tasks_of(service.id).any(|task| task.is_wanted() && task.node.is_some())
            && !state.nodes().any(|other| other.id != node && can_wake_on(other))
    }

    fn remove_tasks(&self, load: &mut NodeLoad, is_removed: impl Fn(&Task) -> bool) {
        for task in self.state.tasks().filter(|task| is_removed(task) && task.node.is_some()) {
            if let Some(template) = self.state.template_of(task) {
                load.remove_task(task.id, task.service, template);
            }
        }
    }

    /// Returns the nodes of volumes after the placements.
    fn predict_locations(&self) -> Locations<'_> {
        let mut locations = Locations::new(self.state);
        for (id, node) in self.placements {
            let Some(task) = self.state.task(*id) else { continue };
            let Some(template) = self.state.template_of(task) else { continue };
            drop(
                locations
                    .add_placement(Candidate { template, service: task.service, slot: task.slot }, *node),
            );
        }
        locations
    }
}

/// Returns whether all `tasks` fit on a node with this load.
fn fit(locations: &Locations<'_>, state: &State, tasks: &[TaskId], node: NodeId, mut load: NodeLoad) -> bool {
    tasks.iter().all(|id| {
        let Some(task) = state.task(*id) else { return false };
        state
            .template_of(task)
            .is_some_and(|template| add_task(locations, state, task, template, node, &mut load))
    })
}

/// Adds a task to the load of a node, with devices if it fits. Returns whether it does.
fn add_task(
    locations: &Locations<'_>,
    state: &State,
    task: &Task,
    template: &TaskTemplate,
    node: NodeId,
    load: &mut NodeLoad,
) -> bool {
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    let allocation =
        state.node(node).and_then(|node| compute_allocation(candidate, node, load, locations).ok());
    load.add_task(task.id, task.service, template);
    load.assign_devices(task.id, allocation.as_ref().and_then(Option::as_ref));
    allocation.is_some()
}
