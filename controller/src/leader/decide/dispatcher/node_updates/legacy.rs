//! Holds back the reports of nodes that the cluster's feature level cannot store, until it rises. Agents
//! report only changes, so they would not repeat them.

use std::{collections::BTreeMap, mem::take};

use super::NodeUpdates;
use wharf_cluster::{command::DirectoryReport, ids::NodeId, level::Level, model::DeletedVolumeReport};

/// Reports that wait for a higher level, named as in [`NodeUpdates`].
#[derive(Debug, Default)]
pub(super) struct HeldReports {
    pub(super) stored_volumes: BTreeMap<NodeId, Option<Vec<String>>>,
    kept_volumes: BTreeMap<NodeId, Option<Vec<DeletedVolumeReport>>>,
    used_directories: BTreeMap<NodeId, Vec<DirectoryReport>>,
}

impl NodeUpdates {
    /// Leaves exactly those reports due that `level` can store.
    pub(super) fn hold_reports(&mut self, level: Level) {
        let held = &mut self.held;
        move_reports(level < Level::VOLUME_REPORTS, &mut self.stored_volumes, &mut held.stored_volumes);
        move_reports(level < Level::DELETED_VOLUMES, &mut self.kept_volumes, &mut held.kept_volumes);
        move_reports(level < Level::NODE_DIRECTORIES, &mut self.used_directories, &mut held.used_directories);
        // No volume can have conflicts yet.
        if level < Level::PROJECT_DIRECTORIES {
            self.conflicts.clear();
        }
    }
}

/// A report that is due is newer than a held one of the same node, and replaces it.
fn move_reports<T>(must_wait: bool, due: &mut BTreeMap<NodeId, T>, held: &mut BTreeMap<NodeId, T>) {
    if must_wait {
        held.extend(take(due));
    } else {
        for (node, report) in take(held) {
            due.entry(node).or_insert(report);
        }
    }
}
