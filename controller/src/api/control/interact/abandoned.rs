//! Removal of runs whose clients were never attached. A run is a service with one task, created by
//! `wharf run`. Without the removal, the task would run later without its client, who was told to try again.

use std::time::Duration;

use http::HeaderMap;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::time::Instant;
use tonic::{Code, Request, Status, metadata::MetadataMap};

use crate::{access::gate::Caller, core::Core};
use wharf_model::{ServiceName, ids::ServiceId};
use wharf_proto::v1::{RemoveServiceRequest, control_api_client::ControlApiClient};
use wharf_replicated::command::Command;

/// Longest time for which the removal is tried, while no leader is known.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time between two attempts. A change of the leader starts the next one at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Removes the run with this name and id. If another controller leads by now, it gets the request, on behalf
/// of `caller`. Tries again while no leader is known.
pub(super) async fn remove_run(core: &Core, caller: &Caller, name: &ServiceName, id: ServiceId) {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    let mut leadership = core.leadership.clone();
    loop {
        // Stop if the run is gone. The id is compared, because a later run may have the same name.
        if core.published.state().service_named(name).is_none_or(|service| service.id != id) {
            return;
        }
        let current = *leadership.borrow_and_update();
        let removed = if current.leading {
            let command = Command::RemoveService { service: name.clone(), volumes: false };
            core.proposer.propose(/* request */ None, command).await.map(drop).map_err(Status::from)
        } else if let Some(leader) = current.leader
            && leader != core.id.0
        {
            request_removal(core, caller, name, leader).await
        } else {
            Err(Status::unavailable("no leader is known"))
        };
        let Err(error) = removed else { return };
        if error.code() == Code::NotFound {
            return;
        }
        if Instant::now() >= deadline {
            tracing::warn!(
                service = %name, reason = error.message(),
                "cannot remove a run whose client was not attached; to remove it: wharf rm service {name}"
            );
            return;
        }
        let change = tokio::time::timeout(RETRY_INTERVAL, leadership.changed()).await;
        // The channel is closed when this controller's Raft replica stops. No further attempt can succeed
        // then.
        if matches!(change, Ok(Err(_))) {
            return;
        }
    }
}

/// Sends the request to the leader.
async fn request_removal(
    core: &Core,
    caller: &Caller,
    name: &ServiceName,
    leader: u64,
) -> Result<(), Status> {
    let mut request_id = vec![0; 16];
    SystemRandom::new()
        .fill(&mut request_id)
        .map_err(|_| Status::unavailable("this controller cannot generate random numbers"))?;
    let channel = core.peers.channel(leader)?;
    let message =
        RemoveServiceRequest { request_id: request_id.into(), service: name.to_string(), volumes: false };
    let mut headers = HeaderMap::new();
    caller.set_forwarded_for(&mut headers);
    let request = Request::from_parts(MetadataMap::from_headers(headers), http::Extensions::new(), message);
    ControlApiClient::new(channel).remove_service(request).await.map(drop)
}
