//! Measures the volumes of this node for `wharf volume ls`. Measuring a large volume is slow, so users get
//! the last known sizes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_image::rootfs::file_copy::{FileHandle, measure_tree};

use super::volume_inventory::list_volumes_with_data;
use crate::spec::volume_data_dir;
use crate::volumes::trash::Trash;
use crate::worker::Worker;

/// Longest wait for a new measurement.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A measurement that takes longer than `TIMEOUT` is followed by a pause of this many times its duration, to
/// leave the disk to the containers.
const PAUSE_FACTOR: u32 = 10;

/// Last known sizes of the volumes.
#[derive(Default)]
pub(in crate::worker) struct VolumeSizes {
    known: watch::Sender<BTreeMap<String, u64>>,
    /// Sizes of the deleted volumes, by id. They never change, so each is measured once.
    deleted: Mutex<BTreeMap<u64, u64>>,
    /// Earliest start of the next measurement. It is locked during a measurement.
    next_start: Mutex<Option<Instant>>,
}

/// Result of an attempt to measure the volumes.
enum Measurement {
    /// The known sizes are as new as they can be now. They may be unchanged, after an error or during a
    /// pause.
    Finished,
    /// Another thread is measuring, and is going to publish new sizes.
    RunningElsewhere,
}

impl VolumeSizes {
    /// Measures the volumes, unless the pause after a slow measurement still lasts. Blocks.
    fn measure(&self, volumes: &Path, names: Vec<String>) -> Measurement {
        let Some(mut next_start) = self.next_start.try_lock() else { return Measurement::RunningElsewhere };
        let start = Instant::now();
        if next_start.is_some_and(|next_start| start < next_start) {
            return Measurement::Finished;
        }
        // Volumes on mounted file systems are not in this list, and get the size 0. Their servers may not
        // respond.
        let Ok(with_data) = list_volumes_with_data(volumes) else { return Measurement::Finished };
        let measure = |name: String| {
            if !with_data.contains(&name) {
                return Some((name, 0));
            }
            let size = measure_directory(&volume_data_dir(volumes, &name))?;
            Some((name, size))
        };
        self.measure_deleted(volumes);
        self.known.send_replace(names.into_iter().filter_map(measure).collect());
        *next_start = (start.elapsed() > TIMEOUT).then(|| Instant::now() + start.elapsed() * PAUSE_FACTOR);
        Measurement::Finished
    }

    fn measure_deleted(&self, volumes: &Path) {
        let trash = Trash::of(volumes);
        let known = self.deleted.lock().clone();
        let measure =
            |id: u64| measure_directory(&volume_data_dir(&trash.find(id).ok()??, /* name */ ""));
        // A size that cannot be read is left out.
        let kept = trash.list().unwrap_or_default().into_iter().filter(|volume| !volume.is_evicted);
        let sizes: BTreeMap<u64, u64> = kept
            .filter_map(|volume| {
                Some((volume.id, known.get(&volume.id).copied().or_else(|| measure(volume.id))?))
            })
            .collect();
        *self.deleted.lock() = sizes;
    }
}

fn measure_directory(path: &Path) -> Option<u64> {
    let directory = FileHandle::open_local(path, /* follow */ false).ok()?;
    Some(measure_tree(directory).ok()?.bytes)
}

impl Worker {
    /// Returns the bytes that each volume has in the agent's directory.
    pub(crate) async fn read_volume_sizes(self: &Arc<Self>) -> BTreeMap<String, u64> {
        let worker = self.clone();
        let mut known = self.volume_sizes.known.subscribe();
        let measuring = async {
            self.refresh_volumes().await;
            let names = self.stored_volumes().borrow().iter().cloned().collect();
            let measured =
                tokio::task::spawn_blocking(move || worker.volume_sizes.measure(worker.volumes_dir(), names));
            if let Ok(Measurement::RunningElsewhere) = measured.await {
                // This cannot fail, because the worker has the sender.
                let _ = known.changed().await;
            }
        };
        // After the timeout, the measurement goes on for the next request.
        let _ = tokio::time::timeout(TIMEOUT, measuring).await;
        self.list_known_volume_sizes()
    }

    /// Returns a receiver that sees a change when the next measurement ends.
    pub(crate) fn watch_volume_sizes(&self) -> watch::Receiver<BTreeMap<String, u64>> {
        self.volume_sizes.known.subscribe()
    }

    /// Returns the bytes of each deleted volume as of the last measurement, by its id.
    pub(crate) fn list_deleted_volume_sizes(&self) -> BTreeMap<u64, u64> {
        self.volume_sizes.deleted.lock().clone()
    }

    /// Returns the result of the last measurement, without starting another.
    pub(crate) fn list_known_volume_sizes(&self) -> BTreeMap<String, u64> {
        self.volume_sizes.known.borrow().clone()
    }
}
