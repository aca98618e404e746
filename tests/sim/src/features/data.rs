//! Follows the data of the volumes that are on one node. Each container writes when it starts, and a node
//! deletes its copy when the state asks for that.
//!
//! 1. Each write is in some copy, unless a user has removed its node or its preview's branch. No loss is
//!    reported, because no volume has a standby.
//! 2. A container finds all earlier writes.
//!
//! [`crate::scenario::copies`] checks the same rules with standbys, recoveries and faults of disks, and
//! `disks` lets the features meet these.

use super::{Findings, platform::Platform};
use crate::checks::Check;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::sources::PREVIEW_MARK;
use wharf_model::{
    Slot, Task, Volume,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::state::State;

/// Data of one volume. A write has the id of its task.
#[derive(Debug, Default)]
struct Account {
    /// Tells the volume from a later one with its name.
    created: Timestamp,
    confirmed: BTreeSet<TaskId>,
    copies: BTreeMap<NodeId, BTreeSet<TaskId>>,
}

impl Account {
    /// Lets a task write on its node. Returns an earlier write that it does not find there.
    fn write(&mut self, node: NodeId, task: TaskId) -> Option<TaskId> {
        let copy = self.copies.entry(node).or_default();
        copy.insert(task);
        self.confirmed.insert(task);
        self.confirmed.difference(copy).next().copied()
    }

    fn find_lost_write(&self) -> Option<TaskId> {
        self.confirmed.iter().copied().find(|write| !self.copies.values().any(|copy| copy.contains(write)))
    }
}

/// Data of all volumes.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    accounts: BTreeMap<Arc<str>, Account>,
    /// Tasks that have made their writes.
    started: BTreeSet<TaskId>,
}

/// Returns whether a task on `node` writes data that all later tasks of the volume need.
fn is_written(volume: &Volume, task: &Task, node: NodeId) -> bool {
    // Each task of a global service has its own data, and a project's path is only read until it has a node.
    let is_only_read = volume.spec.directory.is_some() && !volume.data.is_on(node);
    matches!(task.slot, Slot::Replica(_)) && volume.spec.is_directory() && !volume.removing && !is_only_read
}

impl Ledger {
    /// Applies and checks the deletions and starts since the last call.
    pub(super) fn observe(&mut self, platform: &dyn Platform, state: &State, findings: &mut Findings) {
        self.delete_copies(state);
        for (name, account) in &self.accounts {
            if let Some(write) = account.find_lost_write() {
                findings.add(
                    Check::DataLost,
                    "",
                    format!("the write of task {write} to {name} is in no copy"),
                );
            }
        }
        for task in state.tasks() {
            let Some(node) = task.node.filter(|id| state.node(*id).is_some()) else { continue };
            if self.started.contains(&task.id) || !platform.is_running(task.id) {
                continue;
            }
            self.started.insert(task.id);
            let volumes = state.volumes_of(task).into_iter().filter_map(|name| state.volume(&name));
            for volume in volumes.filter(|volume| is_written(volume, task, node)) {
                findings.count("writes to volumes");
                let create = || Account { created: volume.created, ..Account::default() };
                let account = self.accounts.entry(volume.name.clone()).or_insert_with(create);
                if let Some(write) = account.write(node, task.id) {
                    let detail = format!(
                        "{} runs on {} without the write of task {write} to {}",
                        state.task_name(task),
                        state.node_name(node),
                        volume.name
                    );
                    findings.add(Check::DataLost, "", detail);
                }
            }
        }
    }

    fn delete_copies(&mut self, state: &State) {
        self.accounts.retain(|name, account| {
            let exists = state
                .volume(name)
                .is_some_and(|volume| !volume.removing && volume.created == account.created);
            account.copies.retain(|id, writes| match state.node(*id) {
                _ if !exists => false,
                Some(node) => !node.volumes.to_delete.contains_key(name),
                None => {
                    account.confirmed.retain(|write| !writes.contains(write));
                    false
                }
            });
            exists || !name.contains(PREVIEW_MARK)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_data_of_a_preview_may_go_with_its_volume() {
        let mut ledger = Ledger::default();
        for name in ["shop_data".to_owned(), format!("shop{PREVIEW_MARK}fix_data")] {
            let account = ledger.accounts.entry(name.into()).or_default();
            assert_eq!((account.write(NodeId(1), TaskId(7)), account.find_lost_write()), (None, None));
        }
        ledger.delete_copies(&State::default());
        let lost = ledger.accounts.iter().map(|(name, account)| (&**name, account.find_lost_write()));
        assert_eq!(Vec::from_iter(lost), [("shop_data", Some(TaskId(7)))]);
    }
}
