//! Additional steps of restores and of snapshot lists for volumes with a standby (a copy on another node, for
//! failover).
//!
//! After a restore, the standby still has the old data, and must not take over with it. So the restore begins
//! a new *epoch*, which invalidates the standby's copy, and then waits until the restored data is copied.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use super::{Job, JobVolume, job::wait_for_state};
use crate::core::propose::WriteError;
use wharf_model::{NodeState, StandbyStep, ids::NodeId};
use wharf_replicated::{command::Command, state::State};

/// Number of attempts to begin an epoch. The command is rejected if the leader's loop for standbys changes
/// the volume's record between the read and the proposal.
const ATTEMPTS: usize = 3;

/// Returns the command that begins a new epoch with the same standby, if the volume has one.
fn create_new_epoch(state: &State, name: &str) -> Option<Command> {
    // The *order* names the writer and the standby of a *unit*, a group of volumes that are replicated
    // together. Choosing a standby begins a new epoch, even if it is the same node.
    let order = &state.volume(name)?.standby.as_ref()?.order;
    let unit = state.find_standby_unit(&order.unit)?;
    let standby = state.node(order.standby?)?.id;
    Some(Command::Standby { change: unit.create_change(StandbyStep::Choose(standby)) })
}

/// Keeps the standby from taking over with the data from before a restore. Only a copy of the new epoch
/// counts.
pub(super) async fn invalidate_copy(job: &Job, name: &str) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let Some(command) = create_new_epoch(&job.core.published.state(), name) else { return Ok(()) };
        match job.core.proposer.propose_with_retry(command).await {
            Ok(_) => return Ok(()),
            Err(WriteError::Rejected(_)) => {}
            Err(_) => break,
        }
    }
    bail!(
        "{name} is restored on its node, but its standby may still take over with the previous data; try again"
    )
}

/// End of the wait for a standby's copy.
#[derive(PartialEq, Eq)]
enum CopyOutcome {
    Complete,
    /// The volume has no standby, or the copy makes no progress.
    Missing,
}

/// Returns `None` while the standby of a volume is still receiving its copy.
fn check_copy(state: &State, name: &str) -> Option<CopyOutcome> {
    let Some(record) = state.volume(name).and_then(|volume| volume.standby.as_ref()) else {
        return Some(CopyOutcome::Missing);
    };
    if record.has_copy {
        return Some(CopyOutcome::Complete);
    }
    // `delay` is set when the copy has fallen too far behind.
    let is_ready = |id: NodeId| state.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    let is_advancing =
        record.delay.is_none() && is_ready(record.order.writer) && record.order.standby.is_some_and(is_ready);
    if is_advancing { None } else { Some(CopyOutcome::Missing) }
}

/// Waits until the standbys have the restored data, or warns that they do not have it. The tasks start
/// meanwhile.
pub(super) async fn wait_for_copies(job: &Job, volumes: &[JobVolume]) -> Result<()> {
    for volume in volumes {
        let name = volume.name.as_str();
        if job.core.published.state().volume(name).is_none_or(|known| known.standby.is_none()) {
            continue;
        }
        // The copy can take long, so let the tasks start first.
        job.release().await;
        job.send_note(format!("sending the restored data of {name} to its standby"));
        let check = |state: &State| check_copy(state, name).map(Ok);
        let outcome: CopyOutcome = wait_for_state(&job.core, check).await?;
        if outcome == CopyOutcome::Missing {
            job.send_note(format!(
                "warning: {name} cannot fail over until its standby has the restored data"
            ));
        }
    }
    Ok(())
}

/// Sends the user a note for each other node that has snapshots of the volume. They stay on their node after
/// a failover or a move.
pub(super) fn report_former_nodes(job: &Job, volume: &JobVolume) {
    let state = job.core.published.state();
    // The user has already chosen another node.
    if volume.is_elsewhere {
        return;
    }
    let Some(known) = state.volume(&volume.name) else { return };
    let copies = state.list_copies(known);
    let others = copies.iter().filter(|copy| copy.node.id != volume.node && !copy.snapshot.is_empty());
    for node in BTreeSet::from_iter(others.map(|copy| &copy.node.name)) {
        job.send_note(format!(
            "looking only on {1}; to see the snapshots on {node}: wharf volume snapshots {0} --node {node}",
            volume.name,
            state.node_name(volume.node)
        ));
    }
}
