//! Access to the cluster that the registry is a member of, and requests to its controllers.

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::{Code, Status};
use wharf_identity::{Connected, Credentials, CredentialsCell, DialError, Dialer, explain};
use wharf_image::registry::ClientIdentity;
use wharf_proto::v1::registry_api_client::RegistryApiClient;
use wharf_proto::v1::{
    CheckUserRequest, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest, ImagesInUse, Members,
    Registries, RegistryRights, RegistryRoles, ReportReplicaRequest,
};

/// Timeout for the response to a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a report of a replica. It is short, so that the next report can reach another controller
/// before the leader considers this replica lost.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a response. A name of an image has about 150 bytes, and large clusters use many images.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Connection to the cluster that this registry is a member of.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Connects to the cluster's controllers.
    pub dialer: Dialer,
    /// Current certificate and key of this registry.
    pub credentials: CredentialsCell,
}

/// Reason why controllers did not answer a request.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ControllerError {
    /// No controller can be reached.
    #[error(transparent)]
    Unreachable(#[from] DialError),
    /// The controller rejected the request.
    #[error("the controller {address} refused: {message}")]
    Refused { address: String, message: String },
    /// The controller has an older version, which does not know the request.
    #[error("the controller {address} has an older version, which does not support this request: upgrade it")]
    Unsupported { address: String },
    /// The controller did not respond in time.
    #[error("the controller {address} did not respond within {} s", RESPONSE_TIMEOUT.as_secs())]
    TimedOut { address: String },
}

/// Returns the certificate of this registry for its requests to other registries.
pub(crate) fn client_identity(credentials: &Credentials) -> ClientIdentity {
    ClientIdentity {
        authority: credentials.ca_pem().into(),
        chain: credentials.cert_pem().into(),
        key: credentials.key_pem().into(),
    }
}

/// Returns the names of the images that the cluster's services and single containers (`wharf run` or
/// `docker run`) use.
pub(crate) async fn fetch_image_names(dialer: &Dialer) -> Result<ImagesInUse, ControllerError> {
    let Connected { address, channel } = dialer.connect().await?;
    let mut client = RegistryApiClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let response = client.get_images_in_use(GetImagesInUseRequest {});
    Ok(receive(dialer, address, response).await?.into_inner())
}

/// Returns the cluster's settings for registries.
pub(crate) async fn fetch_registries(dialer: &Dialer) -> Result<Registries, ControllerError> {
    let Connected { address, channel } = dialer.connect().await?;
    let mut client = RegistryApiClient::new(channel);
    let response = client.get_registries(GetRegistriesRequest {});
    Ok(receive(dialer, address, response).await?.into_inner())
}

/// Returns the members of the cluster, and the images that each node may push. Also updates the dialer with
/// the current addresses of the controllers.
pub(crate) async fn fetch_members(dialer: &Dialer) -> Result<Members, ControllerError> {
    let Connected { address, channel } = dialer.connect().await?;
    let mut client = RegistryApiClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let response = client.get_members(GetMembersRequest {});
    let members = receive(dialer, address.clone(), response).await?.into_inner();
    if !members.controller_addresses.is_empty() {
        // The address of the present connection is kept, because this machine may be unable to reach any of
        // the addresses that the controllers advertise.
        let addresses: BTreeSet<_> = members.controller_addresses.iter().cloned().chain([address]).collect();
        dialer.set_addresses(addresses.into_iter().collect());
    }
    Ok(members)
}

/// Returns what a user of the cluster may do.
pub(crate) async fn check_user(
    dialer: &Dialer,
    request: CheckUserRequest,
) -> Result<RegistryRights, ControllerError> {
    let Connected { address, channel } = dialer.connect().await?;
    let mut client = RegistryApiClient::new(channel);
    Ok(receive(dialer, address, client.check_user(request)).await?.into_inner())
}

/// Reports the state of this replica to the leader, and returns the roles: which replica is the primary, and
/// which are standbys. Returns `None` if the cluster has no roles for the registry.
///
/// `connection` is reused if it is set. It is kept for the next report after a success, and cleared after an
/// error.
pub(crate) async fn report_replica(
    dialer: &Dialer,
    connection: &mut Option<Connected>,
    request: ReportReplicaRequest,
) -> Result<Option<RegistryRoles>, ControllerError> {
    let connected = match connection.take() {
        Some(connected) => connected,
        None => dialer.connect().await?,
    };
    let mut client = RegistryApiClient::new(connected.channel.clone());
    let response = async {
        let response = tokio::time::timeout(REPORT_TIMEOUT, client.report_replica(request)).await;
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no leader has responded in time")))
    };
    let roles = receive(dialer, connected.address.clone(), response).await?.into_inner().roles;
    *connection = Some(connected);
    Ok(roles)
}

/// Waits for the response of the controller `address`. After an error, the next request goes to another
/// controller.
async fn receive<T>(
    dialer: &Dialer,
    address: String,
    response: impl Future<Output = Result<T, Status>>,
) -> Result<T, ControllerError> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
    if !matches!(response, Ok(Ok(_))) {
        dialer.demote(&address);
    }
    match response {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err(ControllerError::Unsupported { address })
        }
        Ok(Err(status)) => {
            let message = explain(&status).unwrap_or_else(|| status.message().to_owned());
            Err(ControllerError::Refused { address, message })
        }
        Err(_) => Err(ControllerError::TimedOut { address }),
    }
}
