//! Decides which data a point has, and why it lacks the rest.

use crate::{
    ids::NodeId,
    model::{DataId, Gap, NodeState, PointData, RESTORE_POINT_LABEL, Service, ServiceSpec, can_copy_volume},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Largest size of an absolute path that a point has without a request. Such a path is often a library of
/// media that no update touches.
pub const MAX_HOST_PATH_BYTES: u64 = 10 << 30;
/// The same for a directory of the project that is used in place, which usually is the application's own.
pub const MAX_PROJECT_PATH_BYTES: u64 = 100 << 30;

/// Data of some services.
#[derive(Default)]
pub(super) struct Coverage {
    pub(super) data: Vec<PointData>,
    pub(super) gaps: Vec<(DataId, Gap)>,
    /// Data that may be written, whether it is covered or not.
    pub(super) written: BTreeSet<DataId>,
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
pub(super) fn find_coverage<'a>(
    state: &State,
    services: impl Iterator<Item = (&'a Service, Option<&'a ServiceSpec>)>,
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
        match list_nodes(state, &data) {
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

/// Returns the nodes on which tasks have used the data.
fn list_nodes(state: &State, data: &DataId) -> Result<BTreeSet<NodeId>, Gap> {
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
