//! Steps that drain and remove a node.

mod dns_withdrawal;
pub(crate) mod drain;
pub(crate) mod drain_progress;
pub(crate) mod evacuation;
pub(crate) mod registry_identity;
pub(crate) mod removal;
