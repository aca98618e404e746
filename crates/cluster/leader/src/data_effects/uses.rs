//! Collects who has mounted which data before a change, and who mounts it afterwards.

use super::{DeclaredVolumes, successors::find_successors};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{
    ContainerSpec, DataId, DataRecord, DataWriter, Mode, Mount, MountKind, Service, ServiceName, Slot,
    expand::has_placeholder, ids::TaskId,
};
use wharf_replicated::state::{State, dependency::is_one_shot};

/// Mount of data by a service.
#[derive(Clone, Debug)]
pub(super) struct Use {
    pub(super) service: ServiceName,
    /// `None` if all slots mount the same data there.
    pub(super) slot: Option<Slot>,
    /// Normalized path in the container.
    pub(super) target: Arc<str>,
    pub(super) data: DataId,
    /// Name of the volume, or the directory of a node. All names of one directory have the same.
    pub(super) root: Arc<str>,
    /// `root` with the subpath of the mount.
    pub(super) place: Arc<str>,
    /// Last task, if the service was gone before the change, so that only a record tells of this use.
    pub(super) recorded_task: Option<TaskId>,
    pub(super) image: Arc<str>,
    /// False if only the image declares the path.
    pub(super) is_in_file: bool,
    pub(super) is_writable: bool,
}

/// Service, path in its container, and slot.
type UseKey = (ServiceName, Arc<str>, Option<Slot>);

/// States before and after a change of a stack, with the uses of data in both.
pub(super) struct Comparison<'a> {
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) stack: &'a str,
    declared: &'a DeclaredVolumes,
    /// Writable uses of data that may be written: those of the stack's services, and the last ones of
    /// services that are gone. They are sorted by service.
    pub(super) past: Vec<Use>,
    /// Uses of the stack's services after the change.
    pub(super) wanted: BTreeMap<UseKey, Use>,
    /// New names of the services with a past that are gone after the change, by their earlier names.
    pub(super) successors: BTreeMap<ServiceName, ServiceName>,
    /// Writable uses of all stacks after the change, by root. Most changes do not need them.
    writers: OnceCell<BTreeMap<Arc<str>, Vec<Use>>>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        before: &'a State,
        after: &'a State,
        stack: &'a str,
        declared: &'a DeclaredVolumes,
    ) -> Self {
        let mut comparison = Comparison {
            before,
            after,
            stack,
            declared,
            past: Vec::new(),
            wanted: BTreeMap::new(),
            successors: BTreeMap::new(),
            writers: OnceCell::new(),
        };
        let mut is_written = BTreeMap::new();
        let mut past = comparison.list_recorded_uses();
        for service in list_services(before, stack) {
            past.extend(comparison.list_uses(before, service, &list_task_slots(before, service)));
        }
        past.retain(|used| {
            used.is_writable
                && *is_written.entry(used.data.clone()).or_insert_with(|| before.may_be_written(&used.data))
        });
        past.sort_by(|first, second| first.service.cmp(&second.service));
        // A slot that has had no data under any name has none to find.
        let slots: BTreeSet<Slot> = past.iter().filter_map(|used| used.slot).collect();
        for service in list_services(after, stack) {
            for used in comparison.list_uses(after, service, &slots) {
                comparison.wanted.insert((used.service.clone(), used.target.clone(), used.slot), used);
            }
        }
        comparison.past = past;
        comparison.successors = find_successors(&comparison);
        comparison
    }

    /// Returns the paths that an image declares, if it could be read.
    pub(super) fn find_declared(&self, image: &str) -> Option<BTreeSet<Arc<str>>> {
        Some(self.declared.get(image)?.iter().map(|path| normalize_path(path)).collect())
    }

    /// Returns what a service mounts at a path after the change.
    pub(super) fn find_wanted(
        &self,
        service: &ServiceName,
        target: &Arc<str>,
        slot: Option<Slot>,
    ) -> Option<&Use> {
        let create_key = |slot| (service.clone(), target.clone(), slot);
        let first = self.wanted.range(create_key(None)..).next().map(|(_, used)| used);
        let first = first.filter(|used| used.service == *service && used.target == *target)?;
        if slot.is_none() || first.slot.is_none() { Some(first) } else { self.wanted.get(&create_key(slot)) }
    }

    /// Returns the service that takes the place of one that is gone.
    pub(super) fn find_successor(&self, gone: &ServiceName) -> Option<&'a Service> {
        self.after.service_named(self.successors.get(gone)?).map(|service| &**service)
    }

    /// Returns whether a service runs only for a while after the change, as a dump or a migration does.
    pub(super) fn is_job(&self, name: &ServiceName) -> bool {
        let service = self.after.service_named(name);
        service.is_some_and(|service| service.spec.mode.is_job() || is_one_shot(self.after, service))
    }

    /// Returns the earlier uses of a service.
    pub(super) fn list_past_of(&self, service: &ServiceName) -> &[Use] {
        let start = self.past.partition_point(|used| used.service < *service);
        let end = self.past.partition_point(|used| used.service <= *service);
        &self.past[start..end]
    }

    /// Returns the writable uses of all stacks after the change, by their root.
    pub(super) fn index_writers(&self) -> &BTreeMap<Arc<str>, Vec<Use>> {
        self.writers.get_or_init(|| {
            let after = self.after;
            let others = after.services().filter(|service| {
                *service.name.stack != *self.stack && !service.removing && !service.is_run()
            });
            let others =
                others.flat_map(|service| self.list_uses(after, service, &list_task_slots(after, service)));
            let mut writers: BTreeMap<Arc<str>, Vec<Use>> = BTreeMap::new();
            for used in others.chain(self.wanted.values().cloned()).filter(|used| used.is_writable) {
                writers.entry(used.root.clone()).or_default().push(used);
            }
            writers
        })
    }

    /// Returns what the last task of each slot has written, for the services that no longer exist.
    fn list_recorded_uses(&self) -> Vec<Use> {
        let mut last_tasks: BTreeMap<(&ServiceName, Slot), (TaskId, Vec<Use>)> = BTreeMap::new();
        for (data, record) in self.before.list_data_written_by(self.stack) {
            for writer in record.list_writers() {
                if *writer.service.stack != *self.stack
                    || self.before.service_named(&writer.service).is_some()
                {
                    continue;
                }
                let (task, uses) = last_tasks
                    .entry((&writer.service, writer.slot))
                    .or_insert_with(|| (writer.task, Vec::new()));
                if writer.task > *task {
                    *task = writer.task;
                    uses.clear();
                }
                if writer.task == *task && !has_heir(self.before, &data, writer) {
                    let root = self.find_root(&data);
                    uses.push(Use {
                        service: writer.service.clone(),
                        slot: Some(writer.slot),
                        target: normalize_path(&writer.target),
                        data: data.clone(),
                        place: join_subpath(&root, writer.subpath.as_deref()),
                        root,
                        recorded_task: Some(writer.task),
                        image: writer.image.clone(),
                        is_in_file: !is_image_volume(self.before, &data),
                        is_writable: true,
                    });
                }
            }
        }
        last_tasks.into_values().flat_map(|(_, uses)| uses).collect()
    }

    /// Returns the uses of a service in its first slot, and in those of `slots` that it has.
    fn list_uses(&self, state: &State, service: &Service, slots: &BTreeSet<Slot>) -> Vec<Use> {
        let container = &service.spec.template.container;
        let mut own_slots = BTreeSet::from([Slot::Replica(1)]);
        if has_data_by_slot(service) {
            own_slots.extend(slots.iter().chain(service.image_volumes.keys()));
            own_slots.retain(|slot| has_slot(service, *slot));
        } else if container.mounts.is_empty() {
            return Vec::new();
        }
        let image: Arc<str> = container.image.as_str().into();
        let declared = self.find_declared(&image);
        let mut uses = BTreeMap::new();
        // A global service without tasks still has the mounts that all slots share.
        let is_only_example = own_slots.is_empty();
        for slot in own_slots.into_iter().chain(is_only_example.then_some(Slot::Replica(1))) {
            for found in state.list_data_mounts(&service.name, container, slot) {
                let target = normalize_path(&found.target);
                let mount = find_mount(container, &target);
                let is_in_file = mount.is_some() || !is_image_volume(state, &found.data);
                let slot = mount.is_none_or(differs_by_slot).then_some(slot);
                // The state assumes that an image declares the path, until a node has looked.
                let is_undeclared =
                    !is_in_file && declared.as_ref().is_some_and(|paths| !paths.contains(&target));
                if is_undeclared || (is_only_example && slot.is_some()) {
                    continue;
                }
                let root = self.find_root(&found.data);
                let place = join_subpath(&root, found.subpath.as_deref());
                let used = Use {
                    service: service.name.clone(),
                    slot,
                    target: target.clone(),
                    data: found.data,
                    root,
                    place,
                    recorded_task: None,
                    image: image.clone(),
                    is_in_file,
                    is_writable: found.is_writable,
                };
                uses.insert((target, slot), used);
            }
        }
        uses.into_values().collect()
    }

    /// Returns the directory of a node that has the data, or else the name of its volume.
    pub(super) fn find_root(&self, data: &DataId) -> Arc<str> {
        let path = self.after.find_data_path(data).or_else(|| self.before.find_data_path(data));
        path.map_or_else(|| data.as_str().into(), normalize_path)
    }
}

/// Returns the services of a stack without its runs, which no file declares.
pub(super) fn list_services<'a>(state: &'a State, stack: &str) -> Vec<&'a Service> {
    state.services_of(stack).filter(|service| !service.is_run()).map(|service| &**service).collect()
}

/// Returns the largest number of tasks that a replicated service runs at once; `None` for other modes.
pub(super) fn count_most_tasks(service: &Service) -> Option<u32> {
    let Mode::Replicated { replicas } = service.spec.mode else { return None };
    Some(service.spec.active_scale().map_or(replicas, |policy| policy.max))
}

pub(super) fn normalize_path(path: &str) -> Arc<str> {
    let parts = Vec::from_iter(path.split('/').filter(|part| !matches!(*part, "" | ".")));
    format!("/{}", parts.join("/")).into()
}

fn has_data_by_slot(service: &Service) -> bool {
    service.spec.template.container.mounts.iter().any(differs_by_slot) || !service.image_volumes.is_empty()
}

/// Returns the slots of a service's tasks, unless all slots mount the same data.
fn list_task_slots(state: &State, service: &Service) -> BTreeSet<Slot> {
    if !has_data_by_slot(service) {
        return BTreeSet::new();
    }
    state.tasks_of(service.id).map(|task| task.slot).collect()
}

/// Returns whether a service has a slot. A service that is scaled to zero keeps its first one.
fn has_slot(service: &Service, slot: Slot) -> bool {
    match slot {
        Slot::Node(_) => service.spec.mode.is_global(),
        Slot::Replica(number) => {
            !service.spec.mode.is_global()
                && count_most_tasks(service).is_none_or(|most| number <= most.max(1))
        }
    }
}

/// Returns whether data has gone from `writer` to a service with another name. A newcomer with the name of
/// `writer` has not lost it, and must not be advised to write it too.
fn has_heir(state: &State, data: &DataId, writer: &DataWriter) -> bool {
    if let Some(mount) = state.volume(data.as_str()).and_then(|volume| volume.image_mount.as_deref()) {
        return mount.service != writer.service;
    }
    // Services and tasks get their ids from one counter.
    let is_newer =
        |name: &ServiceName| state.service_named(name).is_some_and(|heir| heir.id.0 > writer.task.0);
    let mut writers = state.find_data(data).into_iter().flat_map(DataRecord::list_writers);
    writers.any(|other| other.target == writer.target && !other.is_run() && is_newer(&other.service))
}

fn is_image_volume(state: &State, data: &DataId) -> bool {
    matches!(data, DataId::Volume(name) if state.volume(name).is_some_and(|volume| volume.image_mount.is_some()))
}

fn find_mount<'a>(container: &'a ContainerSpec, target: &str) -> Option<&'a Mount> {
    container.mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(target))
}

fn differs_by_slot(mount: &Mount) -> bool {
    match &mount.kind {
        MountKind::Bind { source, .. } => has_placeholder(source),
        _ => mount.volume_name().is_some_and(has_placeholder),
    }
}

fn join_subpath(root: &Arc<str>, subpath: Option<&str>) -> Arc<str> {
    subpath.map_or_else(|| root.clone(), |subpath| format!("{root}{}", normalize_path(subpath)).into())
}
