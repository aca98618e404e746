//! Lists the names (of stacks, services, routes and tasks) for which this node has measurements or logs, so
//! that the leader knows which nodes to query for a name.
//!
//! The list contains 32-bit hashes, so that the leader can keep the lists of all nodes in memory. If there
//! are too many names, the list is empty and has the flag `overflows`.
//!
//! Measurements are stored as *samples*. A sample covers one interval, and has a *series* of sums for each
//! service and route.

use std::collections::{BTreeMap, BTreeSet};

use wharf_proto::history::{DAY, MAX_STORED_NAMES, RESOLUTIONS, hash_name, list_names, list_replica_names};
use wharf_proto::v1::StoredNames;

use super::sample::{Sample, Series};
use crate::worker::Worker;

/// Age in milliseconds at which a sample is certainly deleted: the retention of the coarsest resolution, plus
/// the period of its files.
const MAX_AGE: u64 = RESOLUTIONS[2].1 + DAY;

/// Names in the stored samples.
#[derive(Debug, Default)]
pub(super) struct MeasuredNames {
    /// Start of the last sample, by the hash of the name.
    last_seen: BTreeMap<u32, u64>,
    /// Start of the last sample with a name that was dropped, because `last_seen` was full.
    last_overflow: Option<u64>,
}

/// Returns the hashes of the names by which users find a series, such as `shop/web`, `shop` and `web.3`.
fn hash_series(series: &Series) -> Vec<u32> {
    let mut hashes = list_names(&series.subject.stack, &series.subject.name).map(hash_name).to_vec();
    if let Some(replica) = series.subject.format_replica() {
        hashes.extend(list_replica_names(&replica).map(hash_name));
    }
    hashes
}

impl MeasuredNames {
    /// Records the names that occur in a sample.
    pub(super) fn add(&mut self, sample: &Sample) {
        for hash in sample.series.iter().flat_map(hash_series) {
            if self.last_seen.len() < MAX_STORED_NAMES || self.last_seen.contains_key(&hash) {
                self.last_seen.insert(hash, sample.start);
            } else {
                self.last_overflow = Some(sample.start);
            }
        }
    }

    /// Returns the names in the stored samples, in the logs of removed tasks, and of the tasks and routes
    /// that are in no sample yet.
    pub(super) fn list(&mut self, now: u64, worker: &Worker, unsampled: &[Series]) -> StoredNames {
        let is_stored = |seen: u64| now.saturating_sub(seen) < MAX_AGE;
        self.last_seen.retain(|_, seen| is_stored(*seen));
        let mut hashes: BTreeSet<u32> = self.last_seen.keys().copied().collect();
        hashes.extend(unsampled.iter().flat_map(hash_series));
        worker.visit_removed_logs(|log| hashes.extend(log.list_names().map(hash_name)));
        for task in worker.assignments() {
            let stack = task.origin.as_ref().map_or("", |origin| &origin.stack);
            hashes.extend(list_names(stack, &task.service).map(hash_name));
            // The task's own names are listed in advance, because a client can ask for its log right after
            // its removal, before the leader has the next list.
            hashes.extend(list_replica_names(&task.name).map(hash_name));
            hashes.insert(hash_name(&task.id.to_string()));
        }
        let overflows = hashes.len() > MAX_STORED_NAMES || self.last_overflow.is_some_and(is_stored);
        StoredNames { hashes: if overflows { Vec::new() } else { hashes.into_iter().collect() }, overflows }
    }
}
