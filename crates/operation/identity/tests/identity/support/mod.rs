//! Server for tests that does the part of a controller that this crate needs: it signs certificates for
//! members that join or renew, over real TLS connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tonic::{Request, Response, Status};
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, IssuedToken, JoinToken, KeyAndRequest, Peer,
    Protocols, Role, TokenSecret, check_token, grpc_server, require_role, server_config, tls_incoming,
};
use wharf_proto::v1::identity_api_server::{IdentityApi, IdentityApiServer};
use wharf_proto::v1::{JoinRequest, JoinResponse, RenewRequest, RenewResponse, VaultKey};

pub const HOUR: Duration = Duration::from_secs(3600);

/// Issues credentials as a controller would.
pub fn issue(authority: &Authority, role: Role, id: &str, lifetime: Duration) -> Credentials {
    issue_at(authority, role, id, SystemTime::now(), lifetime)
}

/// Like [`issue`], with a validity period that begins at `at`.
pub fn issue_at(
    authority: &Authority,
    role: Role,
    id: &str,
    at: SystemTime,
    lifetime: Duration,
) -> Credentials {
    let key = KeyAndRequest::generate().expect("a key");
    let identity = Identity::new(authority.cluster(), role, id).expect("an identity");
    let cert = authority.issue(&key.csr_pem, &identity, &[], at, lifetime).expect("a certificate");
    Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).expect("credentials")
}

/// Returns credentials that expired an hour ago.
pub fn issue_expired(authority: &Authority, role: Role, id: &str) -> Credentials {
    issue_at(authority, role, id, SystemTime::now() - 2 * HOUR, HOUR)
}

/// Identity service of the controller.
struct Service {
    authority: Arc<Authority>,
    tokens: Vec<IssuedToken>,
    lifetime: Duration,
}

#[tonic::async_trait]
impl IdentityApi for Service {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        let role: Role = request.role.parse().map_err(|_| Status::invalid_argument("no such role"))?;
        check_token(&request.token_secret, role, &self.tokens, SystemTime::now())?;
        let invalid = |error: &dyn ToString| Status::invalid_argument(error.to_string());
        let identity =
            Identity::new(self.authority.cluster(), role, &request.name).map_err(|e| invalid(&e))?;
        let names: Vec<_> = request
            .names
            .iter()
            .map(|name| name.parse())
            .collect::<Result<_, _>>()
            .map_err(|e| invalid(&e))?;
        let cert_pem = self
            .authority
            .issue(&request.csr_pem, &identity, &names, SystemTime::now(), self.lifetime)
            .map_err(|e| invalid(&e))?;
        Ok(Response::new(JoinResponse {
            id: identity.id,
            cert_pem,
            ca_pem: self.authority.certificate_pem().to_owned(),
            cluster_id: identity.cluster,
            raft_id: 7,
            controllers: vec!["c1:7400".to_owned()],
        }))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        require_role(&request, &[Role::Agent, Role::Controller, Role::Registry])?;
        let peer = request.extensions().get::<Peer>().expect("a peer").clone();
        let earlier = peer.leaf().expect("a certificate");
        let cert_pem = self
            .authority
            .reissue(&request.into_inner().csr_pem, earlier, SystemTime::now(), self.lifetime)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(RenewResponse { cert_pem, ca_pem: self.authority.certificate_pem().to_owned() }))
    }

    async fn share_vault(&self, _: Request<VaultKey>) -> Result<Response<VaultKey>, Status> {
        Err(Status::unimplemented("no vault here"))
    }

    async fn authenticate(
        &self,
        _: Request<wharf_proto::v1::AuthenticateRequest>,
    ) -> Result<Response<wharf_proto::v1::AuthenticateResponse>, Status> {
        Err(Status::unimplemented("this controller has no accounts"))
    }

    async fn list_providers(
        &self,
        _: Request<wharf_proto::v1::ListProvidersRequest>,
    ) -> Result<Response<wharf_proto::v1::ListProvidersResponse>, Status> {
        Err(Status::unimplemented("this controller has no accounts"))
    }
}

/// Running controller, which is stopped when dropped.
pub struct Controller {
    pub authority: Arc<Authority>,
    /// Credentials that the server uses. Tests can replace them.
    pub cell: CredentialsCell,
    pub address: String,
    /// Valid token for agents.
    pub token: JoinToken,
    /// Valid token for controllers.
    pub controller_token: JoinToken,
    /// Token for agents that has expired.
    pub rotated_token: JoinToken,
    task: JoinHandle<()>,
}

impl Controller {
    /// Starts a controller that issues certificates for an hour.
    pub async fn start() -> Self {
        Self::start_with_lifetime(HOUR).await
    }

    /// Starts a controller that issues certificates with this lifetime.
    pub async fn start_with_lifetime(lifetime: Duration) -> Self {
        let authority = Arc::new(Authority::create("c1", SystemTime::now()).expect("an authority"));
        let credentials = issue(&authority, Role::Controller, "k1", HOUR);
        Self::start_with_credentials(authority, credentials, lifetime).await
    }

    /// Starts a controller that uses these credentials.
    pub async fn start_with_credentials(
        authority: Arc<Authority>,
        credentials: Credentials,
        lifetime: Duration,
    ) -> Self {
        let create_token = |role, expires| {
            let secret = TokenSecret::generate().expect("a secret");
            let token = JoinToken { role, ca_hash: authority.hash(), secret: secret.clone() };
            (token, IssuedToken { role, secret, expires })
        };
        let (token, agent) = create_token(Role::Agent, None);
        let (controller_token, controller) = create_token(Role::Controller, None);
        let (rotated_token, rotated) = create_token(Role::Agent, Some(SystemTime::now()));
        let tokens = vec![agent, controller, rotated];

        let cell = CredentialsCell::new(credentials);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let incoming = tls_incoming(listener, server_config(&cell, Protocols::Http2).expect("settings"));
        let service = IdentityApiServer::new(Service { authority: Arc::clone(&authority), tokens, lifetime });
        let task = tokio::spawn(async move {
            grpc_server().add_service(service).serve_with_incoming(incoming).await.expect("a server");
        });
        Self { authority, cell, address, token, controller_token, rotated_token, task }
    }

    pub fn socket(&self) -> SocketAddr {
        self.address.parse().expect("an address")
    }

    /// Issues credentials of this controller's cluster for an hour.
    pub fn issue(&self, role: Role, id: &str) -> Credentials {
        issue(&self.authority, role, id, HOUR)
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns an address without a listener. The port stays reserved while the tests run.
pub fn unreachable_address() -> String {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
    let address = socket.local_addr().expect("an address").to_string();
    std::mem::forget(socket);
    address
}

/// Repeats a call until it returns `Some`, for up to 30 seconds.
pub async fn wait_for<T, F: Future<Output = Option<T>>>(what: &str, mut check: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        if let Some(result) = check().await {
            return result;
        }
        assert!(Instant::now() < deadline, "timeout: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
