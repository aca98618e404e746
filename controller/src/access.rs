//! Authentication, authorization and the audit trail: everything between a client's call and the replicated
//! state.
//!
//! * [`gate`]: identifies the caller of each gRPC call, and forwards the call to the leader if necessary
//! * `call`: checks each command against roles, permits and quotas; `write_request`: idempotent writes
//! * `requester`: the part of a call that checks and plans need
//! * `views`: the objects that a client may read; `readable`: the stacks whose past it may read
//! * `audit`, `traces`: record what clients do
//! * `delegation`: a client with which the leader acts for a user
//! * `command_owners`: the users whose commands run in containers
//! * `outgoing`: the servers that a user may have a controller call
//! * `database_starts`: lets the servers of databases start one after the other
//! * `holders`: revocation and use of certificates; `renew`: renewal of this controller's certificates

pub(crate) mod audit;
mod call;
pub(crate) mod command_owners;
mod database_starts;
pub(crate) mod delegation;
pub mod gate;
pub(crate) mod holders;
pub(crate) mod outgoing;
pub(crate) mod readable;
pub(crate) mod renew;
mod requester;
mod traces;
pub(crate) mod views;
pub(crate) mod write_request;

pub(crate) use call::{Call, ResponseStream, refuse};
pub use requester::Requester;
pub(crate) use write_request::write;
