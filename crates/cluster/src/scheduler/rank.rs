//! Ranks the nodes that can run a task, by the service's placement strategy.

use super::{cluster_view::NodeEntry, fragmentation::DeviceFit, port_node::PortDistance};
use crate::{ids::ServiceId, model::Strategy};

/// Rank of a node for a task of a service. The fields are compared in their order, and the lowest rank is the
/// best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Comes first, because the clients of a port at an address do not find it on another node.
    pub(super) port_distance: PortDistance,
    /// True if previous tasks failed repeatedly on the node.
    pub(super) is_avoided: bool,
    /// Number of preferred affinities that the node does not meet.
    pub(super) missed_affinities: u64,
    /// Result of [`rate_by_strategy`].
    pub(super) by_strategy: [u64; 5],
    /// Position of the node by id, so that no two ranks are equal and every run decides the same.
    pub(super) position: usize,
}

const MILLION: u64 = 1_000_000;

/// Returns the criteria of a strategy for the node in `entry`, the most important first. Lower numbers are
/// better. `device_fit` keeps devices such as GPUs from being fragmented, and is 0 unless the cluster has
/// tasks with devices.
pub(super) fn rate_by_strategy(
    strategy: Strategy,
    service: ServiceId,
    entry: &NodeEntry<'_>,
    device_fit: DeviceFit,
) -> [u64; 5] {
    let tasks = entry.load.count_all_wanted_tasks() as u64;
    let service_tasks = u64::from(entry.load.count_wanted_tasks(service));
    let reserved = find_reserved_part(entry);
    let DeviceFit { loss: device_loss, left: devices_left } = device_fit;
    match strategy {
        Strategy::Spread => [service_tasks, device_loss, devices_left, tasks, reserved],
        // The fullest node comes first, then the node with the most tasks. Both values are inverted, because
        // lower numbers are better. The 0 only fills the array.
        Strategy::Binpack => {
            [device_loss, devices_left, MILLION.saturating_sub(reserved), u64::MAX - tasks, 0]
        }
    }
}

/// Returns the reserved part of the node's scarcest resource, in millionths.
fn find_reserved_part(entry: &NodeEntry<'_>) -> u64 {
    let millionths = |part: u64, whole: u64| part.saturating_mul(MILLION) / whole.max(1);
    let machine = &entry.node.description;
    let reserved = entry.reserved();
    millionths(reserved.nano_cpus, machine.nano_cpus)
        .max(millionths(reserved.memory, machine.memory))
        .min(MILLION)
}
