//! Directories of nodes that belong to slots: reports of the nodes, the choice of another node, and
//! the check that a task runs on the node of its directories.
//! Only tasks of replicated services have such directories. A global service uses those of each node, and a run stays on
//! its node.

use super::{
    Rejection, State,
    domain::Domain,
    handler::{Handler, Rules},
    nodes::find_node,
};
use crate::{
    access::{Action, User},
    command::DirectoryReport,
    event::Event,
    expand::{self, TaskContext},
    feasibility::{Candidate, DirectoryElsewhere, Reason},
    ids::NodeId,
    level::Level,
    model::{
        AuditEntry, DesiredState, DirectoryEvidence, DirectoryKey, Node, NodeState, ServiceName, Slot,
        SlotDirectory, Task,
    },
    orchestrator::ReconcileQueue,
    planted_bugs::{self, Bug},
};
use std::sync::Arc;

impl State {
    /// Returns the directory of a bind mount, if a node has one.
    #[must_use]
    pub fn directory(&self, key: &DirectoryKey) -> Option<&Arc<SlotDirectory>> {
        self.directories.get(key)
    }

    /// Returns whether a node's reports about the directories of its tasks would change the state.
    #[must_use]
    pub fn are_directory_reports_new(&self, node: NodeId, reports: &[DirectoryReport]) -> bool {
        !derive_report(self, node, reports).is_empty()
    }

    /// Returns the directories of a slot.
    pub fn directories_of<'a>(
        &'a self,
        service: &ServiceName,
        slot: u32,
    ) -> impl Iterator<Item = &'a Arc<SlotDirectory>> + use<'a> {
        let first = DirectoryKey { service: service.clone(), slot, source: Arc::default() };
        let service = service.clone();
        let directories = self.directories.range(first..).map(|(_, directory)| directory);
        directories.take_while(move |found| found.key.slot == slot && found.key.service == service)
    }

    /// Returns the directories of all slots of a stack, also of services that no longer exist.
    pub fn directories_of_stack<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a DirectoryKey> {
        let first = DirectoryKey { service: ServiceName::new(stack, ""), slot: 0, source: Arc::default() };
        self.directories
            .range(first..)
            .map(|(key, _)| key)
            .take_while(move |key| *key.service.stack == *stack)
    }

    /// Returns the directories on a node that belong to slots.
    pub fn directories_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<SlotDirectory>> {
        let first = DirectoryKey { service: ServiceName::new("", ""), slot: 0, source: Arc::default() };
        let keys = self.node_directories.range((node, first)..).take_while(move |(other, _)| *other == node);
        keys.filter_map(|(_, key)| self.directories.get(key))
    }

    /// Returns whether a slot of the service has a directory, so that the possible nodes of a task depend on its slot.
    #[must_use]
    pub fn has_directories(&self, service: &ServiceName) -> bool {
        let first = DirectoryKey { service: service.clone(), slot: 0, source: Arc::default() };
        self.directories.range(first..).next().is_some_and(|(key, _)| key.service == *service)
    }

    /// Returns the path of a directory on its node. Its placeholders are expanded as long as its service exists.
    #[must_use]
    pub fn directory_path(&self, directory: &SlotDirectory) -> String {
        let DirectoryKey { service, slot, source } = &directory.key;
        let node = self.node(directory.node).map(|node| &**node);
        match self.service_named(service) {
            Some(service) => {
                let context = TaskContext::new(service, Slot::Replica(*slot), node);
                expand::expand(source, &context).into_owned()
            }
            None => source.to_string(),
        }
    }

    /// Adds a directory to the state and its index. No other node may have it.
    pub(super) fn restore_directory(&mut self, directory: Arc<SlotDirectory>) {
        self.node_directories.insert((directory.node, directory.key.clone()));
        self.directories.insert(directory.key.clone(), directory);
    }

    /// Returns the bind mounts of `candidate` that may contain its data.
    pub(super) fn data_directories(&self, candidate: Candidate<'_>) -> Vec<DirectoryKey> {
        let service = self.service(candidate.service).filter(|service| !service.is_run());
        let (Some(service), Slot::Replica(slot)) = (service, candidate.slot) else { return Vec::new() };
        let sources = candidate.template.container.data_directories();
        let key = |source: &str| DirectoryKey { service: service.name.clone(), slot, source: source.into() };
        sources.map(key).collect()
    }

    /// Rejects a node without the data of the candidate's bind mounts, if another node has this data.
    pub(super) fn check_directories(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let container = &candidate.template.container;
        // This check runs for each pair of a task and a node, and most tasks have no directories.
        let has_directories = !self.directories.is_empty() && container.data_directories().next().is_some();
        if !has_directories || planted_bugs::is_active(Bug::DirectoriesIgnored) {
            return Ok(());
        }
        let service = self.service(candidate.service).filter(|service| !service.is_run());
        let (Some(service), Slot::Replica(slot)) = (service, candidate.slot) else { return Ok(()) };
        let is_used = |source: &str| container.data_directories().any(|used| used == source);
        let mut directories = self.directories_of(&service.name, slot);
        match directories.find(|found| found.node != node.id && is_used(&found.key.source)) {
            Some(directory) => Err(self.describe_directory(directory, node)),
            None => Ok(()),
        }
    }

    pub(super) fn describe_directory(&self, directory: &SlotDirectory, checked: &Node) -> Reason {
        let (path, slot) = (self.directory_path(directory), directory.key.slot_name());
        let location = match self.node(directory.node) {
            Some(node) => format!("the data of {slot} in {path} is on {}", node.name),
            None => {
                format!("the data of {slot} in {path} was on {}, which left the cluster", directory.node_name)
            }
        };
        Reason::Directory(DirectoryElsewhere { slot, location, rejected: vec![checked.name.clone()] })
    }

    /// Returns the events that assign the directories of `candidate` to the node that it is placed on. They are released
    /// if the task does not start.
    pub(super) fn reserve_directories(&self, candidate: Candidate<'_>, node: NodeId) -> Vec<Event> {
        if self.level() < Level::FIFTH {
            return Vec::new();
        }
        let evidence = DirectoryEvidence::Placed;
        let new =
            self.data_directories(candidate).into_iter().filter(|key| !self.directories.contains_key(key));
        new.map(|key| Event::DirectoryAssigned { key, node, evidence }).collect()
    }
}

/// Returns the effects of a node's reports about the directories that its tasks use. Returns nothing if the state already
/// matches.
pub(crate) fn report(node: NodeId, reports: &[DirectoryReport]) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| derive_report(state, node, reports))
}

fn derive_report(state: &State, node: NodeId, reports: &[DirectoryReport]) -> Vec<Event> {
    reports.iter().filter_map(|report| handle_report(state, node, report)).collect()
}

fn handle_report(state: &State, node: NodeId, report: &DirectoryReport) -> Option<Event> {
    let task = state.task(report.task).filter(|task| task.node == Some(node))?;
    let key = find_directory(state, task, &report.path)?;
    let known = state.directory(&key);
    // A directory on another node is the one that a user has chosen, or that of a newer task.
    if known.is_some_and(|known| known.node != node) {
        return None;
    }
    let evidence = known.map(|known| known.evidence);
    let is_confirmed = evidence == Some(DirectoryEvidence::Confirmed);
    if report.is_local {
        // An ended task may have been the last one before its directory was released.
        let is_new = !is_confirmed && !task.is_final();
        return is_new.then_some(Event::DirectoryAssigned {
            key,
            node,
            evidence: DirectoryEvidence::Confirmed,
        });
    }
    // A newer task may have reported another file system than an ended one.
    let is_released = evidence.is_some() && (!is_confirmed || !task.is_final());
    is_released.then_some(Event::DirectoryReleased { key })
}

/// Returns the bind mount of `task` with this path on its node.
fn find_directory(state: &State, task: &Task, path: &str) -> Option<DirectoryKey> {
    let (service, template) = (state.service(task.service)?, state.template_of(task)?);
    let node = task.node.and_then(|node| state.node(node)).map(|node| &**node);
    let context = TaskContext::new(service, task.slot, node);
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    state.data_directories(candidate).into_iter().find(|key| expand::expand(&key.source, &context) == path)
}

/// Sets the node that has the directories of a slot. With `None`, the next task starts on any node.
pub(crate) fn set_node(service: &ServiceName, slot: u32, node: Option<NodeId>) -> Handler<'_> {
    let check = move |user: User| user.check_service(Action::Deploy, service);
    let audit = move |state: &State| AuditEntry::for_service(state, "service.use-directories", service);
    Rules::for_users(Level::FIFTH, check, audit).with_effects(move |state| {
        let name = format!("{service}.{slot}");
        let directories: Vec<_> = state.directories_of(service, slot).collect();
        if directories.is_empty() {
            return Err(Rejection::not_found(format!("no node has a directory of {name}")));
        }
        let target = node.map(|node| find_node(state, node)).transpose()?;
        let services = state.service_named(service).into_iter().chain(state.removing_services_named(service));
        let tasks = services.flat_map(|service| state.slot_tasks(service.id, Slot::Replica(slot)));
        let elsewhere: Vec<&Arc<Task>> =
            tasks.filter(|task| !task.is_final() && task.node.is_some() && task.node != node).collect();
        let is_down = |task: &Task| {
            let node = task.node.and_then(|node| state.node(node));
            node.is_none_or(|node| node.status.state == NodeState::Down)
        };
        if let Some(task) = elsewhere.iter().find(|task| !is_down(task)) {
            let task_node = task.node.map_or_else(String::new, |node| state.node_name(node));
            return Err(Rejection::Precondition(format!(
                "{name} still uses its directories on {task_node}: stop it first (wharf scale {service}=0), copy the directories, \
                 and run this command again"
            )));
        }
        // If the node comes back, it must not continue with the older data.
        let mut events: Vec<Event> = elsewhere
            .iter()
            .filter(|task| task.desired <= DesiredState::Running)
            .map(|task| Event::TaskDesired { id: task.id, desired: DesiredState::Shutdown })
            .collect();
        let evidence = DirectoryEvidence::Confirmed;
        events.extend(directories.iter().map(|directory| {
            let key = directory.key.clone();
            match target {
                Some(target) => Event::DirectoryAssigned { key, node: target.id, evidence },
                None => Event::DirectoryReleased { key },
            }
        }));
        Ok(events)
    })
}

/// Events about directories.
pub(crate) struct Directories;

impl Domain for Directories {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::DirectoryAssigned { key, node, evidence } => {
                assign(state, key, *node, *evidence);
            }
            Event::DirectoryReleased { key } => release(state, key),
            _ => {}
        }
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, event: &Event) {
        // These events can change where tasks may be placed.
        queue.needs_scheduling |=
            matches!(event, Event::DirectoryAssigned { .. } | Event::DirectoryReleased { .. });
    }
}

/// Records that the directory `key` of `id` belongs to its slot, and no directory of another node.
fn assign(state: &mut State, key: &DirectoryKey, id: NodeId, evidence: DirectoryEvidence) {
    let Some(node) = state.node(id) else { return };
    let node_name = node.name.as_str().into();
    release(state, key);
    state.restore_directory(Arc::new(SlotDirectory { key: key.clone(), node: id, node_name, evidence }));
}

/// Deletes the record of a directory.
fn release(state: &mut State, key: &DirectoryKey) {
    if let Some(directory) = state.directories.remove(key) {
        state.node_directories.remove(&(directory.node, directory.key.clone()));
    }
}
