//! Checks the affinities of services: rules that keep their tasks on the same nodes as the tasks of another
//! service (`Near`), or off these nodes (`Far`). This module also maintains the state's two indexes of
//! placement settings: `affinity_owners` and `priorities`.
//!
//! The *owner* of a rule is the service that has it. The *neighbour* is the service that it names; the rule
//! is *about* the neighbour. If `web` must be near `cache`, then `web` is the owner and `cache` the
//! neighbour.
//!
//! A rule is checked when a task is placed. A running task that breaks a required rule of its own is replaced
//! as in an update, so it continues until its successor has a node. If owner and neighbour are in one stack,
//! the neighbour is placed with regard to the rule too. Rules of other stacks never steer a neighbour,
//! because they may come from other users.
//!
//! A task is *wanted* if it should be ready or running, still has its slot, and has not ended. It is *placed*
//! if it has a node.

use super::{Candidate, NodeLoad, Reason, State};
use std::collections::BTreeSet;
use wharf_model::{
    Affinity, DesiredState, Distance, Mode, Service, ServiceName, ServiceSpec, Slot, Task, TaskTemplate,
    ids::{NodeId, ServiceId},
};

impl State {
    /// Returns whether a service is the owner or the neighbour of an affinity.
    #[must_use]
    pub fn has_affinities(&self, service: &Service) -> bool {
        !service.spec.template.placement.affinities.is_empty()
            || self.affinity_owners.contains_key(&service.name)
    }

    /// Returns the services of all stacks that have an affinity about this service.
    pub(crate) fn list_affinity_owners<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = ServiceId> + 'a {
        self.affinity_owners.get(&service.name).into_iter().flatten().copied()
    }

    /// Returns the affinities that other services of the stack have about this service, each with its owner.
    pub fn list_affinities_about<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = (&'a Service, &'a Affinity)> + 'a {
        let owners = self.list_affinity_owners(service).filter_map(move |id| self.service(id));
        let owners =
            owners.filter(move |owner| owner.id != service.id && owner.name.stack == service.name.stack);
        owners.flat_map(move |owner| {
            let rules = owner.spec.template.placement.affinities.iter();
            rules
                .filter(move |rule| rule.resolve(&owner.name) == service.name)
                .map(move |rule| (&**owner, rule))
        })
    }

    /// Returns the service that a rule of `owner` names. Returns `None` if that service does not exist, or is
    /// `owner` itself.
    pub fn find_neighbour(&self, owner: &Service, rule: &Affinity) -> Option<&Service> {
        self.service_named(&rule.resolve(&owner.name))
            .map(|neighbour| &**neighbour)
            .filter(|neighbour| neighbour.id != owner.id)
    }

    /// Checks whether the required affinities allow `candidate`, a task to be placed, on `node`: first the
    /// rules of its own service, then those of other services about it.
    ///
    /// `load` lists the tasks on the node as the caller sees them. The scheduler includes *expected* tasks
    /// there: tasks that still wait for a dependency, and would get this node.
    pub(crate) fn check_affinities(
        &self,
        candidate: Candidate<'_>,
        node: NodeId,
        load: &NodeLoad,
    ) -> Result<(), Reason> {
        let rules = &candidate.template.placement.affinities;
        if rules.is_empty() && self.affinity_owners.is_empty() {
            return Ok(());
        }
        let Some(service) = self.service(candidate.service) else { return Ok(()) };
        for rule in rules.iter().filter(|rule| rule.required) {
            let neighbour = self.find_neighbour(service, rule);
            let is_met = match rule.distance {
                // An expected task may never come, so it must not satisfy the rule. Therefore this reads the
                // state instead of `load`.
                Distance::Near => neighbour.is_some_and(|neighbour| self.has_task_on(neighbour, node)),
                Distance::Far => neighbour.is_none_or(|neighbour| load.count_tasks(neighbour.id) == 0),
            };
            if !is_met {
                let problem = match rule.distance {
                    Distance::Near => "no task",
                    Distance::Far => "has a task",
                };
                let name = rule.resolve(&service.name);
                return Err(Reason::Affinity(format!("{problem} of {name} (affinity {rule})")));
            }
        }
        // The rest checks the `Far` rules whose neighbour is this service. They must not keep a task from the
        // node with its data, or a global service from its node. In these cases, the rule's owner moves
        // instead.
        if ignores_far_rules(service, candidate.template, candidate.slot) {
            return Ok(());
        }
        for (owner, rule) in self.list_affinities_about(service) {
            if rule.requires(Distance::Far) && load.count_tasks(owner.id) > 0 {
                return Err(Reason::Affinity(format!("has a task of {} (its affinity {rule})", owner.name)));
            }
        }
        Ok(())
    }

    /// Returns whether the successor of `neighbour` would return to its node in spite of a `Far` rule of
    /// `task`, which would then have to move. If `task` preempted it, the two would take turns for ever.
    pub fn would_drive_away(&self, neighbour: &Task, task: &Task) -> bool {
        let (Some(service), Some(template)) = (self.service(neighbour.service), self.template_of(neighbour))
        else {
            return false;
        };
        let mut rules = self.list_affinities_about(service);
        ignores_far_rules(service, template, neighbour.slot)
            && rules.any(|(owner, rule)| owner.id == task.service && rule.requires(Distance::Far))
    }

    /// Returns whether a task should move, because its node breaks a required affinity of its service. Only
    /// tasks of replicated services move, and only if their restart policy would start them again.
    #[must_use]
    pub fn breaks_affinity(&self, task: &Task) -> bool {
        if self.affinity_owners.is_empty() {
            return false;
        }
        let (Some(service), Some(node)) = (self.service(task.service), task.node) else { return false };
        let is_broken = |rule: &Affinity| rule.required && self.must_move_for_rule(task, node, service, rule);
        matches!(service.spec.mode, Mode::Replicated { .. })
            && service.spec.template.placement.affinities.iter().any(is_broken)
            && !self.has_no_restarts(task)
    }

    /// Returns whether `rule` makes `task` leave `node`. The task and the rule belong to `owner`.
    fn must_move_for_rule(&self, task: &Task, node: NodeId, owner: &Service, rule: &Affinity) -> bool {
        let Some(neighbour) = self.find_neighbour(owner, rule) else { return false };
        let shares_node = self.has_task_on(neighbour, node);
        match rule.distance {
            // A neighbour in another stack ignores the rule, and could follow the task from node to node for
            // ever. So the task moves away from such a neighbour only if the rule may be new to the task,
            // which is the case if the task has an older template.
            Distance::Far => {
                let may_be_new_rule = task.template_version != owner.template_version;
                let is_same_stack = neighbour.name.stack == owner.name.stack;
                shares_node && (may_be_new_rule || is_same_stack)
            }
            Distance::Near if shares_node => false,
            // The task follows a neighbour that has left the node for good, unless the neighbour needs the
            // owner in turn. Two services that follow each other would swap their nodes for ever.
            Distance::Near => {
                let is_mutual = || self.list_needed_services(neighbour).contains(&owner.id);
                self.has_moved_away(neighbour, node) && !is_mutual()
            }
        }
    }

    /// Returns the services that a service depends on or wants to be near, directly or through others.
    pub fn list_needed_services(&self, service: &Service) -> BTreeSet<ServiceId> {
        let mut needed = BTreeSet::new();
        let mut unexamined = vec![service];
        while let Some(next) = unexamined.pop() {
            let rules = next.spec.template.placement.affinities.iter();
            let near =
                rules.filter(|rule| rule.requires(Distance::Near)).map(|rule| rule.resolve(&next.name));
            let dependencies =
                next.spec.depends_on.keys().map(|name| ServiceName::new(&next.name.stack, name));
            for other in near.chain(dependencies).filter_map(|name| self.service_named(&name)) {
                if needed.insert(other.id) {
                    unexamined.push(&**other);
                }
            }
        }
        needed
    }

    /// Returns whether a service has a task that is both wanted and placed.
    pub fn has_placed_task(&self, service: &Service) -> bool {
        self.tasks_of(service.id).any(|task| task.is_wanted() && task.node.is_some())
    }

    /// Returns whether a service has a task on `node` that has neither ended nor been asked to stop.
    fn has_task_on(&self, service: &Service, node: NodeId) -> bool {
        self.find_load(node).is_some_and(|load| load.count_wanted_tasks(service.id) > 0)
    }

    /// Returns whether a service has left `node` for good: it has tasks on nodes, and no slot that was last
    /// on `node` is waiting for its next task. Such a slot usually returns to its node.
    fn has_moved_away(&self, service: &Service, node: NodeId) -> bool {
        let may_return = self.slots_of(service.id).any(|(_, tasks)| {
            let Some(last_placed) = tasks.iter().rfind(|task| task.node.is_some()) else { return false };
            // A task with the desired state `Remove` is deleted with its record, so it does not count.
            let was_on_node = last_placed.node == Some(node) && last_placed.desired != DesiredState::Remove;
            let is_filled = || tasks.iter().any(|task| task.is_wanted() && task.node.is_some());
            was_on_node && !is_filled()
        });
        if may_return {
            return false;
        }
        self.has_placed_task(service)
    }

    /// Adds a service to the indexes: to `affinity_owners` under the name of each of its neighbours, and to
    /// `priorities` unless it has the default priority 0.
    pub(super) fn add_placement_rules(&mut self, id: ServiceId, name: &ServiceName, spec: &ServiceSpec) {
        let placement = &spec.template.placement;
        for rule in &placement.affinities {
            self.affinity_owners.entry(rule.resolve(name)).or_default().insert(id);
        }
        if placement.priority != 0 {
            self.priorities.insert((placement.priority, id));
        }
    }

    /// Removes the affinities and the priority of a service from the indexes.
    pub(super) fn remove_placement_rules(&mut self, service: &Service) {
        for rule in &service.spec.template.placement.affinities {
            let name = rule.resolve(&service.name);
            let Some(owners) = self.affinity_owners.get_mut(&name) else { continue };
            owners.remove(&service.id);
            if owners.is_empty() {
                self.affinity_owners.remove(&name);
            }
        }
        self.priorities.remove(&(service.priority(), service.id));
    }
}

/// Returns whether a task is placed without regard to the `Far` rules about its service.
fn ignores_far_rules(service: &Service, template: &TaskTemplate, slot: Slot) -> bool {
    let container = &template.container;
    container.writes_data() || service.has_image_volumes(container) || matches!(slot, Slot::Node(_))
}
