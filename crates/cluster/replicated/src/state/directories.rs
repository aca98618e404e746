//! Records which copy of a host path each slot uses (`SlotDirectory`). The homes in the path's `DataRecord`
//! follow from that.
//!
//! A task that writes to a bind mount leaves its data on its node. So the state records the path for the
//! task's slot, and later tasks of the slot must run on the same node. Only replicated services have such
//! records: a global service uses the paths of each node, and a *run* (a container of `wharf run` or
//! `docker run`) never changes its node. A run with the settings of a service (a *one-off*) uses the records
//! of that service's first slot, so that both find the data that the other has written.

use super::{Candidate, DirectoryElsewhere, Reason, ReconcileQueue, State, domain::Domain};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{
    ContainerSpec, DirectoryEvidence, DirectoryKey, Node, Service, ServiceName, Slot, SlotDirectory,
    expand::{self, TaskContext},
    ids::NodeId,
    level::Level,
    planted_bugs::{self, Bug},
};

impl State {
    /// Returns the directory of a bind mount, if a node has one.
    #[must_use]
    pub fn directory(&self, key: &DirectoryKey) -> Option<&Arc<SlotDirectory>> {
        self.directories.get(key)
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

    /// Returns whether a slot of the service has a host path, so that the possible nodes of a task depend on
    /// its slot.
    #[must_use]
    pub fn has_directories(&self, service: &ServiceName) -> bool {
        let first = DirectoryKey { service: service.clone(), slot: 0, source: Arc::default() };
        self.directories.range(first..).next().is_some_and(|(key, _)| key.service == *service)
    }

    /// Returns the path of a directory on its node. Its placeholders are expanded as long as its service
    /// exists.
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

    /// Adds a directory to the state and its index. The caller must release an earlier record with the same
    /// key.
    pub(super) fn restore_directory(&mut self, directory: Arc<SlotDirectory>) {
        self.node_directories.insert((directory.node, directory.key.clone()));
        self.path_directories.insert((directory.key.normalize_source(), directory.key.clone()));
        self.directories.insert(directory.key.clone(), directory);
    }

    /// Returns the service under whose name the directories of `candidate` are recorded.
    fn find_directory_owner(&self, candidate: Candidate<'_>) -> Option<&Arc<Service>> {
        let service = self.service(candidate.service)?;
        if !service.is_run() {
            return Some(service);
        }
        self.service_named(&service.spec.find_origin()?).filter(|origin| !origin.spec.mode.is_global())
    }

    /// Returns the bind mounts of `candidate` that may contain its data.
    pub fn data_directories(&self, candidate: Candidate<'_>) -> Vec<DirectoryKey> {
        let service = self.find_directory_owner(candidate);
        let (Some(service), Slot::Replica(slot)) = (service, candidate.slot) else { return Vec::new() };
        // A one-off can have further mounts, which do not concern the service.
        let is_of_service = |source: &&str| {
            service.id == candidate.service
                || service.spec.template.container.list_writable_directories().any(|own| own == *source)
        };
        let sources = candidate.template.container.list_writable_directories().filter(is_of_service);
        let sources = sources.filter(|source| !self.awaits_first_write(source));
        let key = |source: &str| DirectoryKey { service: service.name.clone(), slot, source: source.into() };
        sources.map(key).collect()
    }

    /// Returns the paths at which a container expects the data of its slot: those of its bind mounts, and of
    /// its volumes that mount a path and have no node yet. A bind mount becomes such a volume to get backups.
    fn list_bound_paths<'a>(&'a self, container: &'a ContainerSpec) -> impl Iterator<Item = &'a str> {
        let volumes = container.volume_names().filter_map(move |name| self.volume(name));
        let is_supported = self.level() >= Level::NODE_PATH_BACKUPS;
        let unplaced = volumes.filter(move |volume| is_supported && !volume.data.has_home());
        container
            .list_writable_directories()
            .chain(unplaced.filter_map(|volume| volume.spec.find_node_path()))
    }

    /// Rejects a node without the data of the candidate's bind mounts, if another node has this data.
    pub(crate) fn check_directories(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let container = &candidate.template.container;
        // This check runs for each pair of a task and a node, and most tasks have no directories.
        let has_directories =
            !self.directories.is_empty() && self.list_bound_paths(container).next().is_some();
        // Tests activate the bug to prove that the simulation detects it.
        if !has_directories || planted_bugs::is_active(Bug::DirectoriesIgnored) {
            return Ok(());
        }
        let service = self.find_directory_owner(candidate);
        let (Some(service), Slot::Replica(slot)) = (service, candidate.slot) else { return Ok(()) };
        let is_used = |source: &str| self.list_bound_paths(container).any(|used| used == source);
        let mut directories = self.directories_of(&service.name, slot);
        match directories.find(|found| found.node != node.id && is_used(&found.key.source)) {
            Some(directory) => Err(self.describe_directory(directory, node)),
            None => Ok(()),
        }
    }

    /// Returns the reason for rejecting the node `checked`, which does not have `directory`.
    pub(crate) fn describe_directory(&self, directory: &SlotDirectory, checked: &Node) -> Reason {
        let path = self.directory_path(directory);
        let slot = directory.key.slot_name();
        let location = match self.node(directory.node) {
            Some(node) => format!("the data of {slot} in {path} is on {}", node.name),
            None => {
                format!("the data of {slot} in {path} was on {}, which left the cluster", directory.node_name)
            }
        };
        Reason::Directory(DirectoryElsewhere { slot, location, rejected: vec![checked.name.clone()] })
    }

    /// Returns the events that assign the directories of `candidate` to the node that it is placed on. They
    /// are released if the task does not start.
    pub(crate) fn reserve_directories(&self, candidate: Candidate<'_>, node: NodeId) -> Vec<Event> {
        let evidence = DirectoryEvidence::Placed;
        let new =
            self.data_directories(candidate).into_iter().filter(|key| !self.directories.contains_key(key));
        new.map(|key| Event::DirectoryAssigned { key, node, evidence }).collect()
    }
}

/// Events about directories.
pub(crate) struct Directories;

impl Domain for Directories {
    fn apply(&self, state: &mut State, event: &Event) {
        let (Event::DirectoryAssigned { key, .. } | Event::DirectoryReleased { key }) = event else { return };
        let previous = state.directory(key).map(|directory| directory.node);
        match event {
            Event::DirectoryAssigned { node, evidence, .. } => assign(state, key, *node, *evidence),
            _ => release(state, key),
        }
        let present = state.directory(key).map(|directory| directory.node);
        for node in previous.into_iter().chain(present) {
            state.update_path_home(key, node);
        }
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, event: &Event) {
        // These events can change where tasks may be placed.
        queue.needs_scheduling |=
            matches!(event, Event::DirectoryAssigned { .. } | Event::DirectoryReleased { .. });
    }
}

/// Records that the directory `key` is on the node `id`. This replaces a record for another node.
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
        state.path_directories.remove(&(key.normalize_source(), key.clone()));
    }
}
