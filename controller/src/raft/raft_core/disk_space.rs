//! Handles a nearly full disk under the Raft log: rejects new commands before writing fails, and transfers
//! leadership.

use ::raft::StateRole;

use super::RaftCore;
use crate::raft::disk_space::DiskSpace;
use crate::raft::reply::ProposeError;
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::Store;

/// Ticks between two leadership transfers because of low disk space, by default one minute. Such transfers do
/// not help if all disks are nearly full.
const TRANSFER_INTERVAL_TICKS: u64 = 1200;

/// Last known state of the disk.
#[derive(Default)]
pub(super) struct DiskSpaceState {
    /// Disk space, if it is too low for new changes.
    low: Option<DiskSpace>,
    /// Tick before which leadership is not transferred again because of low disk space.
    next_transfer: u64,
}

impl DiskSpaceState {
    /// Returns the free space in bytes if it is too low.
    pub(super) fn low_free_bytes(&self) -> Option<u64> {
        self.low.map(|space| space.free)
    }

    /// Returns an error if the free space is too low for new changes.
    pub(super) fn check(&self) -> Result<(), ProposeError> {
        self.low.map_or(Ok(()), |space| Err(ProposeError::NoSpace { free: space.free }))
    }
}

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Sets the current disk space, or `None` if it is unknown. While it is low, new commands are rejected,
    /// and a leader transfers leadership to a voter that may have more space. Raft's own writes continue.
    pub fn set_disk_space(&mut self, space: Option<DiskSpace>) {
        let low = space.filter(DiskSpace::is_low);
        let previously_low = self.disk_space.low;
        match (low, previously_low) {
            (Some(space), None) => {
                let mib = space.free >> 20;
                tracing::warn!(
                    free_mib = mib,
                    "the disk is nearly full; rejecting new changes until space is freed"
                );
            }
            (None, Some(_)) => tracing::info!("the disk has enough free space again; accepting changes"),
            _ => {}
        }
        self.disk_space.low = low;
        if low.is_some() {
            self.transfer_for_disk_space();
        }
    }

    /// Transfers leadership to another voter, if this replica leads, is not transferring it already, and has
    /// not tried that within `TRANSFER_INTERVAL_TICKS`.
    fn transfer_for_disk_space(&mut self) {
        let can_transfer =
            self.raw.raft.state == StateRole::Leader && self.raw.raft.lead_transferee.is_none();
        if !can_transfer || self.now < self.disk_space.next_transfer {
            return;
        }
        let Some(successor) = self.find_best_successor() else { return };
        self.disk_space.next_transfer = self.now + TRANSFER_INTERVAL_TICKS;
        tracing::warn!(
            controller = successor,
            "transferring leadership to a controller that may have more disk space"
        );
        let report = move |result| {
            if let Err(error) = result {
                tracing::warn!(%error, "cannot transfer leadership");
            }
        };
        self.transfer_leader(successor, Box::new(report));
    }
}
