//! The gRPC service that issues certificates: to a new member (agent, controller or registry) that presents a
//! join token, and for a renewal with the current certificate. [`login`] handles the certificates of
//! accounts. The service also passes the key that encrypts secrets between controllers (`share_vault`).

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::SystemTime,
};

use tonic::{Request, Response, Status};

use super::compatibility::{check_agent, check_controller};
use crate::{
    access::{
        audit::{self, AuditQueue},
        gate::Caller,
    },
    base::settings::is_address,
    core::{
        Core,
        authority::{
            convert_role, derive_join_request_id, list_tokens, load_authority, renew_certificate,
            sign_certificate,
        },
        propose::{Committed, WriteError},
    },
    features::login::{self, ProviderKeys},
};
use wharf_identity::{Identity, Leaf, Role, SubjectName, VaultKey as Key, check_token};
use wharf_model::{
    AuditEntry, HolderRole, JoinRole, NodeDescription,
    ids::{ControllerId, NodeId, RequestId},
    level::Level,
};
use wharf_proto::{
    convert::parse_join_role,
    v1::{
        AuthenticateRequest, AuthenticateResponse, JoinRequest, JoinResponse, ListProvidersRequest,
        ListProvidersResponse, RenewRequest, RenewResponse, VaultKey,
        identity_api_server::{IdentityApi, IdentityApiServer},
    },
};
use wharf_replicated::{
    command::Command,
    state::{Rejection, Reply, State},
};

/// Longest host name or address in a join request, in bytes. DNS names are not longer.
const MAX_NAME: usize = 253;
/// Largest number of names in a registry's certificate.
const MAX_NAMES: usize = 32;

/// Handles joins, logins and renewals.
pub struct IdentityService {
    core: Arc<Core>,
    provider_keys: ProviderKeys,
}

impl IdentityService {
    /// Creates the gRPC service.
    #[must_use]
    pub fn server(core: Arc<Core>) -> IdentityApiServer<Self> {
        IdentityApiServer::new(IdentityService { core, provider_keys: ProviderKeys::default() })
    }

    /// Adds a member to the cluster, and signs its certificate.
    async fn admit_member(
        &self,
        role: JoinRole,
        request: JoinRequest,
        remote: IpAddr,
    ) -> Result<JoinResponse, Status> {
        for name in [&request.name, &request.advertise_address].into_iter().chain(&request.names) {
            if name.len() > MAX_NAME || name.chars().any(char::is_control) {
                return Err(Status::invalid_argument(format!(
                    "a name has control characters or more than {MAX_NAME} bytes"
                )));
            }
        }
        let request_id = derive_join_request_id(role, &request.csr_pem)?;
        let mut member = match role {
            JoinRole::Agent => self.admit_agent(&request, request_id).await?,
            JoinRole::Controller => self.admit_controller(&request, request_id).await?,
            JoinRole::Registry => admit_registry(&self.core.published.state(), &request)?,
        };
        if let Ok(name) = SubjectName::from_address(&request.advertise_address) {
            member.names.push(name);
        }
        let state = self.core.published.state();
        if role == JoinRole::Registry {
            let mut controllers: Vec<String> =
                state.controllers().map(|controller| controller.address.clone()).collect();
            controllers.extend(
                self.core.own_certificate.cell.get().leaf().names.iter().filter_map(to_remote_address),
            );
            check_registry_names(&controllers, &member.names, remote).await?;
        }
        let authority = load_authority(&state)?;
        let identity = Identity::new(authority.cluster(), convert_role(role), &member.id)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let cert_pem =
            sign_certificate(&authority, &self.core.timings, &request.csr_pem, &identity, &member.names)?;
        Ok(JoinResponse {
            id: member.id,
            cert_pem,
            ca_pem: authority.certificate_pem().to_owned(),
            cluster_id: authority.cluster().to_owned(),
            raft_id: member.raft_id,
            controllers: state.controllers().map(|controller| controller.address.clone()).collect(),
        })
    }

    /// Records that an identity has got a certificate.
    async fn record_certificate(&self, entry: AuditEntry, identity: &Identity, remote: IpAddr) {
        let state = self.core.published.state();
        let entry = audit::attribute(entry, &audit::format_identity_name(&state, identity), remote);
        if identity.role == Role::Registry {
            self.core.extension::<AuditQueue>().add_certificate(
                HolderRole::Registry,
                &identity.id,
                Some(entry.address.clone()),
            );
        }
        match identity.role {
            // Do not wait for the audit entry: thousands of nodes can join or renew at once, and a new voter
            // cannot help to commit the entry before it has received its response.
            Role::Agent | Role::Controller => audit::record_later(&self.core, entry),
            Role::Registry | Role::Admin | Role::User => audit::record_or_queue(&self.core, entry).await,
        }
    }

    /// Registers a node. All attempts of an agent have the same request id, so that each returns the same
    /// node.
    async fn admit_agent(&self, request: &JoinRequest, request_id: RequestId) -> Result<Member, Status> {
        check_agent(request.level, request.description.as_ref())?;
        let mut description: NodeDescription = match &request.description {
            Some(description) => description.clone().try_into()?,
            None => NodeDescription::default(),
        };
        if description.hostname.is_empty() {
            description.hostname.clone_from(&request.name);
        }
        check_node_name(&description.hostname)?;
        // The agent may be newer than the cluster, so fields above the cluster's feature level are dropped.
        // The agent reports them in its session once the level has risen.
        let description = description.lowered_to(self.core.published.state().level());
        let command = Command::RegisterNode { description };
        match self.core.proposer.propose(Some(request_id), command).await?.reply {
            Reply::Node(id) => Ok(Member { id: id.to_string(), raft_id: 0, names: Vec::new() }),
            reply => Err(unexpected_reply(&reply)),
        }
    }

    /// Adds a controller to the cluster's state. All attempts of a controller have the same request id,
    /// unless it has lost its key in between.
    async fn admit_controller(&self, request: &JoinRequest, request_id: RequestId) -> Result<Member, Status> {
        if !is_address(&request.advertise_address) {
            return Err(Status::invalid_argument(format!(
                "\"{}\" is not an address at which other controllers can reach this one; use --advertise HOST:PORT",
                request.advertise_address
            )));
        }
        check_controller(request.level)?;
        let command = Command::AddController {
            name: request.name.clone(),
            address: request.advertise_address.clone(),
            level: Level(u8::try_from(request.level).unwrap_or(u8::MAX)),
        };
        let added = self.core.proposer.propose(Some(request_id), command).await;
        let id = match (added, self.find_unused_id(request)) {
            (Ok(Committed { reply: Reply::Controller(id), .. }), _) => id,
            (Ok(done), _) => return Err(unexpected_reply(&done.reply)),
            // The address belongs to the controller that an earlier attempt has added.
            (Err(WriteError::Rejected(Rejection::Conflict(_))), Some(id)) => id,
            (Err(error), _) => return Err(error.into()),
        };
        Ok(Member { id: id.to_string(), raft_id: id.0, names: Vec::new() })
    }

    /// Returns the id that the same controller got in an earlier attempt, if it never used that id: the
    /// attempt was interrupted, and the controller now joins with another key. An unused id has no vote and
    /// has acknowledged nothing, so it can be assigned again.
    fn find_unused_id(&self, request: &JoinRequest) -> Option<ControllerId> {
        let state = self.core.published.state();
        let controller =
            state.controllers().find(|controller| controller.address == request.advertise_address)?;
        let status = self.core.raft.status();
        let status = status.borrow();
        let id = controller.id.0;
        let votes = status.voters.contains(&id) || status.voters_outgoing.contains(&id);
        let has_no_entries = status.peers.get(&id).is_none_or(|peer| peer.matched == 0);
        (controller.name == request.name && !votes && has_no_entries).then_some(controller.id)
    }
}

/// Identity of a new member.
struct Member {
    id: String,
    /// Id in the Raft group, or 0 if the member is not a controller.
    raft_id: u64,
    /// Host names and addresses for the certificate.
    names: Vec<SubjectName>,
}

/// Refuses to put the host name or address of a controller into a registry's certificate, unless the registry
/// runs on that machine. `docker` verifies controllers only by these names, so the registry could impersonate
/// a controller.
async fn check_registry_names(
    controllers: &[String],
    names: &[SubjectName],
    remote: IpAddr,
) -> Result<(), Status> {
    let remote = remote.to_canonical();
    if remote.is_loopback() {
        return Ok(());
    }
    for address in controllers {
        let Some(name) = SubjectName::from_address(address).ok().filter(|name| names.contains(name)) else {
            continue;
        };
        let is_request_origin = |resolved: SocketAddr| resolved.ip().to_canonical() == remote;
        if !tokio::net::lookup_host(address).await.is_ok_and(|mut found| found.any(is_request_origin)) {
            return Err(Status::permission_denied(format!(
                "{name} is the address of a controller, and this request comes from {remote}; if the registry runs on that \
                 controller's machine, use --join with 127.0.0.1 and the controller's port"
            )));
        }
    }
    Ok(())
}

/// Converts a name from this controller's certificate to an address for `lookup_host`. Returns `None` for
/// loopback names, which any machine may have in its certificate.
fn to_remote_address(name: &SubjectName) -> Option<String> {
    match name {
        SubjectName::Ip(ip) => (!ip.is_loopback()).then(|| SocketAddr::new(*ip, 0).to_string()),
        SubjectName::Dns(name) => (name != "localhost").then(|| format!("{name}:0")),
    }
}

/// Validates the names of a registry, and chooses its id.
fn admit_registry(state: &State, request: &JoinRequest) -> Result<Member, Status> {
    if request.names.len() > MAX_NAMES {
        return Err(Status::invalid_argument(format!("names: a registry has at most {MAX_NAMES} names")));
    }
    let names = request
        .names
        .iter()
        .map(|name| SubjectName::from_address(name))
        .collect::<Result<_, _>>()
        .map_err(|error| Status::invalid_argument(format!("names: {error}")))?;
    // A machine that joins again under a revoked name gets a new id, so that the revoked identity stays
    // invalid.
    let mut id = request.name.clone();
    let mut number = 1;
    while state.is_revoked(HolderRole::Registry, &id) {
        number += 1;
        // For example `registry-2`. The name is cut, so that the suffix fits within the length limit of an
        // id.
        id = format!("{:.56}-{number}", request.name);
    }
    Ok(Member { id, raft_id: 0, names })
}

fn unexpected_reply(reply: &Reply) -> Status {
    Status::internal(format!("unexpected result of a join: {reply:?}"))
}

/// Rejects a name that a shell or a command would interpret. Messages offer commands with the names of nodes,
/// and a machine chooses its own.
fn check_node_name(name: &str) -> Result<(), Status> {
    if !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return Ok(());
    }
    Err(Status::invalid_argument(
        "the name of a node may have only letters, digits, dots, underscores and, except at its start, hyphens; change \
         the machine's host name, or start its agent with --name",
    ))
}

/// Rejects members that were removed from the cluster.
fn check_member(state: &State, leaf: &Leaf) -> Result<(), Status> {
    let identity = &leaf.identity;
    let is_member = match identity.role {
        Role::Agent => identity.id.parse().is_ok_and(|id: NodeId| state.node(id).is_some()),
        Role::Controller => identity.id.parse().is_ok_and(|id: ControllerId| state.controller(id).is_some()),
        // The gate has already refused revoked registries.
        Role::Registry => true,
        // The admin of `docker.sock` never gets a certificate and cannot be revoked. If somebody forges one,
        // it must not be renewed, so that it ends when the CA is rotated.
        Role::Admin => identity.id != crate::access::holders::SOCKET_ADMIN_ID,
        Role::User => false,
    };
    if is_member {
        return Ok(());
    }
    // The data directory of an agent contains its volumes, so agents get advice that protects these.
    let advice = match identity.role {
        Role::Agent => "run `wharf-agent reset`, which asks before it deletes volumes,",
        _ => "move its data directory away",
    };
    Err(Status::permission_denied(format!(
        "{identity} was removed from the cluster; {advice} and join again with a token"
    )))
}

#[tonic::async_trait]
impl IdentityApi for IdentityService {
    /// Checks the join token, admits the member, and records the outcome in the audit log. A failed request
    /// has no identity, so its audit entry has the user name `""`.
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let remote = Caller::from_extensions(&request)?.remote_address();
        let request = request.into_inner();
        let role = parse_join_role(&request.role)?;
        let name: String = request.name.chars().take(MAX_NAME).collect();
        let state = self.core.published.state();
        if state.cluster().is_none() {
            return Err(Status::unavailable("the cluster is being created; try again in a moment"));
        }
        if let Err(rejection) =
            check_token(&request.token_secret, convert_role(role), &list_tokens(&state), SystemTime::now())
        {
            tracing::warn!(%remote, %role, name, reason = %rejection, "rejected a join request");
            return Err(audit::record_failure(
                &self.core,
                audit::describe("join", role.to_string()),
                ("", remote.ip()),
                rejection.into(),
            ));
        }
        let joined = self.admit_member(role, request, remote.ip()).await;
        match &joined {
            Ok(joined) => tracing::info!(%remote, %role, name, id = joined.id, "joined"),
            Err(status) => {
                tracing::warn!(%remote, %role, name, reason = status.message(), "a join request failed");
            }
        }
        let entry = audit::describe("join", role.to_string());
        let joined = joined
            .map_err(|status| audit::record_failure(&self.core, entry.clone(), ("", remote.ip()), status))?;
        if let Ok(identity) = Identity::new(&joined.cluster_id, convert_role(role), &joined.id) {
            self.record_certificate(entry, &identity, remote.ip()).await;
        }
        Ok(Response::new(joined))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        let caller = Caller::from_extensions(&request)?;
        let leaf = caller
            .peer()
            .and_then(|peer| peer.leaf())
            .cloned()
            .ok_or_else(|| Status::unauthenticated("only the holder of a certificate can renew it"))?;
        let state = self.core.read_latest().await?.state;
        let csr = &request.get_ref().csr_pem;
        let renewed = if leaf.identity.role == Role::User {
            login::renew_certificate(&self.core, &state, &leaf.identity.id, csr)?
        } else {
            if let Err(rejection) = check_member(&state, &leaf) {
                tracing::warn!(remote = %caller.remote_address(), identity = %leaf.identity, "rejected the renewal of a removed member's certificate");
                return Err(rejection);
            }
            let authority = load_authority(&state)?;
            let cert_pem = renew_certificate(&authority, &self.core.timings, csr, &leaf)?;
            RenewResponse { cert_pem, ca_pem: authority.certificate_pem().to_owned() }
        };
        tracing::info!(identity = %leaf.identity, "renewed a certificate");
        // Renewals of agents and controllers are audited only while the CA is being rotated. The audit log
        // then shows who has received a certificate of the new CA.
        if state.rotation().is_some() || !matches!(leaf.identity.role, Role::Agent | Role::Controller) {
            self.record_certificate(
                audit::describe("certificate.renew", ""),
                &leaf.identity,
                caller.remote_address().ip(),
            )
            .await;
        }
        Ok(Response::new(renewed))
    }

    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let address = Caller::from_extensions(&request)?.remote_address();
        login::authenticate(&self.core, &self.provider_keys, address, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn list_providers(
        &self,
        _: Request<ListProvidersRequest>,
    ) -> Result<Response<ListProvidersResponse>, Status> {
        let state = self.core.read_latest().await?.state;
        Ok(Response::new(ListProvidersResponse { providers: login::list_providers(&state) }))
    }

    /// Saves the key that encrypts secrets if the leader sends one, and returns this controller's copy. Any
    /// key is accepted until the cluster uses one.
    async fn share_vault(&self, request: Request<VaultKey>) -> Result<Response<VaultKey>, Status> {
        let state = self.core.published.state();
        let key_id = state.cluster().map_or("", |info| info.vault.as_str());
        let is_cluster_key = |key: &Key| key_id.is_empty() || key.id() == key_id;
        let VaultKey { key: sent_key, term } = request.get_ref();
        if !sent_key.is_empty() {
            let key =
                Key::from_bytes(sent_key).map_err(|error| Status::invalid_argument(error.to_string()))?;
            // A former leader must not replace the key that a later leader has sent.
            let is_outdated = *term < self.core.leadership.borrow().term;
            if is_cluster_key(&key) && !is_outdated {
                self.core.vault.save_key(key, *term).map_err(|error| {
                    tracing::error!(%error, "cannot save the key that encrypts secrets");
                    Status::internal("cannot save the key")
                })?;
            }
        }
        let stored = self.core.vault.key().filter(is_cluster_key);
        let key = stored.map(|key| key.bytes().to_vec().into()).unwrap_or_default();
        // Only requests have a term.
        Ok(Response::new(VaultKey { key, term: 0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["a:1", "10.0.0.1:7400", "[::1]:7400"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["", "a", ":1", "a:", "a:0", "a:65536"] {
            assert!(!is_address(bad), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_registry_gets_the_address_of_a_controller_only_on_its_machine() {
        let check = async |name: &str, remote: &str| {
            check_registry_names(
                &["192.0.2.1:7400".to_owned()],
                &[name.parse().unwrap()],
                remote.parse().unwrap(),
            )
            .await
            .is_ok()
        };
        assert!(!check("192.0.2.1", "192.0.2.9").await);
        assert!(check("192.0.2.9", "192.0.2.9").await);
        assert!(check("192.0.2.1", "::ffff:192.0.2.1").await);
        assert!(check("192.0.2.1", "127.0.0.1").await);
    }
}
