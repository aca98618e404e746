//! Placement of tasks that share namespaces, as with `network_mode: service:vpn`, or that run their command
//! in another container (`exec_in`).
//!
//! The *owner* is the task that has the namespaces, and a *user* is a task that joins them. Both must be on
//! one node, and the owner is placed first. So there are two checks:
//!
//! * A user may only go to the node of the owner with the same slot (`find_namespace_owners`).
//! * An owner may only go to a node on which all its future users fit, too (`check_namespace_users`).

use super::{Candidate, Locations, Reason, check_placement_rules};
use crate::{
    access::check_late_entry,
    state::{NodeLoad, State},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DesiredState, DeviceRequest, Mode, Node, Reservation, Service, ServiceName, Slot, Task, TaskState,
    ids::{ServiceId, TaskId},
};

/// Services that use the namespaces of a service, directly or through others, by the id of that service.
pub(super) type NamespaceUsers<'a> = BTreeMap<ServiceId, Vec<&'a Arc<Service>>>;

impl State {
    /// Returns the placed task of `service` whose namespaces a new task of the same slot joins. A task that
    /// should run is preferred to a task that is only prepared, and a newer task to an older one.
    fn find_namespace_owner(&self, service: &ServiceName, slot: Slot) -> Option<&Arc<Task>> {
        let service = self.service_named(service)?;
        let placed = self.slot_tasks(service.id, slot).filter(|task| task.is_wanted() && task.node.is_some());
        placed.max_by_key(|task| (task.desired == DesiredState::Running, task.id))
    }

    /// Returns the task of the service `short_name` on `node` in whose container `job` runs its command. A
    /// task that is still starting is only accepted if no task of the service runs on any node.
    fn find_task_for_command(&self, job: ServiceId, short_name: &str, node: &Node) -> Result<TaskId, Reason> {
        let name = ServiceName::new(self.service(job).map_or("", |job| &job.name.stack), short_name);
        let tasks = || {
            let all = self.service_named(&name).into_iter().flat_map(|service| self.tasks_of(service.id));
            all.filter(|task| task.is_wanted() && task.desired == DesiredState::Running)
        };
        let is_running = |task: &Task| task.status.state == TaskState::Running;
        let has_running_task = tasks().any(|task| is_running(task));
        let found =
            tasks().find(|task| task.node == Some(node.id) && (is_running(task) || !has_running_task));
        found.map(|task| task.id).ok_or_else(|| {
            Reason::NamespaceOwner(format!("waits for a task of {name}, in which its command runs"))
        })
    }

    /// Returns the services that use namespaces of other services, by the id of the service that owns them.
    fn find_namespace_users(&self) -> NamespaceUsers<'_> {
        let mut users = NamespaceUsers::new();
        // Standalone containers have a node already, so they do not constrain the placement of an owner.
        for user in self.services().filter(|service| !service.removing && !service.is_standalone()) {
            let stack = &user.name.stack;
            // An owner may itself use the namespaces of a third service, so the chain is followed to its end.
            let mut owners = BTreeSet::new();
            let mut unexamined = vec![user];
            while let Some(service) = unexamined.pop() {
                for short_name in service.spec.template.container.shared_namespaces.services() {
                    let owner = self.service_named(&ServiceName::new(stack, short_name));
                    if let Some(owner) = owner
                        && owner.id != user.id
                        && owners.insert(owner.id)
                    {
                        unexamined.push(owner);
                    }
                }
            }
            for owner in owners {
                users.entry(owner).or_default().push(user);
            }
        }
        users
    }
}

impl Locations<'_> {
    /// Finds the tasks whose namespaces `candidate` would use on `node`, by the name of their service.
    ///
    /// # Errors
    /// When such a task does not exist yet, or is on another node.
    pub fn find_namespace_owners(
        &self,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<BTreeMap<String, TaskId>, Reason> {
        let mut owners = BTreeMap::new();
        if let Some(short_name) = &candidate.template.container.exec_in {
            owners.insert(
                short_name.clone(),
                self.state.find_task_for_command(candidate.service, short_name, node)?,
            );
        }
        for short_name in candidate.template.container.shared_namespaces.services() {
            let Some(service) = self.state.service(candidate.service) else { continue };
            let name = ServiceName::new(&service.name.stack, short_name);
            let owner_name = || match candidate.slot {
                Slot::Replica(number) => format!("{name}.{number}"),
                Slot::Node(_) => name.to_string(),
            };
            match self.state.find_namespace_owner(&name, candidate.slot) {
                None => {
                    return Err(Reason::NamespaceOwner(format!(
                        "waits for {}, whose namespaces it uses",
                        owner_name()
                    )));
                }
                Some(owner) if owner.node == Some(node.id) => {
                    owners.insert(short_name.to_owned(), owner.id);
                }
                Some(owner) => {
                    let node_name = owner.node.map(|node| self.state.node_name(node)).unwrap_or_default();
                    let reason = format!("{}, whose namespaces it uses, is on {node_name}", owner_name());
                    return Err(Reason::NamespaceOwner(reason));
                }
            }
        }
        // Sharing namespaces gives access to the owner's container, so the spec's author must be allowed to
        // enter it.
        for owner in owners.values().filter_map(|id| self.state.task(*id)) {
            check_late_entry(self.state, candidate, owner)
                .map_err(|refusal| Reason::NamespaceOwner(refusal.0))?;
        }
        Ok(owners)
    }

    /// Checks whether the tasks that will use the namespaces of `candidate` can run on `node` too. Returns
    /// the resources and devices that they still need there.
    ///
    /// # Errors
    /// When one of these tasks cannot run on `node`.
    pub fn check_namespace_users(
        &self,
        candidate: Candidate<'_>,
        node: &Node,
        load: &NodeLoad,
    ) -> Result<(Reservation, Vec<&DeviceRequest>), Reason> {
        let mut resources = Reservation::default();
        let mut devices = Vec::new();
        let users = self.find_namespace_users(candidate.service);
        if users.is_empty() {
            return Ok((resources, devices));
        }
        let slots = self.find_owner_slots(candidate, load);
        for user in users {
            let template = &user.spec.template;
            let future_task = Candidate { template, service: user.id, slot: candidate.slot };
            let checked = check_placement_rules(future_task, node)
                .and_then(|()| self.state.check_socket_node(future_task, node))
                .and_then(|()| self.check_volumes(future_task, node));
            checked.map_err(|reason| Reason::NamespaceUser(user.name.to_string(), Box::new(reason)))?;
            // Count the user's needs once for each slot in which its task is still to come.
            for _ in slots.iter().filter(|slot| self.lacks_task(user, **slot, load)) {
                let wanted = template.resources.reservations;
                resources.nano_cpus = resources.nano_cpus.saturating_add(wanted.nano_cpus);
                resources.memory = resources.memory.saturating_add(wanted.memory);
                devices.extend(&template.container.devices.requests);
            }
        }
        Ok((resources, devices))
    }

    /// Returns whether tasks of other services use the namespaces of this service's tasks. The possible nodes
    /// of a new task then depend on its slot.
    pub fn has_namespace_users(&self, service: ServiceId) -> bool {
        !self.find_namespace_users(service).is_empty()
    }

    fn find_namespace_users(&self, service: ServiceId) -> &[&Arc<Service>] {
        let users = self.namespace_users.get_or_init(|| self.state.find_namespace_users());
        users.get(&service).map_or(&[], Vec::as_slice)
    }

    /// Returns the slots of the owner's service on the node: the slot of `candidate`, and the slots of its
    /// tasks in `load`. The scheduler may just have placed these tasks, so their users may still be to come,
    /// too.
    fn find_owner_slots(&self, candidate: Candidate<'_>, load: &NodeLoad) -> BTreeSet<Slot> {
        let mut slots = BTreeSet::from([candidate.slot]);
        if load.count_tasks(candidate.service) > 0 {
            let tasks = load.tasks.iter().filter_map(|id| self.state.task(*id));
            let owners = tasks.filter(|task| task.service == candidate.service && task.is_wanted());
            slots.extend(owners.map(|task| task.slot));
        }
        slots
    }

    /// Returns whether `user` will get another task in this slot, whose resources `load` does not contain
    /// yet.
    fn lacks_task(&self, user: &Service, slot: Slot, load: &NodeLoad) -> bool {
        let has_slot = match (user.spec.mode, slot) {
            (Mode::Replicated { replicas }, Slot::Replica(number)) => number <= replicas,
            _ => true,
        };
        let is_done = |task: &Task| user.spec.mode.is_job() && task.status.state == TaskState::Complete;
        let mut tasks = self.state.slot_tasks(user.id, slot);
        has_slot && !tasks.any(|task| load.has_reserved_for(task.id) || is_done(task))
    }
}
