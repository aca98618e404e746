//! Queries about the cluster, its controllers, nodes, stacks, services and tasks.

use super::{NodeLoad, Outcome, Record, State};
use imbl::Vector;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    ClusterInfo, Controller, JoinRole, Node, NodeState, Service, ServiceName, Slot, Stack, Task,
    TaskTemplate, Token,
    ids::{ControllerId, NodeId, RequestId, ServiceId, TaskId, Timestamp},
    level::Level,
};

impl State {
    /// Returns the data that exists once in a cluster; `None` before the cluster was created.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterInfo> {
        self.cluster.as_ref()
    }

    /// Returns the feature level of the cluster, which every controller supports.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the outcome of a client's request, if it is still stored.
    #[must_use]
    pub fn request_outcome(&self, request: RequestId) -> Option<&Outcome> {
        self.responses.outcome(request)
    }

    /// Returns the latest time of all commands.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the join token of a role.
    #[must_use]
    pub fn token(&self, role: JoinRole) -> Option<&Token> {
        self.tokens.get(&role)
    }

    /// Returns the controllers, by id.
    pub fn controllers(&self) -> impl Iterator<Item = &Controller> {
        self.controllers.values()
    }

    /// Returns whether an id was assigned before, even if its object no longer exists.
    #[must_use]
    pub fn has_assigned_id(&self, id: u64) -> bool {
        id < self.next_id
    }

    /// Returns a controller.
    #[must_use]
    pub fn controller(&self, id: ControllerId) -> Option<&Controller> {
        self.controllers.get(&id)
    }

    /// Returns the nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id)
    }

    /// Returns the node with this name. Names are unique.
    #[must_use]
    pub fn node_named(&self, name: &str) -> Option<&Arc<Node>> {
        self.node_names.get(name).and_then(|id| self.nodes.get(id))
    }

    /// Returns the node with this name, or with this id in text form.
    #[must_use]
    pub fn find_node(&self, name_or_id: &str) -> Option<&Arc<Node>> {
        self.node_named(name_or_id)
            .or_else(|| name_or_id.parse::<NodeId>().ok().and_then(|id| self.nodes.get(&id)))
    }

    /// Returns the load of a node.
    #[must_use]
    pub fn load(&self, node: NodeId) -> NodeLoad {
        self.loads.get(&node).cloned().unwrap_or_default()
    }

    /// Returns the load of a node; `None` if it has no live tasks.
    #[must_use]
    pub fn find_load(&self, node: NodeId) -> Option<&NodeLoad> {
        self.loads.get(&node)
    }

    /// Returns the loads of the nodes with live tasks, by node.
    pub fn loads(&self) -> impl Iterator<Item = (NodeId, &NodeLoad)> {
        self.loads.iter().map(|(node, load)| (*node, load))
    }

    /// Returns the stacks, by name.
    pub fn stacks(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.stacks.values()
    }

    /// Returns a stack.
    #[must_use]
    pub fn stack(&self, name: &str) -> Option<&Arc<Stack>> {
        self.stacks.get(name)
    }

    /// Returns the services, by id, including the services that are being removed.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// Returns a service.
    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id)
    }

    /// Returns the service of this name that is not being removed.
    #[must_use]
    pub fn service_named(&self, name: &ServiceName) -> Option<&Arc<Service>> {
        self.service_names.get(name).and_then(|id| self.services.get(id))
    }

    /// Returns the services of this name that are being removed.
    pub fn removing_services_named(&self, name: &ServiceName) -> impl Iterator<Item = &Arc<Service>> {
        let all = (name.clone(), ServiceId(0))..=(name.clone(), ServiceId(u64::MAX));
        self.removing_services.range(all).filter_map(|(_, id)| self.services.get(id))
    }

    /// Returns the services of a stack that are being removed, by name.
    pub fn removing_services_in<'a>(
        &'a self,
        stack: &Arc<str>,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let stack = stack.clone();
        let first = ServiceName { stack: stack.clone(), service: "".into() };
        self.removing_services
            .range((first, ServiceId(0))..)
            .take_while(move |(name, _)| name.stack == stack)
            .filter_map(|(_, id)| self.services.get(id))
    }

    /// Returns the services of a stack that are not being removed, by name.
    pub fn services_of<'a>(&'a self, stack: &str) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let stack: Arc<str> = stack.into();
        let first = ServiceName { stack: stack.clone(), service: "".into() };
        self.service_names
            .range(first..)
            .take_while(move |(name, _)| name.stack == stack)
            .filter_map(|(_, id)| self.services.get(id))
    }

    /// Returns the tasks by id, which is the order of their creation.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    /// Returns the tasks, the latest first.
    pub fn tasks_newest_first(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values().rev()
    }

    /// Returns the number of tasks, including ended ones.
    #[must_use]
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Returns a task.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id)
    }

    /// Returns the tasks of a service by slot and id, including ended ones.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        // `Slot::Replica(0)` is the lowest slot.
        self.slots
            .range((service, Slot::Replica(0), TaskId(0))..)
            .take_while(move |(of, ..)| *of == service)
            .filter_map(|(.., id)| self.tasks.get(id))
    }

    /// Returns the slots of a service that have or had tasks, each with its tasks by id, including ended
    /// ones.
    pub fn slots_of(&self, service: ServiceId) -> impl Iterator<Item = (Slot, Vec<&Arc<Task>>)> {
        let mut tasks = self.tasks_of(service).peekable();
        std::iter::from_fn(move || {
            let slot = tasks.peek()?.slot;
            Some((slot, std::iter::from_fn(|| tasks.next_if(|task| task.slot == slot)).collect()))
        })
    }

    /// Returns the tasks of one slot by id, including ended ones.
    pub fn slot_tasks(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Task>> {
        let all = (service, slot, TaskId(0))..=(service, slot, TaskId(u64::MAX));
        self.slots.range(all).filter_map(|(.., id)| self.tasks.get(id))
    }

    /// Returns whether a previous task of `task`'s slot was lost with its node, and the node is back. `task`
    /// gets no node until an orchestrator has decided which of the two tasks keeps the slot.
    #[must_use]
    pub fn has_returned_predecessor(&self, task: &Task) -> bool {
        let is_back = |id| self.node(id).is_some_and(|node| node.status.state != NodeState::Down);
        !self.lost_tasks.is_empty()
            && self
                .slot_tasks(task.service, task.slot)
                .any(|previous| previous.is_recoverable() && previous.node.is_some_and(is_back))
    }

    /// Returns the wanted tasks ([`Task::is_wanted`]) without a node, by service, template version and id.
    pub fn unplaced_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.unplaced_groups().flat_map(|(service, version)| self.unplaced_tasks_of(service, version))
    }

    /// Returns the services and template versions that have tasks without a node.
    pub fn unplaced_groups(&self) -> impl Iterator<Item = (ServiceId, u64)> {
        self.unplaced_tasks.keys().copied()
    }

    /// Returns the wanted tasks of a service's template version that have no node, by id.
    pub fn unplaced_tasks_of(&self, service: ServiceId, version: u64) -> impl Iterator<Item = &Arc<Task>> {
        self.unplaced_tasks.get(&(service, version)).into_iter().flatten().filter_map(|id| self.tasks.get(id))
    }

    /// Returns the template of a task. The state always has the template of a task that has a node and has
    /// not ended.
    #[must_use]
    pub fn template_of(&self, task: &Task) -> Option<&Arc<TaskTemplate>> {
        Some(&self.services.get(&task.service)?.templates.get(&task.template_version)?.spec)
    }

    /// Returns the name of a node, or its id if the node has left.
    #[must_use]
    pub fn node_name(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.clone())
    }

    /// Returns the name of a task: `shop/web.3`, or `shop/agent.node-1` for a global service.
    #[must_use]
    pub fn task_name(&self, task: &Task) -> String {
        let service =
            self.services.get(&task.service).map_or_else(String::new, |service| service.name.to_string());
        match task.slot {
            Slot::Replica(number) => format!("{service}.{number}"),
            Slot::Node(id) => format!("{service}.{}", self.node_name(id)),
        }
    }

    /// Returns the latest history records, oldest first.
    #[must_use]
    pub fn history(&self) -> &Vector<Arc<Record>> {
        self.history.records()
    }

    /// Returns the services that use something, such as a volume: their current template or the template of a
    /// live task does. `uses` tells whether a template does.
    pub(super) fn services_using(&self, uses: impl Fn(&TaskTemplate) -> bool) -> BTreeSet<ServiceName> {
        let users = self.services().filter(|service| self.is_using(service, &uses));
        users.map(|service| service.name.clone()).collect()
    }

    /// Returns whether `uses` holds for the current template of a service, or for that of a live task.
    pub(super) fn is_using(&self, service: &Service, uses: impl Fn(&TaskTemplate) -> bool) -> bool {
        let is_declared = !service.removing && uses(&service.spec.template);
        // A service has far fewer templates than tasks, so this cheap check comes first.
        let is_in_any_template = || service.templates.iter().any(|(_, template)| uses(&template.spec));
        let is_in_live_task = || {
            self.tasks_of(service.id)
                .any(|task| !task.is_final() && self.template_of(task).is_some_and(|template| uses(template)))
        };
        is_declared || (is_in_any_template() && is_in_live_task())
    }

    /// Returns the id that the next new object gets.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id
    }
}
