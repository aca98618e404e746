//! Checks the affinities of services: rules that keep their tasks near or far from the tasks of other
//! services.
//!
//! A rule is checked when a task is placed. A running task that breaks a required rule of its own is replaced
//! as in an update, so it continues until its successor has a node. Within a stack, the service that a rule
//! names is placed with regard to that rule too. Rules of other stacks never steer a service, because they
//! may come from other users.

use super::{Candidate, NodeLoad, Reason, State};
use crate::{
    ids::{NodeId, ServiceId},
    model::{Affinity, DesiredState, Distance, Mode, Service, ServiceName, ServiceSpec, Slot, Task},
};
use std::collections::BTreeSet;

impl State {
    /// Returns whether a service has an affinity, or another service has one about it.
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
    pub(crate) fn list_affinities_about<'a>(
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

    /// Returns the other service of an affinity that `owner` has, if it exists.
    pub(crate) fn find_neighbour(&self, owner: &Service, rule: &Affinity) -> Option<&Service> {
        self.service_named(&rule.resolve(&owner.name))
            .map(|other| &**other)
            .filter(|other| other.id != owner.id)
    }

    /// Checks whether the required affinities allow `candidate` on `node`, which has `load`.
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
            let other = self.find_neighbour(service, rule);
            let problem = match rule.distance {
                // The scheduler's `load` also has tasks that it only expects, and that may never come. So
                // `Near` reads the state instead.
                Distance::Near if !other.is_some_and(|other| self.has_wanted_task(other, node)) => "no task",
                Distance::Far if other.is_some_and(|other| load.count_tasks(other.id) > 0) => "has a task",
                Distance::Near | Distance::Far => continue,
            };
            let name = rule.resolve(&service.name);
            return Err(Reason::Affinity(format!("{problem} of {name} (affinity {rule})")));
        }
        // The rest checks the `Far` rules of other services about this one. They must not keep a task from
        // its data, or a global service from its node. In these cases, the other service moves instead.
        if candidate.template.container.writes_data() || matches!(candidate.slot, Slot::Node(_)) {
            return Ok(());
        }
        for (owner, rule) in self.list_affinities_about(service) {
            if rule.requires(Distance::Far) && load.count_tasks(owner.id) > 0 {
                return Err(Reason::Affinity(format!("has a task of {} (its affinity {rule})", owner.name)));
            }
        }
        Ok(())
    }

    /// Returns whether a task should move, because its node breaks a required affinity of its service. Only
    /// tasks of replicated services move, and only if their restart policy would start them again.
    #[must_use]
    pub fn breaks_affinity(&self, task: &Task) -> bool {
        if self.affinity_owners.is_empty() {
            return false;
        }
        let (Some(service), Some(node)) = (self.service(task.service), task.node) else { return false };
        let is_broken = |rule: &Affinity| {
            let Some(other) = self.find_neighbour(service, rule) else { return false };
            let is_there = self.has_wanted_task(other, node);
            match rule.distance {
                // A service of another stack could follow the task from node to node for ever. So the task
                // only moves away from such a service if the rule may be new, because the task has an older
                // template.
                Distance::Far => {
                    let is_new_rule = task.template_version != service.template_version;
                    is_there && (is_new_rule || other.name.stack == service.name.stack)
                }
                // The task follows the other service only if that has left the node for good, and does not
                // need this service in turn. Two services that follow each other would swap their nodes for
                // ever.
                Distance::Near => {
                    !is_there
                        && self.has_moved_away(other, node)
                        && !self.list_needed_services(other).contains(&service.id)
                }
            }
        };
        matches!(service.spec.mode, Mode::Replicated { .. })
            && service.spec.template.placement.affinities.iter().any(|rule| rule.required && is_broken(rule))
            && !self.has_no_restarts(task)
    }

    /// Returns the services that a service depends on or wants to be near, directly or through others.
    pub(crate) fn list_needed_services(&self, service: &Service) -> BTreeSet<ServiceId> {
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

    /// Returns whether a service has a task that has a node and is not stopping.
    pub(crate) fn has_placed_task(&self, service: &Service) -> bool {
        self.tasks_of(service.id).any(|task| task.is_wanted() && task.node.is_some())
    }

    fn has_wanted_task(&self, service: &Service, node: NodeId) -> bool {
        self.find_load(node).is_some_and(|load| load.count_wanted_tasks(service.id) > 0)
    }

    /// Returns whether a service has left `node` for good: it has tasks on nodes, and no slot that was last
    /// on `node` is waiting for its next task. Such a slot usually returns to its node.
    fn has_moved_away(&self, service: &Service, node: NodeId) -> bool {
        let may_return = self.slots_of(service.id).any(|(_, tasks)| {
            let last = tasks.iter().rfind(|task| task.node.is_some());
            last.is_some_and(|last| last.node == Some(node) && last.desired != DesiredState::Remove)
                && !tasks.iter().any(|task| task.is_wanted() && task.node.is_some())
        });
        !may_return && self.has_placed_task(service)
    }

    /// Adds the affinities and the priority of a service to the indexes.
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
