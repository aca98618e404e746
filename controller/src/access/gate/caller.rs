//! Caller of a request, which the gate (the middleware in front of all gRPC services) identifies first.
//!
//! Normally, the caller is the peer of the connection. In three cases, a request is made for somebody else:
//!
//! * Another controller forwards a client's request to the leader.
//! * This controller's own Docker API or console calls for its client (`OwnEndpoint`).
//! * The leader acts in the name of a user, for work that the user has set up earlier (a *delegated* call).

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    str::FromStr,
    sync::Arc,
};

use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::{Request, Status, body::Body};

use crate::access::delegation::{DelegatedCall, Delegation};
use wharf_identity::{Identity, Peer, Role, require_role};
use wharf_model::ids::{ControllerId, NodeId, TaskId};

/// Header with the original caller of a forwarded request: `role id`, or `-` for a caller without a
/// certificate.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("wharf-forwarded-for");
const NO_CERTIFICATE: &str = "-";
/// Header with the address of that caller.
const FORWARDED_ADDRESS: HeaderName = HeaderName::from_static("wharf-forwarded-address");
/// Header with the id of a task, if that caller is a container which uses Docker's socket.
const FORWARDED_TASK: HeaderName = HeaderName::from_static("wharf-forwarded-task");
/// Header with the hash of a login, if that caller is a browser at the host name of the console.
const FORWARDED_SESSION: HeaderName = HeaderName::from_static("wharf-forwarded-session");

/// HTTP extension that marks requests from this controller's own Docker API endpoint or console. They name
/// their original caller in the same headers as a forwarding controller.
#[derive(Clone, Debug)]
pub struct OwnEndpoint {
    /// Id of the cluster.
    pub cluster: Arc<str>,
}

/// Caller of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    peer: Option<Peer>,
    forwarded: Option<Forwarded>,
}

/// Original caller of a request that is made for somebody else.
#[derive(Clone, Debug)]
struct Forwarded {
    /// Identity in the caller's certificate; `None` if it has no certificate.
    identity: Option<Identity>,
    /// `None` for a delegated call.
    address: Option<SocketAddr>,
    container: Option<TaskId>,
    browser_session: Option<String>,
    /// Set if this controller makes the call by itself, for a user.
    delegation: Option<Arc<Delegation>>,
}

/// Parses an optional header about the original caller.
fn parse_header<T: FromStr>(value: Option<HeaderValue>) -> Result<Option<T>, Status> {
    let Some(value) = value else { return Ok(None) };
    match value.to_str().ok().and_then(|text| text.parse().ok()) {
        Some(parsed) => Ok(Some(parsed)),
        None => Err(Status::invalid_argument("a header about the original caller is malformed")),
    }
}

/// Parses the header `FORWARDED_FOR`. Returns `None` for a caller without a certificate.
fn parse_forwarded_identity(header: &HeaderValue, cluster: &str) -> Result<Option<Identity>, Status> {
    let malformed = || Status::invalid_argument("wharf-forwarded-for: must be a role and an id");
    let text = header.to_str().map_err(|_| malformed())?;
    if text == NO_CERTIFICATE {
        return Ok(None);
    }
    let (role, id) = text.split_once(' ').ok_or_else(malformed)?;
    let role = role.parse().map_err(|_| malformed())?;
    Ok(Some(Identity::new(cluster, role, id).map_err(|_| malformed())?))
}

impl Caller {
    /// Identifies the caller of a request, and removes the `wharf-forwarded-*` headers. These headers are
    /// trusted only from an `OwnEndpoint`, or from a controller that is still a member.
    ///
    /// # Errors
    /// Fails when a controller that is no longer a member forwards the request, or the header is malformed.
    pub fn identify(
        request: &mut http::Request<Body>,
        is_member: impl Fn(ControllerId) -> bool,
    ) -> Result<Self, Status> {
        if let Some(call) = request.extensions().get::<DelegatedCall>() {
            return Self::from_delegated_call(call);
        }
        let peer = request.extensions().get::<Peer>().cloned();
        let [header, address, container, session] =
            [FORWARDED_FOR, FORWARDED_ADDRESS, FORWARDED_TASK, FORWARDED_SESSION]
                .map(|name| request.headers_mut().remove(name));
        let controller = peer.as_ref().and_then(Peer::identity).filter(|peer| peer.role == Role::Controller);
        let (header, cluster) = match (header, controller, request.extensions().get::<OwnEndpoint>()) {
            (Some(header), _, Some(endpoint)) => (header, &*endpoint.cluster),
            (Some(header), Some(controller), None) if controller.id.parse().is_ok_and(is_member) => {
                (header, &*controller.cluster)
            }
            // Another controller may still be able to handle the request, so the caller should try again.
            (Some(_), Some(controller), None) => {
                return Err(Status::unavailable(format!(
                    "{controller} is no longer a member of this cluster"
                )));
            }
            // The header is missing, or its sender is not trusted. The peer itself is the caller.
            _ => return Ok(Caller { peer, forwarded: None }),
        };
        let forwarded = Forwarded {
            identity: parse_forwarded_identity(&header, cluster)?,
            address: parse_header(address)?,
            container: parse_header(container)?,
            browser_session: parse_header(session)?,
            delegation: None,
        };
        Ok(Caller { peer, forwarded: Some(forwarded) })
    }

    fn from_delegated_call(call: &DelegatedCall) -> Result<Self, Status> {
        let (role, id) = match &call.delegate.account {
            wharf_model::Principal::Account(account) => (Role::User, &**account),
            wharf_model::Principal::Admin => (Role::Admin, call.delegate.admin.as_str()),
        };
        let identity = Identity::new(call.cluster.as_str(), role, id)
            .map_err(|error| Status::internal(format!("cannot act for {}: {error}", call.delegate.name)))?;
        let delegation = Some(call.delegation.clone());
        let forwarded = Forwarded {
            identity: Some(identity),
            address: None,
            container: None,
            browser_session: None,
            delegation,
        };
        Ok(Caller { peer: None, forwarded: Some(forwarded) })
    }

    /// Returns the purpose of a call that this controller makes by itself, for a user.
    pub(crate) fn delegation(&self) -> Option<&Delegation> {
        self.forwarded.as_ref()?.delegation.as_deref()
    }

    /// Returns the caller at the other end of a connection.
    #[must_use]
    pub fn from_peer(peer: Peer) -> Self {
        Caller { peer: Some(peer), forwarded: None }
    }

    /// Returns a container that has connected to Docker's socket on the node with this address.
    #[must_use]
    pub fn from_container(identity: Identity, task: TaskId, node_address: SocketAddr) -> Self {
        let forwarded = Forwarded {
            identity: Some(identity),
            address: Some(node_address),
            container: Some(task),
            browser_session: None,
            delegation: None,
        };
        Caller { peer: None, forwarded: Some(forwarded) }
    }

    /// Returns a browser whose login at the console has this hash.
    pub(crate) fn from_browser(identity: Identity, session: String, address: SocketAddr) -> Self {
        let forwarded = Forwarded {
            identity: Some(identity),
            address: Some(address),
            container: None,
            browser_session: Some(session),
            delegation: None,
        };
        Caller { peer: None, forwarded: Some(forwarded) }
    }

    /// Returns the hash of the console login, if the caller is a browser.
    pub(crate) fn browser_session(&self) -> Option<&str> {
        self.forwarded.as_ref()?.browser_session.as_deref()
    }

    /// Returns the task of a caller that is a container.
    #[must_use]
    pub fn container(&self) -> Option<TaskId> {
        self.forwarded.as_ref()?.container
    }

    /// Returns the identity in the caller's certificate, if it has one.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        match &self.forwarded {
            Some(forwarded) => forwarded.identity.as_ref(),
            None => self.peer.as_ref().and_then(Peer::identity),
        }
    }

    /// Returns the peer of the connection.
    #[must_use]
    pub fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref()
    }

    /// Returns whether another controller forwarded this request.
    #[must_use]
    pub fn is_forwarded(&self) -> bool {
        // Delegated calls and the calls of an `OwnEndpoint` also name an original caller, but have no peer.
        self.forwarded.is_some() && self.peer.is_some()
    }

    /// Returns the address of the original caller, or `0.0.0.0:0` if it is unknown.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        let original = self.forwarded.as_ref().and_then(|forwarded| forwarded.address);
        let address = original.or_else(|| self.peer.as_ref().map(Peer::remote_addr));
        address.unwrap_or(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0))
    }

    /// Checks that the caller has one of these roles. An empty list allows every caller.
    ///
    /// # Errors
    /// Fails when the caller has none of the roles, or its certificate has expired.
    pub fn require(&self, roles: &[Role]) -> Result<(), Status> {
        if roles.is_empty() {
            return Ok(());
        }
        let Some(forwarded) = &self.forwarded else {
            return match &self.peer {
                Some(peer) => peer.require(roles).map(drop),
                // Fails with the usual error, because this request has no peer.
                None => require_role(&Request::new(()), roles).map(drop),
            };
        };
        // The forwarding controller has checked the validity period of the certificate.
        match &forwarded.identity {
            Some(identity) if roles.contains(&identity.role) => Ok(()),
            Some(identity) => Err(Status::permission_denied(format!("{identity} may not make this call"))),
            None => Err(Status::unauthenticated("this call needs a client certificate of this cluster")),
        }
    }

    /// Adds the headers with the original caller to a request that is forwarded.
    pub fn set_forwarded_for(&self, headers: &mut HeaderMap) {
        let caller = match self.identity() {
            // Never invalid: an identity only has characters that are allowed in a header.
            Some(identity) => HeaderValue::try_from(format!("{} {}", identity.role, identity.id)).ok(),
            None => None,
        };
        headers.insert(FORWARDED_FOR, caller.unwrap_or(HeaderValue::from_static(NO_CERTIFICATE)));
        let mut add_header = |name: HeaderName, text: String| {
            if let Ok(value) = HeaderValue::try_from(text) {
                headers.append(name, value);
            }
        };
        add_header(FORWARDED_ADDRESS, self.remote_address().to_string());
        if let Some(task) = self.container() {
            add_header(FORWARDED_TASK, task.to_string());
        }
        if let Some(hash) = self.browser_session() {
            add_header(FORWARDED_SESSION, hash.to_owned());
        }
    }

    /// Returns the caller that the gate identified for a request.
    ///
    /// # Errors
    /// Fails when the request did not pass the gate.
    pub fn from_extensions<T>(request: &Request<T>) -> Result<&Caller, Status> {
        request.extensions().get().ok_or_else(|| Status::internal("the call did not pass the gate"))
    }
}

/// Returns the node in the caller's certificate.
pub(crate) fn find_node_id<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let identity = Caller::from_extensions(request)?.identity();
    let node = identity.and_then(|identity| identity.id.parse().ok());
    node.ok_or_else(|| Status::permission_denied("the certificate names no node"))
}
