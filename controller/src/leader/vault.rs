//! Distributes the key that encrypts secrets, the *vault key*. Each controller keeps it on its own disk. The
//! replicated state contains only the key's id.
//!
//! The leader creates the key and sends it to every other controller. It records the id in the state once a
//! majority of the voters has the key on disk. A controller that joins later gets the key from the leader,
//! and a leader without the key gets it from another controller.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tonic::Status;

use super::LoopResult;
use crate::{
    core::Core,
    leader::{decide::membership::is_majority, dispatcher::Dispatcher},
    raft::ProposeError,
};
use wharf_identity::{VaultError, VaultKey};
use wharf_model::ids::ControllerId;
use wharf_proto::v1::{VaultKey as Message, identity_api_client::IdentityApiClient};
use wharf_replicated::{command::Command, event::Event, state::State};

/// Interval between attempts to send the key to controllers that do not have it.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for a controller to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until this controller is no longer the leader, or stops.
pub(super) async fn run(core: Arc<Core>, term: u64) -> LoopResult {
    let mut changes = core.published.subscribe_to(concerns_key);
    // Other controllers that have confirmed the key.
    let mut holders = BTreeSet::new();
    loop {
        let is_complete = match distribute_key(&core, term, &mut holders).await {
            Ok(is_complete) => is_complete,
            Err(DistributionError::Write(error)) => return Err(error),
            Err(DistributionError::Vault(error)) => {
                tracing::error!(%error, "cannot store the key that encrypts secrets");
                false
            }
        };
        // A change also ends the wait for a retry, because the first controller is recorded just after the
        // cluster is created.
        tokio::select! {
            change = changes.next() => drop(change.ok_or(ProposeError::Stopped)?),
            () = tokio::time::sleep(RETRY_INTERVAL), if !is_complete => {}
        }
    }
}

/// Sends the key to a learner. Returns whether the learner may become a voter: it has the key now, or this
/// leader has no key to send. Waits for `RETRY_INTERVAL` before it returns `false`, because the caller tries
/// again soon.
pub(super) async fn prepare_voter(core: &Core, term: u64, learner: ControllerId) -> bool {
    let state = core.published.state();
    let recorded_id = state.cluster().map_or("", |info| &info.vault);
    let Some(key) = find_own_key(core, recorded_id) else { return true };
    let reason = match exchange_key(core, learner, Some((&key, term))).await {
        Ok(theirs) if theirs == Some(key) => return true,
        Ok(_) => "it has not accepted the key".to_owned(),
        Err(status) => status.message().to_owned(),
    };
    tracing::warn!(
        controller = %learner, reason,
        "a controller cannot vote without the key for secrets, and later ones wait for it; see its log, or remove it"
    );
    tokio::time::sleep(RETRY_INTERVAL).await;
    false
}

enum DistributionError {
    /// A command was not committed, so the loop ends.
    Write(crate::core::propose::WriteError),
    /// This controller cannot create or store the key. Worth another attempt.
    Vault(VaultError),
}

impl From<VaultError> for DistributionError {
    fn from(error: VaultError) -> Self {
        DistributionError::Vault(error)
    }
}

/// Performs the steps that are possible now. `holders` are the other controllers that have confirmed the key.
/// Returns whether nothing is left to do until the state changes: every controller has the key, or the
/// cluster does not support secrets yet.
async fn distribute_key(
    core: &Core,
    term: u64,
    holders: &mut BTreeSet<ControllerId>,
) -> Result<bool, DistributionError> {
    let state = core.published.state();
    let Some(info) = state.cluster() else { return Ok(true) };
    // `info.vault` is the id of the key. It is empty until most of the voters have the key.
    let Some(key) = obtain_key(core, term, &state, &info.vault).await? else {
        tracing::warn!("no reachable controller has the key that encrypts secrets");
        return Ok(false);
    };
    let unconfirmed: Vec<_> =
        list_other_controllers(core, &state).filter(|id| !holders.contains(id)).collect();
    for other in unconfirmed {
        match exchange_key(core, other, Some((&key, term))).await {
            Ok(Some(their_key)) if their_key == key => {
                holders.insert(other);
            }
            Ok(_) => {
                tracing::warn!(controller = %other, "a controller did not accept the key that encrypts secrets");
            }
            Err(error) => {
                tracing::debug!(controller = %other, %error, "cannot send the key to a controller yet; trying again");
            }
        }
    }
    if info.vault.is_empty() {
        if !is_majority(&state, |id| id == core.id || holders.contains(&id)) {
            return Ok(false);
        }
        let command = Command::SetVault { id: key.id().to_owned() };
        core.proposer.propose_with_retry(command).await.map_err(DistributionError::Write)?;
        tracing::info!("the cluster can now store secrets");
    }
    Ok(list_other_controllers(core, &state).all(|id| holders.contains(&id)))
}

/// Returns the key on this controller's disk, unless the state records the id of a different key.
/// `recorded_id` is empty while the state records no key.
fn find_own_key(core: &Core, recorded_id: &str) -> Option<VaultKey> {
    core.vault.key().filter(|key| recorded_id.is_empty() || key.id() == recorded_id)
}

/// Returns the cluster's key, from the first of these sources that applies:
///
/// 1. this controller's disk;
/// 2. a newly generated key, if `recorded_id` is empty because the cluster has no key yet;
/// 3. another controller.
///
/// Returns `None` if no reachable controller has the key.
async fn obtain_key(
    core: &Core,
    term: u64,
    state: &State,
    recorded_id: &str,
) -> Result<Option<VaultKey>, VaultError> {
    if let Some(key) = find_own_key(core, recorded_id) {
        return Ok(Some(key));
    }
    if recorded_id.is_empty() {
        let key = VaultKey::generate()?;
        core.vault.save_key(key.clone(), term)?;
        return Ok(Some(key));
    }
    let Some(key) = fetch_key(core, state, recorded_id).await else { return Ok(None) };
    core.vault.save_key(key.clone(), term)?;
    // Without the key, secrets could not be decrypted and were not sent to the agents. So everything is sent
    // again.
    if let Some(sessions) = core.extension::<Dispatcher>().current_sessions() {
        sessions.resend_all();
    }
    Ok(Some(key))
}

fn list_other_controllers<'a>(core: &Core, state: &'a State) -> impl Iterator<Item = ControllerId> + use<'a> {
    let own_id = core.id;
    state.controllers().map(|controller| controller.id).filter(move |id| *id != own_id)
}

/// Requests the key with the id `wanted` from the other controllers, one after the other.
async fn fetch_key(core: &Core, state: &State, wanted: &str) -> Option<VaultKey> {
    for other in list_other_controllers(core, state) {
        match exchange_key(core, other, /* key_to_send */ None).await {
            Ok(Some(key)) if key.id() == wanted => return Some(key),
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(controller = %other, %error, "cannot request the key from a controller");
            }
        }
    }
    None
}

/// Returns the key that the controller `to` has. With `key_to_send`, that controller is first asked to store
/// this key. The number beside the key is the leader's term, which lets controllers ignore a late key from an
/// earlier leader.
async fn exchange_key(
    core: &Core,
    to: ControllerId,
    key_to_send: Option<(&VaultKey, u64)>,
) -> Result<Option<VaultKey>, Status> {
    let channel = core.peers.channel(to.0)?;
    let message = match key_to_send {
        Some((key, term)) => Message { key: key.bytes().to_vec().into(), term },
        None => Message::default(),
    };
    let mut client = IdentityApiClient::new(channel);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.share_vault(message)).await;
    let response = response
        .map_err(|_| Status::deadline_exceeded("the controller did not respond in time"))??
        .into_inner();
    Ok(VaultKey::from_bytes(&response.key).ok())
}

/// Returns whether an event may require another distribution of the key.
fn concerns_key(event: &Event) -> bool {
    matches!(
        event,
        Event::ClusterInitialized { .. }
            | Event::ControllerRecorded { .. }
            | Event::LevelRaised { .. }
            | Event::VaultSet { .. }
    )
}
