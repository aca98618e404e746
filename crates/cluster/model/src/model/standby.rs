//! Data types for the asynchronous replication of volumes.
//!
//! The *writer* is the node whose tasks use a volume. In each *round*, it sends the changes to the *standby*
//! node. A *handover* swaps the roles after a last round, and loses nothing. A *takeover* replaces a lost
//! writer once its lease has expired, and loses the writes since the last round. In both cases, the standby
//! is *promoted* to the writer. `wharf_leader::standby` has the protocol.

use super::is_default;
use crate::ids::{Millis, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, ops::Range, sync::Arc};

/// Declared settings of a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyPolicy {
    /// Longest time of writes that an automatic failover may lose.
    pub max_loss: Millis,
}

impl StandbyPolicy {
    /// Smallest valid `max_loss`. It is the length of the lease, so each failover then needs consent.
    pub const MIN_LOSS: Millis = Millis::from_secs(15);
}

impl Default for StandbyPolicy {
    fn default() -> Self {
        StandbyPolicy { max_loss: Millis::from_mins(1) }
    }
}

/// Leader's instruction to the nodes of a standby unit, which tells them their roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyOrder {
    /// Id of the unit. It is never used again.
    pub unit: Arc<str>,
    /// Rises with each change of this order.
    pub version: u64,
    /// Rises when the writer or the standby changes, or a volume joins. A copy counts only in its epoch.
    pub epoch: u64,
    /// Node whose tasks use the volumes.
    pub writer: NodeId,
    /// Node that keeps the copy; `None` if no node is suitable.
    pub standby: Option<NodeId>,
    /// Progress of a change of the writer.
    pub phase: StandbyPhase,
}

/// Progress of a change of the writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyPhase {
    /// The writer stays.
    #[default]
    Steady,
    /// The writer stops its tasks, and sends a last round.
    Handover,
    /// Nobody renews the writer's lease, and the standby waits for its end.
    Takeover,
}

/// Replicated record of a unit. All its volumes have the same record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// Roles of the nodes.
    pub order: StandbyOrder,
    /// Time of the last change of the order.
    pub since: Timestamp,
    /// True if the standby has a complete copy of this epoch.
    pub has_copy: bool,
    /// True if a standby has ever had a copy of these volumes. From then on, a writer without their data must
    /// not create them.
    pub was_copied: bool,
    /// Volumes that have joined since the last confirmed copy. `was_copied` does not apply to them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub joining: BTreeSet<Arc<str>>,
    /// True if a user has accepted any loss for the present takeover.
    pub is_forced: bool,
    /// Present while the copy is too old. The age of a healthy copy is not replicated, because it changes
    /// with each round.
    pub delay: Option<StandbyDelay>,
    /// Further node that renews the writer's lease.
    #[serde(default, skip_serializing_if = "is_default")]
    pub arbiter: Option<StandbyArbiter>,
    /// Last round of a standby, as of the last time when a node was silent or the roles changed. The writer's
    /// data has to descend from it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub known_round: Option<KnownRound>,
}

/// Round that a standby has reported as its copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRound {
    /// Epoch in which the standby has got it.
    pub epoch: u64,
    /// Time in its name, by the writer's clock.
    pub time: Timestamp,
}

/// Node without the data of a unit that renews the writer's lease, and for which a takeover waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyArbiter {
    /// The node.
    pub node: NodeId,
    /// True if the writer is not to ask it any more, but may not know that yet.
    pub is_dismissed: bool,
}

/// Facts about a copy that is too old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyDelay {
    /// Time of this record.
    pub recorded: Timestamp,
    /// Time of the copy's data, if the leader knows it.
    pub copied: Option<Timestamp>,
    /// Time span of the writes that a failover would lose, if the writer is lost, and the failover waits for
    /// a user's consent.
    pub loss: Option<Millis>,
    /// Cause, for users.
    pub reason: String,
    /// Kind of the cause.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: Option<DelayCause>,
}

/// Cause of a [`StandbyDelay`]. Of several causes, the first of this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelayCause {
    /// The writer has found that the copy differs from the data.
    BadCopy,
    /// The writer is lost, or cannot use its data.
    WriterLost,
    /// The standby does not answer.
    StandbyAbsent,
    /// This node, the writer or the standby, reports an error.
    NodeError(NodeId),
    /// A round, or the first copy, takes long.
    SlowRound,
}

/// Change of the writer without a last round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// Time of the change.
    pub at: Timestamp,
    /// Name of the previous writer.
    pub from: String,
    /// Name of the new writer.
    pub to: String,
    /// Time of the data with which the new writer has started.
    pub copied: Timestamp,
    /// Time from then to the end of the previous writer's lease.
    pub loss: Millis,
    /// Name of the snapshot in which the previous writer keeps its data when it returns.
    pub snapshot: String,
    /// True if the previous writer had older data than the new one, so that `loss` says nothing about its
    /// data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_outdated: bool,
}

impl Failover {
    /// Returns the seconds of writes that may be lost.
    #[must_use]
    pub fn count_lost_seconds(&self) -> u64 {
        count_lost_seconds(self.loss)
    }
}

/// Returns the seconds of writes that a failover may lose, if the writer's lease ends `loss` after the copy.
/// The kill of its tasks can take another second.
#[must_use]
pub fn count_lost_seconds(loss: Millis) -> u64 {
    loss.0.div_ceil(1000) + 1
}

/// Past writers of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyHistory {
    /// Last failovers, the oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub failovers: Vec<Arc<Failover>>,
    /// Former writers and former standbys. They may have snapshots, which are deleted with the volume.
    #[serde(skip_serializing_if = "is_default")]
    pub former_nodes: BTreeSet<NodeId>,
    /// True if the volume's unit was dissolved when the cluster was restored from a backup, and the volume
    /// has been assigned to no node or unit since. It must not start empty.
    #[serde(skip_serializing_if = "is_default")]
    pub expects_data: bool,
    /// Order of the unit that a recovery has dissolved, until the volume is in a unit again.
    #[serde(skip_serializing_if = "is_default")]
    pub ended_order: Option<Arc<StandbyOrder>>,
    /// Epochs whose copies had to be saved. It does not change from feature level 8 on.
    #[serde(skip_serializing_if = "is_default")]
    pub abandoned_epochs: Range<u64>,
    /// Data that the volume has left last, from its first failover on.
    #[serde(skip_serializing_if = "is_default")]
    pub left_last: Option<Arc<LeftData>>,
}

/// Place in which a node keeps its data after a volume has left that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftData {
    /// The node.
    pub node: NodeId,
    /// Name of the snapshot; empty if the volume was in no unit, so that the data stays in its directory.
    pub snapshot: String,
}

/// Change of a unit that the leader proposes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum StandbyChange {
    /// Makes these volumes of one node a unit. It continues the unit of the first volume that has one.
    Group { volumes: Vec<Arc<str>> },
    /// Takes a volume out of its unit.
    Leave { volume: Arc<str> },
    /// Takes a step, unless the order has another version by now.
    Step { unit: Arc<str>, version: u64, step: StandbyStep },
}

/// Step in the life of a unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum StandbyStep {
    /// Makes this node the standby.
    Choose(NodeId),
    /// Records that the standby has its first copy.
    ConfirmCopy,
    /// Records that the copy is too old, or is recent again.
    RecordDelay(Option<StandbyDelay>),
    /// Begins a handover.
    HandOver,
    /// Begins a takeover.
    TakeOver,
    /// Gives up a handover or a takeover.
    Resume,
    /// Makes the standby the writer. The fields are the same as in [`Failover`], and have no meaning in a
    /// handover.
    Promote { copied: Timestamp, loss: Millis },
    /// Makes this node the arbiter.
    ChooseArbiter(NodeId),
    /// Tells the writer not to ask the arbiter any more.
    DismissArbiter,
    /// Records that the writer has stored the dismissal.
    ForgetArbiter,
    /// Records the last round of the standby.
    RecordRound(KnownRound),
}

/// Returns the name of the snapshot in which a node keeps the data that it had in an epoch.
#[must_use]
pub fn format_kept_snapshot_name(epoch: u64) -> String {
    format!("{KEPT_PREFIX}{}", format_epoch(epoch))
}

/// Beginning of the name under which a former writer keeps its data. It is stored on the disks of nodes.
pub const KEPT_PREFIX: &str = "before-failover-";
/// A recovery skips to a multiple of this number, which leaves epochs with 18 digits.
const EPOCH_BLOCK: u64 = 1 << 22;
const BLOCK_RADIX: u32 = 36;

/// Returns an epoch as a part of a name: `57`, or after a recovery block and rest, as in `eir3k2a.57`.
pub(crate) fn format_epoch(epoch: u64) -> String {
    if epoch <= u64::from(u32::MAX) {
        return epoch.to_string();
    }
    let mut text = format!(".{}", epoch % EPOCH_BLOCK);
    let mut block = epoch / EPOCH_BLOCK;
    while block > 0 {
        let digit = u32::try_from(block % u64::from(BLOCK_RADIX)).unwrap_or_default();
        text.insert(0, char::from_digit(digit, BLOCK_RADIX).unwrap_or('0'));
        block /= u64::from(BLOCK_RADIX);
    }
    text
}

/// Reads the result of `format_epoch`, or the decimal number that old stored names have for any epoch.
pub(crate) fn parse_epoch(text: &str) -> Option<u64> {
    let epoch: u64 = match text.split_once('.') {
        Some((block, rest)) => {
            let first = u64::from_str_radix(block, BLOCK_RADIX).ok()?.checked_mul(EPOCH_BLOCK)?;
            first.checked_add(rest.parse().ok()?)?
        }
        None => text.parse().ok()?,
    };
    [format_epoch(epoch), epoch.to_string()].iter().any(|name| name == text).then_some(epoch)
}
