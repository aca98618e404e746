//! Lets a writer outlive the reboot of a machine that has both its standby and a needed controller, which
//! are the two sources of its lease. The rules are in `wharf_standby::Member`.
//!
//! ```text
//! writer                        standby
//!                               stores that its copy counts no more, and refuses rounds until it exits
//! Ask                   ->
//!                       <-      Release
//! stores that it needs no lease
//! Release               ->
//!                       <-      Done; the agent exits
//! ```
//!
//! The writer needs a lease again before it completes its next round, which gives the standby its right to
//! take over back. A round that has begun before the release is given up instead.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{sleep, timeout};
use wharf_runtime::lease::read_clock;
use wharf_standby::{Release, Role};

use super::unit::Unit;
use super::{POLL_INTERVAL, Standbys};
use crate::error::format_error;

/// Longest time for which a machine that shuts down waits until the writers have stored their release.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Unit {
    /// Gives up the right of this standby to take over, if the leader has asked for that. Returns whether it
    /// did.
    async fn release_writer(&self) -> Result<bool> {
        // Rounds are stored under the same lock, so none can slip in between.
        let change = self.change(|record| {
            let copy_epoch = record.find_copy_epoch();
            let is_released = record.wanted.role == Role::Standby { releases_writer: true }
                && record.member.release_writer();
            if is_released {
                record.held.copy_epoch = copy_epoch;
                self.status.lock().release = Some(Release::Begun);
            }
            is_released
        });
        let is_released = change.await?;
        if is_released {
            self.status.lock().release = Some(Release::Stored);
        }
        Ok(is_released)
    }

    /// Ends the lease of this writer, after its standby has answered a request of the time `sent_at` with a
    /// release.
    pub(super) async fn accept_release(&self, epoch: u64, sent_at: Duration) -> Result<()> {
        let change = self.change(|record| {
            // The answer may be late, and the next agent of the standby may have stored a round since.
            let mut status = self.status.lock();
            let is_latest = status.lease_required_at.is_none_or(|time| time < sent_at);
            let is_accepted = is_latest && record.member.accept_release(epoch);
            if is_accepted {
                status.released_at = Some(read_clock());
            }
            is_accepted
        });
        ensure!(change.await?, "its release is out of date");
        Ok(())
    }
}

impl Standbys {
    /// Releases the writers of which this node is the standby. The agent must exit afterwards.
    pub(crate) async fn release_writers(&self) {
        let release = async {
            let mut released = Vec::new();
            for unit in self.list_units() {
                match unit.release_writer().await {
                    Ok(true) => released.push(unit),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(
                            unit = unit.id,
                            error = format_error(&error),
                            "cannot release a writer"
                        );
                    }
                }
            }
            while released.iter().any(|unit| unit.status.lock().release != Some(Release::Accepted)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(TIMEOUT, release).await.is_err() {
            tracing::warn!("some writers of volumes still need a lease while their standby is away");
        }
    }
}

#[cfg(test)]
mod tests {
    use wharf_model::{StandbyOrder, ids::NodeId};
    use wharf_runtime::lease::read_deadline;

    use super::*;

    #[tokio::test]
    async fn a_release_and_a_round_that_overlap_do_not_undo_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let unit = Unit::new("1-1", directory.path(), &directory.path().join("leases"));
        let is_unlimited = || read_deadline(&directory.path().join("leases/1-1")) == Some(Duration::MAX);
        let writer = NodeId(1);
        let order = StandbyOrder { version: 1, writer, standby: Some(NodeId(2)), ..StandbyOrder::default() };
        unit.change(|record| record.member.follow(writer, &order)).await.unwrap();
        let before_round = read_clock();
        unit.require_lease(order.epoch, before_round).await.unwrap();
        assert!(unit.accept_release(order.epoch, before_round).await.is_err() && !is_unlimited());
        let before_release = read_clock();
        unit.accept_release(order.epoch, read_clock() + POLL_INTERVAL).await.unwrap();
        assert!(is_unlimited());
        assert!(unit.require_lease(order.epoch, before_release).await.is_err() && is_unlimited());
        unit.require_lease(order.epoch, read_clock() + POLL_INTERVAL).await.unwrap();
        assert!(unit.has_lease() && !is_unlimited());
    }
}
