//! Ranks the nodes that can run a task, by the service's placement strategy.

use super::cluster_view::NodeEntry;
use crate::{ids::ServiceId, model::Strategy};

/// Rank of a node for a task of a service; the lowest is the best. The last part is the node's position by
/// id, so that no two ranks are equal and every run decides the same.
pub(super) type Rank = [u64; 7];

const MILLION: u64 = 1_000_000;

/// Returns the rank of the node in `entry`, whose position by id is `position`. `is_avoided` is true if
/// previous tasks failed there repeatedly: such nodes come last. `device_fit` is 0 unless the
/// cluster has tasks with devices.
pub(super) fn rank(
    strategy: Strategy,
    service: ServiceId,
    entry: &NodeEntry<'_>,
    position: usize,
    is_avoided: bool,
    device_fit: [u64; 2],
) -> Rank {
    let tasks = entry.load.count_all_wanted_tasks() as u64;
    let service_tasks = u64::from(entry.load.count_wanted_tasks(service));
    let reserved = find_reserved_part(entry);
    let avoided = u64::from(is_avoided);
    let position = position as u64;
    let [device_loss, devices_left] = device_fit;
    match strategy {
        Strategy::Spread => [avoided, service_tasks, device_loss, devices_left, tasks, reserved, position],
        // The fullest node comes first, then the node with the most tasks. Both values are inverted, because
        // the lowest rank is the best. The 0 only fills the array.
        Strategy::Binpack => [
            avoided,
            device_loss,
            devices_left,
            MILLION.saturating_sub(reserved),
            u64::MAX - tasks,
            0,
            position,
        ],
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
