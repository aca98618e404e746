//! Stand-in for what an agent observes at the mounts of its tasks.

use crate::disk::{Disk, Location, MountPoint, Storage};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DataFinding, DataId, DirectoryKey, Slot, Task,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{command::FoundDirectory, state::State};

/// What an agent remembers about the host paths of its node.
#[derive(Default)]
pub struct KnownPaths {
    written: BTreeSet<Location>,
    /// Last number with which a person has accepted the present files.
    acceptances: BTreeMap<Location, u64>,
    /// Last start of each slot with a path.
    uses: BTreeMap<DirectoryKey, Timestamp>,
}

impl KnownPaths {
    /// Remembers the host paths that have data, and forgets those whose loss a person has accepted.
    pub fn learn(&mut self, state: &State, node: NodeId, disk: &Disk, mounts: &[MountPoint]) {
        for source in
            mounts.iter().map(|mount| &mount.source).filter(|source| source.storage == Storage::Host)
        {
            let record = state.find_data(&DataId::parse(&source.path.to_string_lossy()));
            if let Some(number) = record.and_then(|record| record.find_acceptance(node))
                && self.acceptances.insert(source.clone(), number) != Some(number)
            {
                self.written.remove(source);
            }
            if disk.has_data(source) {
                self.written.insert(source.clone());
            }
        }
    }

    /// Remembers the start of a task.
    pub fn add_use(&mut self, state: &State, task: &Task, mounts: &[MountPoint], now: Timestamp) {
        let (Some(service), Slot::Replica(slot)) = (state.service(task.service), task.slot) else { return };
        for mount in mounts.iter().filter(|mount| mount.source.storage == Storage::Host) {
            let source = mount.source.path.to_string_lossy().into();
            self.uses.insert(DirectoryKey { service: service.name.clone(), slot, source }, now);
        }
    }

    /// Returns the paths that slots have written.
    pub fn list_written(&self) -> Vec<FoundDirectory> {
        let mut found = Vec::new();
        for (key, used) in &self.uses {
            if self.written.contains(&Location { storage: Storage::Host, path: (&*key.source).into() }) {
                found.push(FoundDirectory { key: key.clone(), used: *used });
            }
        }
        found
    }

    pub fn is_missing(&self, disk: &Disk, mount: &MountPoint) -> bool {
        self.written.contains(&mount.source) && !disk.has_data(&mount.source)
    }

    /// Returns the findings of a task's report. Data can only be missing before the start.
    pub fn examine(
        &self,
        disk: &Disk,
        mounts: &[MountPoint],
        has_started: bool,
    ) -> BTreeMap<String, DataFinding> {
        let examine = |mount: &MountPoint| {
            if !has_started {
                self.is_missing(disk, mount).then_some(DataFinding::Missing)
            } else if disk.has_data(&mount.source) || self.written.contains(&mount.source) {
                Some(DataFinding::Written)
            } else {
                Some(DataFinding::Unwritten)
            }
        };
        mounts.iter().filter_map(|mount| Some((mount.target.clone(), examine(mount)?))).collect()
    }
}
