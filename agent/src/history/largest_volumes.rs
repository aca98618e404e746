//! Finds the largest volumes while a disk has little space, so that the message about the disk can name them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use wharf_proto::history::MAX_LARGEST_VOLUMES;
use wharf_proto::v1::NodeUsage;

use crate::worker::Worker;

/// Free space, in percent of the disk, below which the disk is low on space.
const LOW_PERCENT: u64 = 25;
/// Change of the free space, in percent of the disk, after which the volumes are measured again. Measuring is
/// expensive, because it walks all their directories.
const CHANGE_PERCENT: u64 = 2;

/// Finder of the largest volumes, which measures them again only if the free space has changed noticeably.
#[derive(Default)]
pub(super) struct LargestVolumes {
    /// Free bytes at the last measurement, by the mount point of each disk that was low on space.
    last_free_bytes: BTreeMap<String, u64>,
}

impl LargestVolumes {
    /// Returns the bytes of the largest volumes by name, or nothing if all disks have enough space.
    pub(super) async fn find(&mut self, worker: &Arc<Worker>, machine: &NodeUsage) -> BTreeMap<String, u64> {
        let low_disks =
            || machine.file_systems.iter().filter(|(_, disk)| disk.available < disk.size / 100 * LOW_PERCENT);
        if low_disks().next().is_none() {
            self.last_free_bytes.clear();
            return BTreeMap::new();
        }
        let has_changed = low_disks().any(|(path, disk)| {
            self.last_free_bytes
                .get(path)
                .is_none_or(|before| before.abs_diff(disk.available) > disk.size / 100 * CHANGE_PERCENT)
        });
        let sizes = if has_changed {
            self.last_free_bytes = low_disks().map(|(path, disk)| (path.clone(), disk.available)).collect();
            worker.read_volume_sizes().await
        } else {
            worker.list_known_volume_sizes()
        };
        let mut sizes = Vec::from_iter(sizes.into_iter().filter(|(_, bytes)| *bytes > 0));
        sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
        sizes.into_iter().take(MAX_LARGEST_VOLUMES).collect()
    }
}
