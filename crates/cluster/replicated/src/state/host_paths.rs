//! Queries about a host path under all names of services and stacks: where its data is, and whether anybody
//! still uses it.

use super::{Candidate, State};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{
    ContainerSpec, DataId, DesiredState, DirectoryEvidence, DirectoryKey, NodeState, Service, ServiceName,
    Slot, SlotDirectory, Task, TaskState,
    expand::{has_placeholder, may_expand_to},
    ids::NodeId,
};

/// What a stack knows about a path that its replicas write. If its tasks tell different things, the last
/// variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathKind {
    /// The node of the first task is about to look at it.
    Awaited,
    /// It is a directory on a node's own disk, or has to be taken for one.
    Local,
    /// A node has found a file, or a network file system, which ties no task to a node.
    Free,
}

impl State {
    /// Returns the slots' directories that have exactly this normalized path.
    pub(crate) fn list_directories_at<'a>(
        &'a self,
        path: &'a str,
    ) -> impl Iterator<Item = &'a Arc<SlotDirectory>> {
        let found = self.path_directories.range(create_first_entry(path)..);
        found.take_while(move |(other, _)| **other == *path).filter_map(|(_, key)| self.directory(key))
    }

    /// Returns the nodes on which the slots of `stack` have a normalized path. Other stacks may have other
    /// data at this path on other nodes.
    #[must_use]
    pub fn list_path_homes(&self, stack: &str, path: &str) -> BTreeSet<NodeId> {
        let own = self.list_directories_at(path).filter(|directory| *directory.key.service.stack == *stack);
        own.map(|directory| directory.node).collect()
    }

    /// Returns the slots' directories at, around and within a normalized path.
    fn list_overlapping_directories<'a>(
        &'a self,
        path: &'a str,
    ) -> impl Iterator<Item = &'a Arc<SlotDirectory>> {
        let prefix = format!("{path}/");
        let inner = self.path_directories.range(create_first_entry(&prefix)..);
        let inner = inner.take_while(move |(other, _)| other.starts_with(prefix.as_str()));
        std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
            .flat_map(|outer| self.list_directories_at(outer))
            .chain(inner.filter_map(|(_, key)| self.directory(key)))
    }

    /// Makes the record of a path say whether slots use it on `node`. A path with placeholders has a record
    /// for each of its values, which only gets writers.
    pub(crate) fn update_path_home(&mut self, key: &DirectoryKey, node: NodeId) {
        if has_placeholder(&key.source) || !key.source.starts_with('/') {
            return;
        }
        let path = key.normalize_source();
        let mut on_node =
            self.list_directories_at(&path).filter(|directory| directory.node == node).peekable();
        let node_name = on_node.peek().map(|directory| directory.node_name.clone());
        let is_reserved = on_node.all(|directory| directory.evidence == DirectoryEvidence::Placed);
        drop(on_node);
        self.change_data(&DataId::Path(path), |record| match &node_name {
            Some(name) => record.tie_path(node, name, is_reserved),
            None => record.remove_home(node),
        });
    }

    /// Returns whether a service of this name can write to `source`, now or with its next task.
    pub(crate) fn is_writing_path(&self, service: &ServiceName, source: &str) -> bool {
        let Some(service) = self.service_named(service) else { return false };
        let mounts =
            |container: &ContainerSpec| container.list_writable_directories().any(|own| own == source);
        mounts(&service.spec.template.container)
            || self.is_using(service, |template| mounts(&template.container))
    }

    /// Returns the nodes on which a service of any stack can write to exactly this normalized path.
    fn list_writing_nodes(&self, path: &str) -> BTreeSet<NodeId> {
        let is_used =
            |found: &&Arc<SlotDirectory>| self.is_writing_path(&found.key.service, &found.key.source);
        let mut nodes =
            BTreeSet::from_iter(self.list_directories_at(path).filter(is_used).map(|found| found.node));
        // Global services, single containers and volumes with `o: bind` have no directories.
        for writer in self.paths.get(path).into_iter().flat_map(|record| record.list_writers()) {
            if self.is_writing_path(&writer.service, path) {
                nodes.insert(writer.node);
            }
        }
        for volume in self.volumes() {
            let is_at_path =
                volume.spec.find_node_path().is_some_and(|own| Path::new(own) == Path::new(path));
            if is_at_path && !self.services_using_volume(&volume.name).is_empty() {
                nodes.extend(volume.data.list_homes());
            }
        }
        nodes
    }

    /// Returns whether a stack goes on writing at, around or within a path, with any kind of mount.
    fn is_written_by_stack(&self, stack: &str, path: &Arc<str>) -> bool {
        let path = DataId::Path(path.clone());
        self.services_of(stack).filter(|service| !service.removing).any(|service| {
            let mounts =
                self.list_data_mounts(&service.name, &service.spec.template.container, Slot::Replica(1));
            mounts.iter().any(|mount| mount.is_writable && self.is_same_data(&mount.data, &path))
        })
    }

    /// Returns the directories with the data of `key`'s path that no service writes any more, because it was
    /// renamed or removed, or mounts something else.
    ///
    /// Those of other stacks count only if the own stack has none, and `may_read` selects their stack. Data
    /// that another stack still writes is not offered, because `key` may belong to a copy of that stack for
    /// tests.
    pub(crate) fn list_unused_directories(
        &self,
        key: &DirectoryKey,
        may_read: impl Fn(&str) -> bool,
    ) -> Vec<Arc<SlotDirectory>> {
        let (stack, path) = (&key.service.stack, key.normalize_source());
        let is_used = |found: &SlotDirectory| self.is_writing_path(&found.key.service, &found.key.source);
        let record = self.paths.get(&path);
        let writers = record.map_or(&[][..], |record| record.list_writers());
        let mut left: Vec<Arc<SlotDirectory>> = self
            .list_overlapping_directories(&path)
            .filter(|found| found.key.service.stack == *stack && found.evidence != DirectoryEvidence::Placed)
            .filter(|found| !is_used(found))
            .cloned()
            .collect();
        if left.is_empty() {
            let taken = OnceCell::new();
            let is_offered = |found: &&Arc<SlotDirectory>| {
                found.evidence == DirectoryEvidence::Confirmed
                    && found.key.service.stack != *stack
                    && self.node(found.node).is_some()
                    && may_read(&found.key.service.stack)
                    && !taken.get_or_init(|| self.list_writing_nodes(&path)).contains(&found.node)
                    && !self.is_written_by_stack(&found.key.service.stack, &path)
            };
            left.extend(self.list_directories_at(&path).filter(is_offered).cloned());
        }
        // The data may have moved between two renames, so the last writer has the present copy.
        let services: BTreeSet<&ServiceName> = left.iter().map(|found| &found.key.service).collect();
        if let Some(last) = writers.iter().rfind(|writer| services.contains(&writer.service)) {
            left.retain(|found| found.key.service == last.service);
        }
        left
    }

    /// Returns the directory that a slot has last had for a path with placeholders in an earlier cluster. Its
    /// node has only known the value of that path.
    pub(crate) fn find_expanded_directory(&self, key: &DirectoryKey) -> Option<&Arc<SlotDirectory>> {
        let values = self
            .directories_of(&key.service, key.slot)
            .filter(|found| may_expand_to(&key.source, &found.key.source, /* allow_empty */ false));
        let dated = values.filter_map(|found| {
            Some((self.paths.get(&found.key.normalize_source())?.find_earlier_use(found.node)?, found))
        });
        dated.max_by_key(|(used, _)| *used).map(|(_, found)| found)
    }

    /// Returns the directories that a slot has used before it got other paths. The user has probably moved
    /// the directory on that node. If the node takes no tasks, the new path is rather the way to leave it.
    pub(crate) fn list_former_directories(
        &self,
        key: &DirectoryKey,
        container: &ContainerSpec,
    ) -> Vec<Arc<SlotDirectory>> {
        let mut former = Vec::new();
        for directory in self.directories_of(&key.service, key.slot) {
            if container.list_writable_directories().any(|source| *source == *directory.key.source) {
                return Vec::new();
            }
            if directory.evidence == DirectoryEvidence::Confirmed {
                former.push(directory.clone());
            }
        }
        // The slot may have left still earlier paths on other nodes.
        let find_last_task = |directory: &Arc<SlotDirectory>| {
            let writers = self.paths.get(&directory.key.normalize_source())?.list_writers();
            let own = writers
                .iter()
                .rfind(|writer| writer.service == key.service && writer.slot == Slot::Replica(key.slot));
            own.map(|writer| writer.task)
        };
        let last = former.iter().filter_map(find_last_task).max();
        former.retain(|directory| {
            find_last_task(directory) == last
                && self.node(directory.node).is_some_and(|node| node.is_schedulable())
        });
        former
    }

    /// Returns whether the replicas of a service are to see the same files at a path, as they do under Docker
    /// Compose. Rules that spread them ask for separate data.
    pub(crate) fn shares_paths_among_replicas(&self, candidate: Candidate<'_>) -> bool {
        let (placement, container) = (&candidate.template.placement, &candidate.template.container);
        let is_spread = placement.max_replicas_per_node > 0
            || !placement.preferences.is_empty()
            || !placement.affinities.is_empty()
            || !container.shared_namespaces.is_empty()
            || container.shares_host_port(container);
        !is_spread && self.service(candidate.service).is_some_and(|service| self.follows_compose(service))
    }

    /// Returns what is known about the paths that the replicas of a stack write. A missing path has yet to
    /// get its first task.
    pub(crate) fn classify_paths(&self, stack: &str) -> BTreeMap<Arc<str>, PathKind> {
        let mut kinds: BTreeMap<Arc<str>, PathKind> = BTreeMap::new();
        let mut add = |source: &Arc<str>, kind: PathKind| {
            let known = kinds.entry(source.clone()).or_insert(kind);
            *known = kind.max(*known);
        };
        for directory in self.directories_of_stack(stack).filter_map(|key| self.directory(key)) {
            if directory.evidence != DirectoryEvidence::Placed {
                add(&directory.key.source, PathKind::Local);
            }
        }
        let has_paths = |service: &&Arc<Service>| {
            let mut containers = service.templates.values().map(|template| &template.spec.container);
            !service.is_run() && containers.any(|container| container.data_directories().next().is_some())
        };
        for task in self.services_of(stack).filter(has_paths).flat_map(|service| self.tasks_of(service.id)) {
            if task.node.is_none() || task.is_final() || task.desired > DesiredState::Running {
                continue;
            }
            let Some(template) = self.template_of(task) else { continue };
            for key in self.data_directories(Candidate { template, service: task.service, slot: task.slot }) {
                // Each placement assigns the directory, so only the report of the task's node has released
                // it.
                let kind = match self.directory(&key) {
                    None => PathKind::Free,
                    Some(_) if self.is_about_to_report(task) => PathKind::Awaited,
                    Some(_) => PathKind::Local,
                };
                add(&key.source, kind);
            }
        }
        kinds
    }

    /// Returns whether others can wait until the node has prepared `task`. They do not wait for a task that
    /// could not start before, or that an update is going to replace.
    fn is_about_to_report(&self, task: &Task) -> bool {
        let is_prepared = task.status.state > TaskState::Ready
            || (task.status.state == TaskState::Ready && task.desired == DesiredState::Ready);
        let previous = self.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id).last();
        let is_retry = previous.is_some_and(|previous| {
            matches!(previous.status.state, TaskState::Failed | TaskState::Rejected)
                && !previous.status.has_started()
                && previous.template_version == task.template_version
        });
        !is_prepared
            && matches!(task.slot, Slot::Replica(_))
            && task
                .node
                .and_then(|node| self.node(node))
                .is_some_and(|node| node.status.state == NodeState::Ready)
            && self
                .service(task.service)
                .is_some_and(|service| service.template_version == task.template_version)
            && !is_retry
    }
}

/// Returns the lowest entry that the index of paths can have for `path`.
fn create_first_entry(path: &str) -> (Arc<str>, DirectoryKey) {
    (path.into(), DirectoryKey { service: ServiceName::new("", ""), slot: 0, source: Arc::default() })
}
