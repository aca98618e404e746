//! Calls to a CSI driver, and their effects on the replicated record of the volume.
//!
//! A call can take effect although its response is lost, or the leader fails. So the record is written twice:
//!
//! 1. `record_start`, before the call, notes what may have to be undone, such as `needs_detach`.
//! 2. `record_result`, after the call, notes what is now certain, or why the call has failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{
    CsiAttachment, CsiCopyState, CsiHandle, CsiObject, CsiOrigin, CsiRefusal, CsiVolume, Topology,
    ids::{NodeId, TaskId, Timestamp},
};

/// Time for which tasks avoid a node after the driver has reported a lack of capacity there.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// Idempotent request to a plugin, that is, to a container of the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Purpose for users, such as `attach it to a1`. No two calls of a plan have the same one.
    pub purpose: String,
    /// Node whose agent makes the call.
    pub node: NodeId,
    /// Task and process id of the plugin. `None` only for `Unmount` on a node without a plugin, whose agent
    /// then confirms that nothing is mounted.
    pub plugin: Option<(TaskId, u32)>,
    /// Name under which the volume or snapshot is requested from the driver.
    pub key: String,
    /// Id that the driver has given to the volume or snapshot; empty if the call creates it.
    pub id: String,
    /// Context of the volume, for attaching and mounting.
    pub context: BTreeMap<String, String>,
    /// Work to do.
    pub action: Action,
}

/// Work of a call. `node` is the node of an attachment, and `node_id` the driver's id of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum Action {
    /// Creates a volume or a snapshot in `place`, a topology such as a zone. `for_node` is a node in this
    /// place whose task waits for the volume.
    Create { origin: CsiOrigin, place: Topology, for_node: Option<NodeId> },
    /// Deletes a volume or a snapshot.
    Delete { origin: CsiOrigin },
    /// Attaches the volume to a node.
    Attach { node: NodeId, node_id: String },
    /// Stages and publishes the volume on the node of the call, and lets `tasks` use it. `context` comes from
    /// `Attach`.
    Mount { context: BTreeMap<String, String>, tasks: BTreeSet<TaskId> },
    /// Unpublishes and unstages the volume on the node of the call.
    Unmount,
    /// Detaches the volume from a node. With `may_be_gone`, the driver need not know the volume or the node
    /// any more.
    Detach { node: NodeId, node_id: String, may_be_gone: bool },
}

/// Failure of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// Meaning for the next steps.
    pub kind: ErrorKind,
    /// Reason, for users.
    pub message: String,
}

/// Meaning of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The call may have had its effect, and may succeed later.
    Temporary,
    /// The driver does not know the volume, the snapshot or the node.
    NotFound,
    /// The storage is full, or the node has its largest number of volumes.
    NoRoom,
    /// The same call would fail again.
    Permanent,
    /// The driver has the object already, with other settings. The same call would fail again.
    Exists,
}

impl Call {
    /// Records that the call may take effect. The changed record must be stored before the call is made.
    pub fn record_start(&self, csi: &mut CsiVolume) {
        match &self.action {
            Action::Create { place, .. } => {
                self.change_object(csi, |object| object.requested = Some(place.clone()));
            }
            Action::Delete { .. } => {}
            Action::Attach { node, .. } => {
                change_attachment(csi, *node, |attachment| attachment.needs_detach = true);
            }
            Action::Mount { .. } => {
                change_attachment(csi, self.node, |attachment| attachment.needs_unmount = true);
            }
            Action::Unmount => change_attachment(csi, self.node, |attachment| attachment.mounted_by = None),
            Action::Detach { node, .. } => {
                change_attachment(csi, *node, |attachment| attachment.is_leaving = true);
            }
        }
    }

    /// Records the result of the call.
    pub fn record_result(&self, csi: &mut CsiVolume, result: &Result<CsiHandle, CallError>, now: Timestamp) {
        match result {
            Ok(answer) => self.record_success(csi, answer),
            Err(error) if error.kind == ErrorKind::NotFound && self.is_done_if_missing() => {
                self.record_success(csi, &CsiHandle::default());
            }
            Err(error) => self.record_failure(csi, error, now),
        }
    }

    fn is_done_if_missing(&self) -> bool {
        matches!(self.action, Action::Delete { .. } | Action::Detach { may_be_gone: true, .. })
    }

    fn record_success(&self, csi: &mut CsiVolume, answer: &CsiHandle) {
        csi.failures.remove(&self.purpose);
        match &self.action {
            Action::Create { .. } => self.change_object(csi, |object| object.handle = Some(answer.clone())),
            Action::Delete { .. } => {
                self.change_object(csi, |object| {
                    object.requested = None;
                    object.handle = None;
                });
            }
            Action::Attach { node, .. } => {
                change_attachment(csi, *node, |attachment| attachment.context = Some(answer.context.clone()));
            }
            Action::Mount { tasks, .. } => change_attachment(csi, self.node, |attachment| {
                // A task that was added to the attachment during the call is unknown to the agent. Leaving
                // `mounted_by` empty causes another `Mount` call for it.
                let covers_all_tasks = attachment.tasks.is_subset(tasks);
                attachment.mounted_by = if covers_all_tasks { self.plugin } else { None };
            }),
            Action::Unmount => {
                change_attachment(csi, self.node, |attachment| attachment.needs_unmount = false);
            }
            Action::Detach { node, .. } => {
                change_attachment(csi, *node, |attachment| {
                    attachment.needs_detach = false;
                    attachment.context = None;
                });
            }
        }
    }

    /// Stores the error for users. If the driver lacks capacity for a node, tasks avoid that node for a
    /// while.
    fn record_failure(&self, csi: &mut CsiVolume, error: &CallError, now: Timestamp) {
        let reason = || error.message.clone();
        csi.failures.insert(self.purpose.clone(), reason());
        // The node for which the call was made, if it was to create or attach the volume.
        let affected_node = match &self.action {
            // An earlier request with other settings has created the volume. So `requested` stays set, unlike
            // in the next case, and the volume can be deleted later.
            Action::Create { origin: CsiOrigin::Empty, .. } if error.kind == ErrorKind::Exists => {
                let advice = "an earlier attempt has created it: return to its settings";
                csi.failures.insert(self.purpose.clone(), format!("{} ({advice})", error.message));
                None
            }
            // The CSI specification says that after these errors nothing was created, so there is nothing to
            // delete later. `NotFound` here refers to the source of the data.
            Action::Create { for_node, .. } if error.kind != ErrorKind::Temporary => {
                self.change_object(csi, |object| {
                    if object.handle.is_none() {
                        object.requested = None;
                    }
                });
                // If the call was for a snapshot or a restore, the job that waits for it must learn of the
                // refusal.
                let copy = csi.copies.values_mut().find(|copy| copy.object.key == self.key);
                if let Some(copy) = copy.filter(|copy| copy.state == CsiCopyState::Pending) {
                    copy.state = CsiCopyState::Refused(reason());
                }
                *for_node
            }
            Action::Attach { node, .. } => Some(*node),
            _ => None,
        };
        if let Some(node) = affected_node
            && error.kind == ErrorKind::NoRoom
        {
            csi.refusals.insert(node, CsiRefusal { reason: reason(), until: now.plus(REFUSAL_TIME) });
        }
    }

    fn change_object(&self, csi: &mut CsiVolume, change: impl FnOnce(&mut CsiObject)) {
        if let Some(object) = csi.find_object_mut(&self.key) {
            change(object);
        }
    }
}

fn change_attachment(csi: &mut CsiVolume, node: NodeId, change: impl FnOnce(&mut CsiAttachment)) {
    if let Some(attachment) = csi.attachments.get_mut(&node) {
        change(attachment);
    }
}
