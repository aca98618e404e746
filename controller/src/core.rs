//! The handle of a running controller. Higher layers read the state and propose commands through it.
//!
//! * [`propose`]: writes; [`leader_clock`]: the time that their commands carry; `read_batches`: reads
//! * [`vault`]: the key that encrypts secrets; `authority`: the CA; `credentials`: own certificates
//! * `extensions`: the state that higher layers attach to [`Core`]

pub(crate) mod authority;
pub(crate) mod credentials;
mod extensions;
pub mod leader_clock;
pub mod propose;
pub(crate) mod read_batches;
pub mod vault;

pub(crate) use extensions::{Extension, Extensions};

use std::{ops::Deref, sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Status, service::Routes};

use crate::{
    base::{data_dir::DataDir, settings::Timings},
    core::{propose::Proposer, vault::Vault},
    peers::{search::PeerSearch, status::PeerStatuses, transport::Peers},
    raft::{
        ReadError,
        leadership::{LeaderTimeout, Leadership},
    },
    replica::{PublishedState, Raft, View},
};
use wharf_model::{ids::ControllerId, level::Level};

/// Delay before a read is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// State that is shared between the parts of a running controller. It dereferences to [`CoreFields`].
///
/// The trait object hides the types of the fields, only to speed up builds. Otherwise, the compiler would
/// check for each request handler whether all fields are `Send` and `Sync`, which takes a third of its time
/// for this crate.
pub struct Core(Box<dyn Deref<Target = CoreFields> + Send + Sync>);

impl Deref for Core {
    type Target = CoreFields;

    fn deref(&self) -> &CoreFields {
        &self.0
    }
}

impl From<CoreFields> for Core {
    fn from(fields: CoreFields) -> Self {
        // The inner box implements `Deref<Target = CoreFields>`. The outer box turns it into the trait
        // object.
        Core(Box::new(Box::new(fields)))
    }
}

/// Fields of [`Core`].
pub struct CoreFields {
    /// Id of this controller.
    pub id: ControllerId,
    /// Address at which other machines reach this controller, `host:port`.
    pub advertise: String,
    /// Highest feature level that this controller supports or is allowed to use.
    pub max_feature_level: Level,
    /// Handle of the replica.
    pub raft: Raft,
    /// Proposes commands to the replica.
    pub proposer: Proposer,
    pub(crate) reads: read_batches::ReadBatches,
    /// Latest state of the replica.
    pub published: Arc<PublishedState>,
    /// Current leader.
    pub leadership: watch::Receiver<Leadership>,
    /// Limits how long requests wait for a leader.
    pub leader_timeout: LeaderTimeout,
    /// Connections to the other controllers.
    pub peers: Arc<Peers>,
    /// Status reports of the other controllers.
    pub peer_statuses: Arc<PeerStatuses>,
    /// Search for controllers whose address has changed.
    pub(crate) peer_search: Arc<PeerSearch>,
    /// Configurable intervals and timeouts.
    pub timings: Timings,
    /// Cancelled when this controller stops. Ends the tokio tasks that would otherwise run forever.
    pub stopping: CancellationToken,
    /// Key that encrypts secrets.
    pub vault: Vault,
    /// Certificate of this controller.
    pub(crate) own_certificate: credentials::OwnCertificate,
    /// Collector for the traces of deployments.
    pub(crate) traces: Option<Arc<wharf_traces::Exporter>>,
    /// Held from the check of a client's command until it is applied, if the check depends on the state.
    pub(crate) checked_writes: Arc<tokio::sync::Mutex<()>>,
    /// Held while the server of a database starts. Has the log index at the end of the last start.
    pub(crate) database_starts: Arc<tokio::sync::Mutex<u64>>,
    pub(crate) data_dir: DataDir,
    /// Creates the gRPC services that parts of this controller call in the name of a client.
    pub(crate) own_services: fn(&Arc<Core>) -> Routes,
    pub(crate) extensions: Extensions,
}

impl Core {
    /// Returns state of a higher layer that lasts as long as this controller runs.
    pub(crate) fn extension<T: Extension<Core>>(&self) -> &T {
        self.extensions.get(self)
    }

    /// Returns whether this controller is the leader.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.leadership.borrow().leading
    }

    /// Returns a state that contains every write acknowledged before this call, at any controller.
    ///
    /// # Errors
    /// When no leader with a quorum confirms the read in time.
    pub async fn read_latest(&self) -> Result<View, Status> {
        let deadline = self.leader_timeout.deadline();
        // The deadline has already passed if no leader has been known for longer than the timeout.
        if deadline <= Instant::now() {
            return Err(no_leader_error());
        }
        loop {
            match self.reads.read_index().await {
                Ok(_) => {
                    let view = self.published.view();
                    // The state has no controllers until the first command has created the cluster, shortly
                    // after the first election.
                    if view.state.controllers().next().is_some() {
                        return Ok(view);
                    }
                    if Instant::now() + RETRY_DELAY >= deadline {
                        return Err(Status::unavailable(
                            "the cluster is being created; try again in a moment",
                        ));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(ReadError::NoQuorum { .. }) if Instant::now() + RETRY_DELAY < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(refuse_read(&error.to_string())),
            }
        }
    }
}

/// Returns the error of a read without a leader.
#[must_use]
pub fn no_leader_error() -> Status {
    refuse_read("no leader is known")
}

fn refuse_read(reason: &str) -> Status {
    let advice = "; `wharf get --stale` reads this controller's possibly stale data";
    wharf_proto::v1::Cause::advise_option(tonic::Code::Unavailable, reason, advice)
}
