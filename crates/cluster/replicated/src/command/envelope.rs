//! Entries of the log.

use super::Command;
use serde::{Deserialize, Serialize};
use wharf_model::{
    AuditEntry,
    ids::{RequestId, Timestamp},
};

/// Command as stored in the log, with the proposer's time and the client's request id if a client sent it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// Time of the leader's clock. An earlier time does not set the state's time back.
    pub at: Timestamp,
    /// Id of the client's request. A retry with the same id changes nothing and gets the first response.
    pub request: Option<RequestId>,
    /// Change of the state.
    pub command: Command,
    /// Entry for the audit log, which is recorded with the command's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditEntry>>,
}
