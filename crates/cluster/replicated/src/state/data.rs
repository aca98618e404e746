//! Queries about data of every kind: what a container mounts, and what the records say about it.

pub(super) mod events;

use super::{State, domain::get_mut};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{
    ContainerSpec, DataId, DataMount, DataRecord, ImageMount, Mode, Mount, MountKind, Node, Service,
    ServiceName, ServiceSpec, Slot, Task, Volume,
    expand::{self, TaskContext},
    ids::{NodeId, ServiceId, TaskId},
    is_program_directory,
    level::Level,
};

impl State {
    /// Returns the data that a new task with `container` gets in a slot, including the slot's image volumes.
    /// The service need not exist. Placeholders of a replica's node stay, because it has none yet.
    #[must_use]
    pub fn list_data_mounts(
        &self,
        service: &ServiceName,
        container: &ContainerSpec,
        slot: Slot,
    ) -> Vec<DataMount> {
        let node = match slot {
            Slot::Node(id) => self.node(id).map(|node| &**node),
            Slot::Replica(_) => None,
        };
        if let Some(existing) = self.service_named(service) {
            let context = TaskContext::new(existing, slot, node);
            return self.select_data(list_mounts(
                container,
                &context,
                existing.list_image_volumes(container, slot),
            ));
        }
        let labels = BTreeMap::new();
        let context = TaskContext {
            service: ServiceId::default(),
            name: service,
            labels: &labels,
            slot,
            node,
            task: None,
        };
        let left = self.list_image_mounts_of(service);
        self.select_data(list_mounts(
            container,
            &context,
            left.filter(|(_, mount)| mount.slot == slot && mount.applies_to(container)),
        ))
    }

    fn select_data(&self, mut mounts: Vec<DataMount>) -> Vec<DataMount> {
        mounts.retain(|mount| !self.awaits_first_write(mount.data.as_str()));
        mounts
    }

    /// Returns whether a path is no data only because no container has written it.
    pub(crate) fn awaits_first_write(&self, path: &str) -> bool {
        is_program_directory(Path::new(path))
            && !(self.records_program_directories()
                && self.find_data(&DataId::parse(path)).is_some_and(DataRecord::is_written))
    }

    /// Returns whether a write makes a directory below `/etc` or `/usr` data.
    pub(crate) fn records_program_directories(&self) -> bool {
        self.level() >= Level::PROGRAM_DIRECTORIES
    }

    /// Returns the data that a service can write with `spec`, each with its path in the container. The slots
    /// are those that any of `sizes` has, and at least one.
    pub fn list_writable_data(
        &self,
        service: &ServiceName,
        spec: &ServiceSpec,
        sizes: &[&ServiceSpec],
    ) -> BTreeMap<DataId, Arc<str>> {
        let count_replicas = |spec: &&ServiceSpec| match spec.mode {
            Mode::Replicated { replicas } => replicas,
            Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob => 1,
        };
        let slots: Vec<Slot> = if spec.mode.is_global() {
            self.nodes().map(|node| Slot::Node(node.id)).collect()
        } else {
            // A slot with data of its own has a record, so a huge number of replicas costs nothing.
            let records = self.volumes.len() + self.paths.len();
            let last = sizes.iter().map(count_replicas).fold(1, u32::max);
            (1..=last).take(records + 1).map(Slot::Replica).collect()
        };
        let mounts =
            slots.into_iter().flat_map(|slot| self.list_data_mounts(service, &spec.template.container, slot));
        mounts.filter(|mount| mount.is_writable).map(|mount| (mount.data, mount.target)).collect()
    }

    /// Returns the data that a task mounts.
    #[must_use]
    pub fn list_task_data(&self, task: &Task) -> Vec<DataMount> {
        self.select_data(self.list_possible_task_data(task))
    }

    /// Like [`State::list_task_data`], and also returns the paths that only a write makes data.
    pub(crate) fn list_possible_task_data(&self, task: &Task) -> Vec<DataMount> {
        let (Some(service), Some(template)) = (self.service(task.service), self.template_of(task)) else {
            return Vec::new();
        };
        let node: Option<&Node> = task.node.and_then(|node| self.node(node)).map(|node| &**node);
        let context = TaskContext::new(service, task.slot, node);
        list_mounts(&template.container, &context, service.list_task_image_volumes(task))
    }

    /// Returns the record of a volume or a path.
    #[must_use]
    pub fn find_data(&self, id: &DataId) -> Option<&DataRecord> {
        match id {
            DataId::Volume(name) => self.volume(name).map(|volume| &volume.data),
            DataId::Path(path) => self.paths.get(path).map(|record| &**record),
        }
    }

    /// Returns a task that waits on `node` because the data is missing there. The last one that has said so
    /// may have ended, while others go on waiting.
    #[must_use]
    pub fn find_task_waiting_for(&self, id: &DataId, node: NodeId) -> Option<&Arc<Task>> {
        let last = self.task(self.find_data(id)?.find_waiting_task(node)?);
        last.filter(|task| !task.is_final()).or_else(|| {
            let tasks = self.find_load(node)?.tasks.iter().filter_map(|task| self.task(*task));
            let mut unstarted = tasks.filter(|task| task.is_wanted() && !task.status.has_started());
            unstarted.find(|task| self.list_task_data(task).iter().any(|mount| mount.data == *id))
        })
    }

    /// Returns whether the node of a task lacks data that the task mounts.
    #[must_use]
    pub fn waits_for_data(&self, task: &Task) -> bool {
        let is_missing = |mount: &DataMount| {
            // A task after the last one that has looked may find the data again.
            let found = self.find_data(&mount.data).zip(task.node);
            found.is_some_and(|(record, node)| record.find_waiting_task(node) >= Some(task.id))
        };
        !task.status.has_started() && self.list_task_data(task).iter().any(is_missing)
    }

    /// Returns the records of all volumes, and then those of all paths.
    pub fn list_data(&self) -> impl Iterator<Item = (DataId, &DataRecord)> {
        let volumes = self.volumes().map(|volume| (DataId::Volume(volume.name.clone()), &volume.data));
        volumes.chain(self.paths.iter().map(|(path, record)| (DataId::Path(path.clone()), &**record)))
    }

    /// Returns the records that have a writer of `stack`, which need not exist any more.
    pub fn list_data_written_by<'a>(
        &'a self,
        stack: &str,
    ) -> impl Iterator<Item = (DataId, &'a DataRecord)> + use<'a> {
        let stack: Arc<str> = stack.into();
        let first = (stack.clone(), DataId::Volume(Arc::default()));
        let own = self.written_data.range(first..).take_while(move |(other, _)| *other == stack);
        own.filter_map(|(_, id)| Some((id.clone(), self.find_data(id)?)))
    }

    /// Returns the directory of a node that has the data: the path itself, or the one that a volume mounts.
    #[must_use]
    pub fn find_data_path<'a>(&'a self, id: &'a DataId) -> Option<&'a str> {
        match id {
            DataId::Volume(name) => self.volume(name)?.spec.find_node_path(),
            DataId::Path(path) => Some(path),
        }
    }

    /// Returns whether a write through one name can change the data of the other, on the same node.
    #[must_use]
    pub fn is_same_data(&self, first: &DataId, second: &DataId) -> bool {
        let overlap = |(first, second): (&str, &str)| {
            Path::new(first).starts_with(second) || Path::new(second).starts_with(first)
        };
        first == second || self.find_data_path(first).zip(self.find_data_path(second)).is_some_and(overlap)
    }

    /// Returns whether there may be data to lose. That is so unless nothing has started on it, or its nodes
    /// have found it unwritten.
    #[must_use]
    pub fn may_be_written(&self, id: &DataId) -> bool {
        match id {
            DataId::Volume(name) => {
                self.volume(name).is_some_and(|volume| self.may_volume_be_written(volume))
            }
            DataId::Path(path) => match self.paths.get(path) {
                Some(record) => {
                    let is_only_reserved =
                        record.has_home() && !record.is_used() && record.list_writers().is_empty();
                    !is_only_reserved && !record.is_found_unwritten()
                }
                None => self.level() < Level::DATA_RECORDS || self.has_started_on(id),
            },
        }
    }

    fn may_volume_be_written(&self, volume: &Volume) -> bool {
        let record = &volume.data;
        if !volume.spec.can_hold_data() && !volume.backups.is_stand_in {
            return false;
        }
        if record.is_written() || record.is_awaited() || volume.found || volume.csi.is_some() {
            return true;
        }
        // Other machines can write to network storage, so no node knows that it is unwritten.
        if volume.is_shared() {
            return record.is_used();
        }
        // A node's directory has its files before the first task of the volume.
        if let Some(path) = volume.spec.find_node_path() {
            let has_written_path = self.find_data(&DataId::parse(path)).is_some_and(DataRecord::is_written);
            if has_written_path || (volume.find_origin().is_some() && !record.is_found_unwritten()) {
                return true;
            }
        }
        if record.is_used() {
            return !record.is_found_unwritten();
        }
        !record.has_home()
            && (record.has_reported_copies() || self.nodes_with_volume_data(&volume.name).next().is_some())
    }

    /// Returns whether a task has started with a writable mount of a path that has no record.
    fn has_started_on(&self, id: &DataId) -> bool {
        let may_mount = |service: &&Arc<Service>| {
            let containers = service.templates.values().map(|template| &template.spec.container);
            let name = Path::new(id.as_str()).file_name();
            containers
                .flat_map(ContainerSpec::data_directories)
                .any(|source| Path::new(source).file_name() == name || expand::has_placeholder(source))
        };
        // A plan asks this for each path of a stack without tasks, so services without tasks are skipped.
        let find_next = |from: ServiceId| {
            self.slots.range((from, Slot::Replica(0), TaskId(0))..).next().map(|(service, ..)| *service)
        };
        let with_tasks =
            std::iter::successors(find_next(ServiceId(0)), |last| find_next(ServiceId(last.0 + 1)));
        let services = with_tasks.filter_map(|service| self.service(service)).filter(may_mount);
        let tasks = services.flat_map(|service| self.tasks_of(service.id));
        let mut mounts =
            tasks.filter(|task| task.status.has_started()).flat_map(|task| self.list_task_data(task));
        mounts.any(|mount| mount.is_writable && mount.data == *id)
    }

    /// Changes a record, and keeps the index of its writers. An unknown volume is ignored. The record of a
    /// path exists as long as it says something.
    pub(crate) fn change_data(&mut self, id: &DataId, edit: impl FnOnce(&mut DataRecord)) {
        let before = self.list_writing_stacks(id);
        match id {
            DataId::Volume(name) => {
                if let Some(volume) = get_mut(&mut self.volumes, name) {
                    edit(&mut volume.data);
                }
            }
            DataId::Path(path) => {
                let record = Arc::make_mut(self.paths.entry(path.clone()).or_default());
                edit(record);
                if *record == DataRecord::default() {
                    self.paths.remove(path);
                }
            }
        }
        for stack in before {
            self.written_data.remove(&(stack, id.clone()));
        }
        self.index_writers(id);
    }

    /// Adds the writers of a record to their index.
    pub(super) fn index_writers(&mut self, id: &DataId) {
        for stack in self.list_writing_stacks(id) {
            self.written_data.insert((stack, id.clone()));
        }
    }

    fn list_writing_stacks(&self, id: &DataId) -> BTreeSet<Arc<str>> {
        let writers = self.find_data(id).into_iter().flat_map(DataRecord::list_writers);
        writers.map(|writer| writer.service.stack.clone()).collect()
    }
}

fn list_mounts<'a>(
    container: &ContainerSpec,
    context: &TaskContext<'_>,
    image_volumes: impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)>,
) -> Vec<DataMount> {
    let container = expand::expand_container(Cow::Borrowed(container), context);
    let own = container.mounts.iter().filter_map(|mount| {
        let data = find_mounted_data(mount)?;
        let subpath = find_subpath(mount).map(Arc::from);
        Some(DataMount { data, target: mount.target.as_str().into(), subpath, is_writable: !mount.read_only })
    });
    let declared = image_volumes.map(|(name, mount)| DataMount {
        data: DataId::Volume(name.clone()),
        target: mount.path.as_str().into(),
        subpath: None,
        is_writable: true,
    });
    own.chain(declared).collect()
}

fn find_mounted_data(mount: &Mount) -> Option<DataId> {
    if let Some(name) = mount.volume_name() {
        return Some(DataId::Volume(name.into()));
    }
    // A read-only mount reads data if the same mount could write some.
    let writable = Mount { read_only: false, ..mount.clone() };
    writable.find_writable_directory().filter(|source| source.starts_with('/')).map(DataId::parse)
}

fn find_subpath(mount: &Mount) -> Option<&str> {
    let subpath = match &mount.kind {
        MountKind::Volume { subpath, .. } => subpath.as_deref(),
        MountKind::Directory(directory) => Some(directory.subpath.as_str()),
        MountKind::Bind { .. } | MountKind::Tmpfs { .. } | MountKind::Project { .. } => None,
    };
    subpath.filter(|subpath| !matches!(*subpath, "" | "."))
}
