//! Tracks the other controllers: the address, version and feature level that each of them sends when it opens
//! a stream, and the gRPC channels to them.
//!
//! The address of a peer can change, so it has three sources. The first one that has an address is used:
//!
//! 1. `found_addresses`: an address at which the search in `peers/search.rs` has found the peer;
//! 2. `records`: the address that the peer has sent with its latest stream, unless connecting to it has
//!    failed;
//! 3. the table of controllers in the replicated state, which may be outdated, or empty on a controller that
//!    has just joined.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify};
use tokio_util::sync::CancellationToken;
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
    transport::Channel,
};

use super::{error_message::describe_error, link::Link};
use crate::replica::{PublishedState, Raft};
use wharf_identity::{CredentialsCell, DialError, channel, connect, raft_channel};
use wharf_model::{ids::ControllerId, level::Level};
use wharf_proto::v1::{Greeting, raft_api_client::RaftApiClient};

// Metadata with which a controller introduces itself when it opens a stream.
const ADDRESS: &str = "wharf-address";
const VERSION: &str = "wharf-version";
const LEVEL: &str = "wharf-level";
/// Metadata key that marks the rejection of a removed controller.
const REMOVED: &str = "wharf-removed";
/// Longest metadata value that is accepted from a peer.
const MAX_METADATA_BYTES: usize = 300;

/// Version of this program.
pub const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the error for a call to a controller without a known address.
pub(super) fn unknown_address_error(id: ControllerId) -> Status {
    Status::unavailable(format!("the address of controller {id} is not known"))
}

/// Metadata of a peer's latest stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// Address at which other controllers reach it.
    pub address: String,
    /// Program version.
    pub version: String,
    /// Highest feature level that it supports.
    pub level: Level,
    /// True if the stream is still open, so that the peer is still the same process.
    pub connected: bool,
}

/// Data about a peer.
struct PeerRecord {
    info: PeerInfo,
    /// Number of the peer's latest stream. Increases with each stream.
    latest_stream: u64,
    /// True if the address that the peer has sent does not answer.
    is_address_stale: bool,
}

/// The other controllers.
pub struct Peers {
    /// Address at which other machines reach this controller.
    advertise: String,
    /// Highest feature level that this controller supports.
    level: Level,
    credentials: CredentialsCell,
    /// Replicated state with the table of controllers.
    published: Arc<PublishedState>,
    /// This controller's Raft replica, which is notified of lost messages.
    raft: OnceLock<Raft>,
    /// Runtime for shared channels and snapshot transfers.
    runtime: Handle,
    records: Mutex<HashMap<u64, PeerRecord>>,
    /// New addresses at which peers have answered, by id. Each is used until its peer opens a stream.
    found_addresses: Mutex<HashMap<u64, String>>,
    /// Wakes `wait_for_change`.
    info_changed: Notify,
    /// Cancelled when a peer reports that this controller was removed.
    removal: CancellationToken,
    /// Shared channels by controller id, each with the address to which it connects.
    channels: Mutex<HashMap<u64, (String, Channel)>>,
    /// Queues of Raft messages by controller id.
    pub(super) links: Mutex<HashMap<u64, Link>>,
}

impl Peers {
    /// Creates the peers of a controller with the address `advertise` and the highest level `level`. Calls to
    /// peers and snapshot transfers run on the current runtime.
    #[must_use]
    pub fn new(
        advertise: &str,
        level: Level,
        credentials: CredentialsCell,
        published: Arc<PublishedState>,
    ) -> Arc<Self> {
        Arc::new(Peers {
            advertise: advertise.to_owned(),
            level,
            credentials,
            published,
            raft: OnceLock::new(),
            runtime: Handle::current(),
            records: Mutex::default(),
            found_addresses: Mutex::default(),
            info_changed: Notify::new(),
            removal: CancellationToken::new(),
            channels: Mutex::default(),
            links: Mutex::default(),
        })
    }

    /// Sets the replica that is notified of lost messages. Its handle exists only after it has started, so
    /// earlier losses are not reported. Raft repeats the messages anyway.
    pub fn set_replica(&self, raft: Raft) {
        // Only the first call counts; each replica has peers of its own.
        let _ = self.raft.set(raft);
    }

    /// Tells Raft that messages to `peer` were lost.
    pub(super) async fn report_unreachable_to_raft(&self, peer: u64) {
        if let Some(raft) = self.raft.get() {
            raft.report_unreachable(peer).await;
        }
    }

    /// Called when the stream from `peer` has ended. If `peer` is the leader and a new connection to it
    /// fails, this tells Raft that the leader is gone, so that an election starts early.
    ///
    /// The ended stream alone does not prove that: the streams of a running leader end at all followers when
    /// its certificate expires or the CA changes.
    async fn report_lost_leader(&self, peer: u64) {
        let Some(raft) = self.raft.get() else { return };
        let is_leader = raft.status().borrow().leader == Some(peer);
        if is_leader
            && let Some(address) = self.address(peer)
            && let Err(DialError::Unreachable { .. }) = connect(&address, &self.credentials).await
        {
            raft.report_disconnected(peer).await;
        }
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns the shared channel to a controller. It connects on demand and reconnects by itself.
    ///
    /// # Errors
    /// When the address is unknown or invalid.
    pub fn channel(&self, id: u64) -> Result<Channel, Status> {
        let address = self.address(id).ok_or_else(|| unknown_address_error(ControllerId(id)))?;
        let mut channels = self.channels.lock();
        if let Some((known, channel)) = channels.get(&id)
            && *known == address
        {
            return Ok(channel.clone());
        }
        // The channel's background task runs on this runtime, whichever thread calls.
        let _runtime = self.runtime.enter();
        let created =
            channel(&address, &self.credentials).map_err(|error| Status::unavailable(error.to_string()))?;
        channels.insert(id, (address, created.clone()));
        Ok(created)
    }

    /// Creates another channel to a controller, on the current runtime. Raft uses it, so that its messages do
    /// not wait behind other calls.
    pub(super) fn create_channel(&self, address: &str) -> Result<Channel, DialError> {
        raft_channel(address, &self.credentials)
    }

    /// Returns the address of a controller, from the sources that the module comment lists.
    pub(crate) fn address(&self, id: u64) -> Option<String> {
        if let Some(address) = self.found_addresses.lock().get(&id) {
            return Some(address.clone());
        }
        if let Some(record) = self.records.lock().get(&id).filter(|record| !record.is_address_stale) {
            return Some(record.info.address.clone());
        }
        let state = self.published.state();
        state.controller(ControllerId(id)).map(|controller| controller.address.clone())
    }

    /// Uses a new address of a peer, which has answered there.
    pub(crate) fn use_address(&self, id: u64, address: String) {
        self.found_addresses.lock().insert(id, address);
        self.info_changed.notify_one();
    }

    /// Stops using the address `failed` for a peer, because a stream to it has failed, and drops the shared
    /// channel.
    ///
    /// The address that the peer itself has sent is given up only if the replicated table has an address to
    /// use instead.
    pub(super) fn mark_address_stale(&self, id: u64, failed: &str) {
        if self.published.state().controller(ControllerId(id)).is_some()
            && let Some(record) = self.records.lock().get_mut(&id)
            && record.info.address == failed
        {
            record.is_address_stale = true;
        }
        self.found_addresses.lock().retain(|peer, address| {
            let has_failed = *peer == id && address == failed;
            !has_failed
        });
        self.channels.lock().remove(&id);
    }

    /// Adds this controller's address, version and level to a stream's metadata.
    pub(super) fn add_metadata(&self, metadata: &mut MetadataMap) {
        let level = self.level.to_string();
        for (key, value) in [(ADDRESS, self.advertise.as_str()), (VERSION, OWN_VERSION), (LEVEL, &level)] {
            // An address that is invalid in a header is rejected when the controller is configured.
            if let Ok(value) = value.parse() {
                metadata.insert(key, value);
            }
        }
    }

    /// Returns the level that a peer names in a stream's metadata, or the first level if it names none.
    pub(crate) fn read_level(metadata: &MetadataMap) -> Level {
        metadata.get(LEVEL).and_then(|level| level.to_str().ok()?.parse().ok()).map_or(Level::FIRST, Level)
    }

    /// Stores the metadata of a stream that a peer has opened. The peer counts as connected until the result
    /// is dropped. Returns `None` if the address or the version is missing or too long.
    pub(crate) fn register_stream(self: &Arc<Self>, id: u64, metadata: &MetadataMap) -> Option<StreamGuard> {
        let value = |key| metadata.get(key)?.to_str().ok().filter(|value| value.len() <= MAX_METADATA_BYTES);
        let address = value(ADDRESS)?.to_owned();
        let version = value(VERSION)?.to_owned();
        let level = Self::read_level(metadata);
        let reported_info = PeerInfo { address, version, level, connected: true };
        // The peer has just sent its current address, which replaces one that the search has found.
        self.found_addresses.lock().remove(&id);
        let mut records = self.records.lock();
        let previous = records.get(&id);
        let stream_number = previous.map_or(0, |previous| previous.latest_stream) + 1;
        if previous.is_none_or(|previous| previous.info != reported_info || previous.is_address_stale) {
            self.info_changed.notify_one();
        }
        records.insert(
            id,
            PeerRecord { info: reported_info, latest_stream: stream_number, is_address_stale: false },
        );
        Some(StreamGuard { peers: self.clone(), id, stream_number })
    }

    /// Returns the metadata of all known peers, by id.
    #[must_use]
    pub fn infos(&self) -> BTreeMap<u64, PeerInfo> {
        self.records.lock().iter().map(|(id, record)| (*id, record.info.clone())).collect()
    }

    /// Returns the addresses that peers have sent, by id, without the addresses that do not answer. An
    /// address that the search has found replaces the one that the peer has sent.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<u64, String> {
        let found = self.found_addresses.lock().clone();
        let records = self.records.lock();
        let reachable = records.iter().filter(|(_, record)| !record.is_address_stale);
        reachable.map(|(id, record)| (*id, record.info.address.clone())).chain(found).collect()
    }

    /// Rejects a controller that was removed from the cluster, with metadata that tells it so. Call this only
    /// for controllers outside the Raft group: one that is being removed still takes part.
    ///
    /// # Errors
    /// When the controller was removed.
    pub(crate) fn reject_removed(&self, id: ControllerId) -> Result<(), Status> {
        let state = self.published.state();
        // If this controller has just joined, it has no state yet, and cannot know who was removed.
        let has_state = state.controllers().next().is_some();
        // A controller is also missing from the table while it joins. But then the state has not assigned its
        // id yet.
        let was_removed = has_state && state.controller(id).is_none() && state.has_assigned_id(id.0);
        if !was_removed {
            return Ok(());
        }
        let mut rejection =
            Status::permission_denied(format!("controller {id} was removed from the cluster"));
        rejection.metadata_mut().insert(REMOVED, MetadataValue::from_static("yes"));
        Err(rejection)
    }

    /// Checks whether a peer's rejection says that this controller was removed, and if so completes
    /// [`Peers::wait_until_removed`].
    pub(crate) fn check_removal(&self, rejection: &Status) {
        if rejection.metadata().contains_key(REMOVED) {
            self.removal.cancel();
        }
    }

    /// Requests a peer's status report.
    ///
    /// # Errors
    /// When the peer does not answer, a different controller answers at its address, or the peer rejects the
    /// request because this controller was removed (see [`Peers::check_removal`]).
    pub async fn request_status(&self, id: u64) -> Result<Greeting, Status> {
        let channel = self.channel(id)?;
        let status = self.greet(channel).await?;
        if status.id != id {
            return Err(Status::unavailable(format!("controller {} answers there", ControllerId(status.id))));
        }
        Ok(status)
    }

    /// Requests the status report of whichever controller has this address.
    pub(crate) async fn request_status_at(&self, address: &str) -> anyhow::Result<Greeting> {
        let channel = self.create_channel(address)?;
        self.greet(channel).await.map_err(|status| anyhow::anyhow!(describe_error(&status)))
    }

    /// Exchanges status reports: sends this controller's address, and returns the peer's report.
    async fn greet(&self, channel: Channel) -> Result<Greeting, Status> {
        let request = Greeting { address: self.advertise.clone(), ..Greeting::default() };
        Ok(RaftApiClient::new(channel).greet(request).await?.into_inner())
    }

    /// Waits until a peer reports that this controller was removed.
    pub async fn wait_until_removed(&self) {
        self.removal.cancelled().await;
    }

    /// Waits until a peer connects, opens a stream with different metadata, or is found at a new address.
    /// Supports one waiter.
    pub async fn wait_for_change(&self) {
        self.info_changed.notified().await;
    }
}

/// Guard of a stream that a peer has opened. When dropped, marks the peer as disconnected, unless it has
/// opened another stream since.
pub(crate) struct StreamGuard {
    peers: Arc<Peers>,
    id: u64,
    stream_number: u64,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut records = self.peers.records.lock();
        let Some(record) =
            records.get_mut(&self.id).filter(|record| record.latest_stream == self.stream_number)
        else {
            return;
        };
        record.info.connected = false;
        let peers = self.peers.clone();
        let peer = self.id;
        self.peers.runtime.spawn(async move { peers.report_lost_leader(peer).await });
    }
}
