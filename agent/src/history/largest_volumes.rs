//! Finds the largest volumes while a disk has little space, so that the message about the disk can name them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use wharf_proto::history::MAX_LARGEST_VOLUMES;
use wharf_proto::v1::NodeUsage;

use crate::worker::Worker;

/// Share of a disk, in percent, below which its free space is little.
const LOW_PERCENT: u64 = 25;
/// Change of the free space, in percent of the disk, after which the volumes are measured again. That reads
/// all their directories.
const CHANGE_PERCENT: u64 = 2;

/// Free bytes at the last measurement, of each disk that had little space.
#[derive(Default)]
pub(super) struct LargestVolumes(BTreeMap<String, u64>);

impl LargestVolumes {
    /// Returns the bytes of the largest volumes by name, or nothing if all disks have enough space.
    pub(super) async fn find(&mut self, worker: &Arc<Worker>, machine: &NodeUsage) -> BTreeMap<String, u64> {
        let low =
            || machine.file_systems.iter().filter(|(_, disk)| disk.available < disk.size / 100 * LOW_PERCENT);
        if low().next().is_none() {
            self.0.clear();
            return BTreeMap::new();
        }
        let has_changed = low().any(|(path, disk)| {
            self.0
                .get(path)
                .is_none_or(|before| before.abs_diff(disk.available) > disk.size / 100 * CHANGE_PERCENT)
        });
        let sizes = if has_changed {
            self.0 = low().map(|(path, disk)| (path.clone(), disk.available)).collect();
            worker.read_volume_sizes().await
        } else {
            worker.list_known_volume_sizes()
        };
        let mut sizes = Vec::from_iter(sizes.into_iter().filter(|(_, bytes)| *bytes > 0));
        sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
        sizes.into_iter().take(MAX_LARGEST_VOLUMES).collect()
    }
}
