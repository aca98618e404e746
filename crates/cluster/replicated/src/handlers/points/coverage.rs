//! Decides which data a point has, and why it lacks the rest.

use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DataId, DataRecord, Gap, MAX_OPTIONAL_BYTES, NodeState, PointData, RESTORE_POINT_LABEL, Service,
    ServiceSpec, Stack, can_copy_volume, ids::NodeId,
};

/// Largest size of an absolute path that a point has without a request. Such a path is often a library of
/// media that no update touches.
pub const MAX_HOST_PATH_BYTES: u64 = MAX_OPTIONAL_BYTES;
/// The same for a directory of the project that is used in place, which usually is the application's own.
pub const MAX_PROJECT_PATH_BYTES: u64 = 100 << 30;

/// Data of some services.
#[derive(Default)]
pub struct Coverage {
    pub(crate) data: Vec<PointData>,
    pub(crate) gaps: Vec<(DataId, Gap)>,
    /// Data that may be written, whether it is covered or not.
    pub(crate) written: BTreeSet<DataId>,
}

impl Coverage {
    /// Returns all data, whether it is covered or not.
    pub(crate) fn list_all(&self) -> BTreeSet<DataId> {
        self.data.iter().map(|entry| &entry.data).chain(&self.written).cloned().collect()
    }

    /// Returns whether any written data is covered.
    pub(crate) fn has_written_data(&self) -> bool {
        self.data.iter().any(|entry| self.written.contains(&entry.data))
    }

    /// Counts the covered volumes as written, except for the files of the project. Nodes report a first write
    /// only after some seconds, and it may come at any moment before the new version starts.
    pub(super) fn assume_written(&mut self, state: &State) {
        let is_plain = |data: &&DataId| matches!(data, DataId::Volume(name) if state.volume(name).is_some_and(|own| own.spec.directory.is_none()));
        self.written.extend(self.data.iter().map(|entry| &entry.data).filter(is_plain).cloned());
    }

    /// Adds the written data of other applications. That must not stop an update, so it is optional, and
    /// this leaves out what is on a node that is down.
    pub(super) fn add_precautions(&mut self, state: &State, others: Coverage) {
        let own = self.list_all();
        let is_up = |node| state.node(node).is_some_and(|node| node.status.state != NodeState::Down);
        for entry in others.data {
            if !own.contains(&entry.data) && others.written.contains(&entry.data) && is_up(entry.node) {
                self.written.insert(entry.data.clone());
                self.data.push(PointData { size_limit: Some(MAX_OPTIONAL_BYTES), ..entry });
            }
        }
    }
}

/// How services use some data.
#[derive(Default)]
struct Usage {
    is_requested: bool,
    has_replicas: bool,
}

/// Returns what a service's settings say about points.
pub(super) fn read_wish(spec: &ServiceSpec) -> Option<bool> {
    spec.labels.get(RESTORE_POINT_LABEL)?.parse().ok()
}

/// Returns the data that services can write, with their present spec or with the earlier one that follows
/// each. Data that nothing has written is included where that is possible, because a migration may write it.
/// `locate` returns the nodes that have some data; none if the services have never had it.
pub(crate) fn find_coverage<'a>(
    state: &State,
    services: impl Iterator<Item = (&'a Service, Option<&'a ServiceSpec>)>,
    locate: impl Fn(&DataId) -> Result<BTreeSet<NodeId>, Gap>,
) -> Coverage {
    let mut usages: BTreeMap<DataId, Usage> = BTreeMap::new();
    for (service, earlier) in services {
        let specs = Vec::from_iter(earlier.into_iter().chain([&*service.spec]));
        for spec in &specs {
            for data in state.list_writable_data(&service.name, spec, &specs).into_keys() {
                let usage = usages.entry(data).or_default();
                usage.is_requested |= read_wish(&service.spec) == Some(true);
                usage.has_replicas |= !spec.mode.is_global();
            }
        }
    }
    let mut coverage = Coverage::default();
    for (data, usage) in usages {
        let is_written = state.may_be_written(&data);
        // What is there belongs to the host.
        if !is_written && is_host_path(state, &data) {
            continue;
        }
        let mut gap = None;
        match locate(&data) {
            Ok(nodes) if nodes.is_empty() => continue,
            Ok(nodes) => {
                let size_limit = if usage.is_requested { None } else { find_size_limit(state, &data) };
                for node in nodes {
                    match check_node(state, &data, node, &usage) {
                        Ok(()) => coverage.data.push(PointData {
                            data: data.clone(),
                            volume: state.find_volume_id(&data),
                            node,
                            size_limit,
                            writers: Vec::new(),
                        }),
                        Err(reason) => gap = Some(reason),
                    }
                }
            }
            Err(reason) => gap = Some(reason),
        }
        if is_written {
            coverage.gaps.extend(gap.map(|gap| (data.clone(), gap)));
            coverage.written.insert(data);
        }
    }
    coverage
}

/// Returns the nodes on which a stack has some data. The same path on another node is other data.
pub(super) fn list_own_nodes(state: &State, stack: &Stack, data: &DataId) -> Result<BTreeSet<NodeId>, Gap> {
    if let DataId::Volume(name) = data {
        let mut specs = stack.volumes.get(&**name).into_iter().chain(state.volume(name).map(|own| &own.spec));
        let is_excluded =
            specs.any(|spec| spec.labels.get(RESTORE_POINT_LABEL).is_some_and(|own| own == "false"));
        return if is_excluded { Err(Gap::Excluded) } else { list_nodes(state, data) };
    }
    let mut nodes = list_nodes(state, data)?;
    let writers = state.find_data(data).map(DataRecord::list_writers).unwrap_or_default();
    // The stack may have had another name.
    let is_orphaned = writers.iter().all(|writer| state.service_named(&writer.service).is_none());
    if nodes.len() == 1 && is_orphaned {
        return Ok(nodes);
    }
    let tasks = state.services_of(&stack.name).flat_map(|service| state.tasks_of(service.id));
    let mounting = tasks.filter(|task| {
        task.status.has_started() && state.list_task_data(task).iter().any(|mount| mount.data == *data)
    });
    let written =
        writers.iter().filter(|writer| *writer.service.stack == *stack.name).map(|writer| writer.node);
    let own = BTreeSet::from_iter(written.chain(mounting.filter_map(|task| task.node)));
    nodes.retain(|node| own.contains(node));
    Ok(nodes)
}

/// Returns the nodes on which tasks of any stack have used the data.
pub(crate) fn list_nodes(state: &State, data: &DataId) -> Result<BTreeSet<NodeId>, Gap> {
    if let DataId::Volume(name) = data
        && let Some(volume) = state.volume(name)
        && (volume.is_shared() || !can_copy_volume(&volume.spec.driver, &volume.spec.options))
    {
        return Err(Gap::ForeignStorage);
    }
    let record = state.find_data(data).ok_or(Gap::Missing)?;
    let mut nodes = BTreeSet::from_iter(record.list_homes().filter(|node| !record.is_reserved_on(*node)));
    // The paths of a global service tie no task to a node.
    if nodes.is_empty() {
        nodes.extend(record.list_writers().iter().map(|writer| writer.node));
    }
    if nodes.is_empty() { Err(Gap::Missing) } else { Ok(nodes) }
}

fn check_node(state: &State, data: &DataId, id: NodeId, usage: &Usage) -> Result<(), Gap> {
    let node = state.node(id).ok_or(Gap::Missing)?;
    if state.find_data(data).is_some_and(|record| record.is_missing_on(id)) {
        return Err(Gap::Missing);
    }
    if !node.description.keeps_points {
        return Err(Gap::OldAgent(id));
    }
    // Among many nodes, one is often down. That must not stop each update of a global service.
    if node.status.state == NodeState::Down && !usage.has_replicas {
        return Err(Gap::NodeDown(id));
    }
    Ok(())
}

fn find_size_limit(state: &State, data: &DataId) -> Option<u64> {
    state.find_data_path(data)?;
    Some(if is_host_path(state, data) { MAX_HOST_PATH_BYTES } else { MAX_PROJECT_PATH_BYTES })
}

/// Returns whether the data is a directory of the host that does not belong to the stack's project.
pub(super) fn is_host_path(state: &State, data: &DataId) -> bool {
    match data {
        DataId::Path(_) => true,
        DataId::Volume(name) => state
            .volume(name)
            .is_some_and(|volume| volume.spec.directory.is_none() && volume.spec.find_node_path().is_some()),
    }
}
