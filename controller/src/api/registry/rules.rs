//! Declares for each message of a registry what it may concern. The gate has already checked that the sender
//! has a registry's certificate that is not revoked.

use tonic::Status;

use wharf_model::HolderRole;
use wharf_proto::v1::{
    CheckUserRequest, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest, ReportReplicaRequest,
};
use wharf_replicated::state::State;

/// Subject of a message.
#[derive(Clone, Copy)]
pub(super) enum Concern<'a> {
    /// It changes nothing, and reads what each registry needs to serve its clients.
    Clients,
    /// It changes nothing in the cluster, but the registry deletes the images that the response does not
    /// name.
    Garbage,
    /// It describes the replica of the registry `host` at `address`, which must be the sender.
    OwnReplica { host: &'a str, address: &'a str },
}

/// Message that a registry can send.
pub(super) trait Message: Send + Sync + 'static {
    fn concern(&self) -> Concern<'_>;
}

impl Message for GetImagesInUseRequest {
    fn concern(&self) -> Concern<'_> {
        Concern::Garbage
    }
}

impl Message for GetRegistriesRequest {
    fn concern(&self) -> Concern<'_> {
        Concern::Clients
    }
}

impl Message for GetMembersRequest {
    fn concern(&self) -> Concern<'_> {
        Concern::Clients
    }
}

impl Message for CheckUserRequest {
    fn concern(&self) -> Concern<'_> {
        Concern::Clients
    }
}

impl Message for ReportReplicaRequest {
    fn concern(&self) -> Concern<'_> {
        let address = self.replica.as_ref().map_or("", |replica| replica.address.as_str());
        Concern::OwnReplica { host: &self.host, address }
    }
}

/// Checks that the registry with the id `sender` may send a message about `concern`.
pub(super) fn check(state: &State, sender: &str, concern: Concern<'_>) -> Result<(), Status> {
    match concern {
        Concern::Clients => Ok(()),
        // The store may be the original's, whose services use images that the backup does not know.
        Concern::Garbage => state
            .check_active("let registries delete images")
            .map_err(|rejection| Status::failed_precondition(rejection.to_string())),
        Concern::OwnReplica { host, address } => {
            let roles = state.registry(host).and_then(|registry| registry.roles.as_ref());
            match roles.and_then(|roles| roles.guards.identities.get(address)) {
                Some(owner) if owner != sender && !state.is_revoked(HolderRole::Registry, owner) => {
                    Err(Status::permission_denied(format!(
                        "the replica at {address} belongs to registry {owner}, not to {sender}; if {owner} is lost, \
                         run: wharf certificate revoke registry {owner}"
                    )))
                }
                _ => Ok(()),
            }
        }
    }
}
