//! Messages about the deleted volumes that a node keeps.

use wharf_model::{Custody, DeletedVolumeReport, DeletionOrder, ids::NodeId};
use wharf_proto::{
    convert::check_stored_volume_name,
    v1::{HeldDeletedVolumes, RemoveVolumes},
};
use wharf_replicated::state::State;

/// Largest number of deleted volumes that a node can report.
const MAX_DELETED_VOLUMES: usize = 100_000;

/// Adds to a request which of its volumes the node keeps, and what it does with those that it has kept.
pub(super) fn add_orders(state: &State, node: NodeId, request: &mut RemoveVolumes) {
    for record in state.deleted_volumes() {
        let Some(custody) = record.nodes.get(&node) else { continue };
        match (&record.order, custody) {
            (DeletionOrder::Erase, _) => request.erase.push(record.id),
            (_, Custody::Requested) => {
                let name = &record.volume.name;
                if state.find_requested_custody(node, name).is_some_and(|first| first.id == record.id) {
                    request.keep.insert(name.to_string(), record.id);
                }
            }
            // A deletion under that name is repeated until it is confirmed, and would hit the data.
            (DeletionOrder::Return(name), _) if !request.names.iter().any(|other| **other == **name) => {
                request.undelete.insert(record.id, name.to_string());
            }
            (DeletionOrder::Keep | DeletionOrder::Return(_), _) => {}
        }
    }
}

/// Returns the valid entries of a node's report.
pub(super) fn parse_report(message: &HeldDeletedVolumes) -> Vec<DeletedVolumeReport> {
    let volumes = message.volumes.iter().take(MAX_DELETED_VOLUMES);
    let valid = volumes.filter(|volume| check_stored_volume_name(&volume.name).is_ok());
    valid
        .map(|volume| DeletedVolumeReport {
            id: volume.id,
            name: volume.name.clone(),
            is_evicted: volume.is_evicted,
        })
        .collect()
}
