//! Converts the messages about standbys, which are copies of volumes on other nodes for a failover.
//!
//! For each standby unit, the leader sends an *order*, which names the node that writes to the volumes
//! (`writer`) and the node that keeps the copy (`standby`). The nodes answer with *reports*. A *leftover* is
//! the copy that remains on a former standby.
//!
//! The messages for orders and reports have more fields than the model's types, such as the names of the
//! volumes. The conversions leave these empty, and the sender fills them in.

use super::Invalid;
use crate::{limits::reject_if, v1};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_model::{
    CopyRole, StandbyOrder, StandbyPhase, StandbyPolicy, VolumeCopy,
    fencing::{Leftover, MAX_ANCESTORS, Report},
    ids::{Millis, NodeId, TaskId, Timestamp, to_millis},
};

/// Largest length of a node's error in characters. It is limited because the leader may write the error to
/// the Raft log.
const MAX_ERROR_CHARS: usize = 500;

impl TryFrom<v1::StandbyPolicy> for StandbyPolicy {
    type Error = Invalid;

    fn try_from(v1::StandbyPolicy { max_loss }: v1::StandbyPolicy) -> Result<Self, Invalid> {
        let max_loss = Millis(max_loss);
        reject_if(max_loss < StandbyPolicy::MIN_LOSS, "standby.max_loss", "must be at least 15s")?;
        Ok(StandbyPolicy { max_loss })
    }
}

impl From<StandbyPolicy> for v1::StandbyPolicy {
    fn from(StandbyPolicy { max_loss }: StandbyPolicy) -> Self {
        v1::StandbyPolicy { max_loss: max_loss.0 }
    }
}

impl From<&StandbyOrder> for v1::StandbyOrder {
    fn from(order: &StandbyOrder) -> Self {
        let phase = match order.phase {
            StandbyPhase::Steady => v1::StandbyPhase::Steady,
            StandbyPhase::Handover => v1::StandbyPhase::Handover,
            StandbyPhase::Takeover => v1::StandbyPhase::Takeover,
        };
        v1::StandbyOrder {
            unit: order.unit.to_string(),
            version: order.version,
            epoch: order.epoch,
            writer: order.writer.0,
            standby: order.standby.map(|node| node.0),
            phase: phase.into(),
            ..v1::StandbyOrder::default()
        }
    }
}

impl TryFrom<&v1::StandbyOrder> for StandbyOrder {
    type Error = Invalid;

    fn try_from(message: &v1::StandbyOrder) -> Result<Self, Invalid> {
        // Nodes use the unit's id and the volumes' names in file paths, so both are checked.
        let is_id = !message.unit.is_empty() && message.unit.chars().all(|c| c.is_ascii_digit() || c == '-');
        reject_if(!is_id, "unit", "is no id of a unit")?;
        message.volumes.iter().try_for_each(|name| super::check_stored_volume_name(name))?;
        let phase = match v1::StandbyPhase::try_from(message.phase) {
            Ok(v1::StandbyPhase::Steady) => StandbyPhase::Steady,
            Ok(v1::StandbyPhase::Handover) => StandbyPhase::Handover,
            Ok(v1::StandbyPhase::Takeover) => StandbyPhase::Takeover,
            Err(_) => return Err(Invalid::new("phase", "is unknown: upgrade the node")),
        };
        Ok(StandbyOrder {
            unit: message.unit.as_str().into(),
            version: message.version,
            epoch: message.epoch,
            writer: NodeId(message.writer),
            standby: message.standby.map(NodeId),
            phase,
        })
    }
}

impl From<Report> for v1::StandbyReport {
    fn from(report: Report) -> Self {
        v1::StandbyReport {
            version: report.version,
            epoch: report.epoch,
            awaits_promotion: report.awaits_promotion,
            lacks_data: report.lacks_data,
            is_sealed: report.is_sealed,
            has_bad_copy: report.has_bad_copy,
            has_fenced: report.has_fenced,
            has_outlasted_grants: report.has_outlasted_grants,
            has_released: report.has_released,
            is_unchecked: report.is_unchecked,
            copy_age: report.copy_age.map(to_millis),
            round_time: report.round_time.map(|time| time.0),
            silence: report.silence.map(to_millis),
            blocking_tasks: report.blocking_tasks.iter().map(|task| task.0).collect(),
            error: report.error,
            ..v1::StandbyReport::default()
        }
    }
}

impl From<&v1::StandbyReport> for Report {
    fn from(message: &v1::StandbyReport) -> Self {
        Report {
            version: message.version,
            epoch: message.epoch,
            awaits_promotion: message.awaits_promotion,
            lacks_data: message.lacks_data,
            is_sealed: message.is_sealed,
            has_bad_copy: message.has_bad_copy,
            has_fenced: message.has_fenced,
            has_outlasted_grants: message.has_outlasted_grants,
            has_released: message.has_released,
            is_unchecked: message.is_unchecked,
            copy_age: message.copy_age.map(Duration::from_millis),
            round_time: message.round_time.map(Timestamp),
            silence: message.silence.map(Duration::from_millis),
            blocking_tasks: message.blocking_tasks.iter().copied().map(TaskId).collect(),
            error: message.error.chars().take(MAX_ERROR_CHARS).collect(),
        }
    }
}

impl From<Leftover> for v1::StandbyLeftover {
    fn from(leftover: Leftover) -> Self {
        match leftover {
            Leftover::Keep => v1::StandbyLeftover::Keep,
            Leftover::Save => v1::StandbyLeftover::Save,
            Leftover::Discard => v1::StandbyLeftover::Discard,
        }
    }
}

impl From<v1::StandbyLeftover> for Leftover {
    fn from(message: v1::StandbyLeftover) -> Self {
        match message {
            v1::StandbyLeftover::Keep => Leftover::Keep,
            v1::StandbyLeftover::Save => Leftover::Save,
            v1::StandbyLeftover::Discard => Leftover::Discard,
        }
    }
}

impl v1::CopyReports {
    /// Largest number of the copies of a node that the leader writes to the Raft log.
    const MAX_COPIES: usize = 2000;
    /// Largest length of the name of a round or a unit.
    const MAX_NAME_BYTES: usize = 64;

    /// Returns the copies by volume. Invalid ones are left out, so that they do not hide the others.
    #[must_use]
    pub fn group_by_volume(self) -> BTreeMap<Arc<str>, Vec<VolumeCopy>> {
        let mut copies = BTreeMap::<Arc<str>, Vec<VolumeCopy>>::new();
        for report in self.copies.into_iter().take(Self::MAX_COPIES) {
            let v1::CopyReport { volume, role, snapshot, time, epoch, unit, is_outdated, ancestors } = report;
            let Some(role) = CopyRole::parse(&role) else { continue };
            let has_valid_snapshot = match role {
                CopyRole::Live | CopyRole::Standby => snapshot.is_empty(),
                CopyRole::Former | CopyRole::Snapshot => super::check_snapshot_name(&snapshot).is_ok(),
            };
            let is_small = ancestors.len() <= MAX_ANCESTORS
                && ancestors.iter().chain([&unit]).all(|name| name.len() <= Self::MAX_NAME_BYTES);
            if has_valid_snapshot && is_small && super::check_stored_volume_name(&volume).is_ok() {
                let time = time.map(Timestamp);
                let copy = VolumeCopy { role, snapshot, time, epoch, unit, is_outdated, ancestors };
                copies.entry(volume.into()).or_default().push(copy);
            }
        }
        copies
    }
}

impl v1::StandbyStatus {
    /// Describes the standby for a list of volumes: `a2 (standby, 3s old)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let v1::StandbyStatus { node, state, age, .. } = self;
        if node.is_empty() {
            return "(no standby)".to_owned();
        }
        let mut details = vec!["standby".to_owned()];
        if state != "ready" {
            details.push(state.clone());
        }
        if let Some(age) = age {
            details.push(format!("{}s old", age / 1000));
        }
        format!("{node} ({})", details.join(", "))
    }
}
