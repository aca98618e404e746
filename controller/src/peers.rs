//! The other controllers.
//!
//! * [`transport`]: carries Raft's messages and snapshots
//! * [`status`]: the status reports that controllers exchange each second
//! * `search`: finds controllers whose address has changed

pub(crate) mod search;
pub mod status;
pub mod transport;

use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    raft::leadership::Leadership,
    replica::{PublishedState, Raft},
};
use wharf_model::ids::ControllerId;

/// Handles for the two loops that monitor the peers: the status exchange and the address search.
#[derive(Clone)]
pub(crate) struct PeerMonitor {
    pub(crate) own_id: ControllerId,
    pub(crate) raft: Raft,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) peers: Arc<transport::Peers>,
    pub(crate) statuses: Arc<status::PeerStatuses>,
    pub(crate) search: Arc<search::PeerSearch>,
}
