//! Identity of the client that sent a request, and the check whether its role may make the request. Servers
//! get both from the client's certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tonic::{Request, Status};
use wharf_units::format_utc;

use crate::certificate::Leaf;
use crate::listener::{AcceptedStream, Admission};
use crate::role::{Identity, Role};
use crate::tcp::TcpMonitor;

/// Validity of the identity of a caller within this process. It is 100 years, so it never needs a renewal.
const LOCAL_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Other side of a connection. tonic adds it to the extensions of each request.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Content of the client certificate, if there is one. It is in an `Arc` because each request of a
    /// connection gets a copy of the peer.
    leaf: Option<Arc<Leaf>>,
    remote_addr: SocketAddr,
    connection: TcpMonitor,
    /// Handle to the listener's entry for this connection, with which it is marked as authenticated. `None`
    /// for a caller within this process.
    admission: Option<Admission>,
}

impl Peer {
    pub(crate) fn new(leaf: Option<Leaf>, stream: &AcceptedStream) -> Self {
        Self {
            leaf: leaf.map(Arc::new),
            remote_addr: stream.remote_addr(),
            connection: stream.monitor().clone(),
            admission: Some(stream.admission().clone()),
        }
    }

    /// Returns a peer for a caller within this process. It has no connection and no real certificate, and is
    /// treated as if it had presented a certificate with this identity.
    pub fn local(identity: Identity) -> Self {
        let now = SystemTime::now();
        let leaf = Leaf { identity, names: Vec::new(), not_before: now, not_after: now + LOCAL_LIFETIME };
        Self {
            leaf: Some(Arc::new(leaf)),
            remote_addr: SocketAddr::from(([127, 0, 0, 1], 0)),
            connection: TcpMonitor::default(),
            admission: None,
        }
    }

    /// Exempts the connection from the listener's limits for anonymous connections. Connections with a client
    /// certificate are exempt already.
    pub fn mark_authenticated(&self) {
        if let Some(admission) = &self.admission {
            admission.mark_authenticated();
        }
    }

    /// Returns the identity if its role is allowed and its certificate is valid now.
    pub fn require(&self, allowed: &[Role]) -> Result<&Identity, Status> {
        authorize(self.leaf(), allowed, SystemTime::now())
    }

    /// Returns the identity in the client certificate, or `None` without a certificate.
    pub fn identity(&self) -> Option<&Identity> {
        self.leaf().map(|leaf| &leaf.identity)
    }

    /// Returns the content of the client certificate, or `None` without a certificate.
    pub fn leaf(&self) -> Option<&Leaf> {
        self.leaf.as_deref()
    }

    /// Returns a handle that reads the kernel's state of the TCP connection.
    pub fn connection(&self) -> &TcpMonitor {
        &self.connection
    }

    /// Returns the remote address.
    pub fn remote_addr(&self) -> SocketAddr {
        self.remote_addr
    }
}

/// Returns the identity of a request if its role is allowed and its certificate is valid now.
pub fn require_role<T>(request: &Request<T>, allowed: &[Role]) -> Result<Identity, Status> {
    let leaf = request.extensions().get::<Peer>().and_then(Peer::leaf);
    authorize(leaf, allowed, SystemTime::now()).cloned()
}

/// Returns the identity in a client certificate if its role is allowed and the certificate has not expired at
/// `now`.
fn authorize<'a>(leaf: Option<&'a Leaf>, allowed: &[Role], now: SystemTime) -> Result<&'a Identity, Status> {
    let Some(Leaf { identity, not_after, .. }) = leaf else {
        return Err(Status::unauthenticated(
            "this call needs a client certificate of this cluster: use the context file written by the first \
             controller, or join with a token",
        ));
    };
    if now > *not_after {
        return Err(Status::unauthenticated(format!(
            "the certificate of {identity} expired at {} by this controller's clock; if the clock is right, {}",
            format_utc(*not_after),
            identity.role.renewal_advice()
        )));
    }
    if !allowed.contains(&identity.role) {
        let allowed_roles: Vec<&str> = allowed.iter().map(|role| role.with_article()).collect();
        return Err(Status::permission_denied(format!(
            "{identity} may not make this call: it needs the certificate of {}",
            allowed_roles.join(" or ")
        )));
    }
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn role_and_expiry_are_checked() {
        let now = SystemTime::now();
        let later = now + Duration::from_secs(60);
        let identity = Identity::new("c1", Role::Agent, "n1").unwrap();
        let leaf =
            Leaf { identity, names: Vec::new(), not_before: now, not_after: now + Duration::from_secs(30) };

        assert_eq!(authorize(Some(&leaf), &[Role::Agent], now).unwrap().id, "n1");
        let rejected = authorize(Some(&leaf), &[Role::Admin, Role::Controller], now).unwrap_err();
        assert_eq!(rejected.code(), Code::PermissionDenied);
        assert_eq!(
            rejected.message(),
            "agent n1 may not make this call: it needs the certificate of an admin or a controller"
        );
        let expired = authorize(Some(&leaf), &[Role::Agent], later).unwrap_err();
        assert_eq!(expired.code(), Code::Unauthenticated);
        assert!(expired.message().contains("expired at"), "{expired}");
        assert_eq!(authorize(None, &[Role::Agent], now).unwrap_err().code(), Code::Unauthenticated);
        // A request that did not arrive through this crate's TLS connections has no peer.
        assert_eq!(
            require_role(&Request::new(()), &[Role::Agent]).unwrap_err().code(),
            Code::Unauthenticated
        );
    }
}
