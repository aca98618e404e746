//! Fake controllers that answer by a common [`Script`], and a configuration directory with a context for
//! them.

use super::{Script, problems::FakeProblems, service::FakeControl};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::{Request, Response, Status};
use wharf_identity::{
    Authority, ClientContext, Credentials, CredentialsCell, Identity, KeyAndRequest, Peer, Protocols, Role,
    grpc_server, server_config, tls_incoming,
};
use wharf_proto::v1::{
    JoinRequest, JoinResponse, RenewRequest, RenewResponse, VaultKey,
    control_api_server::ControlApiServer,
    identity_api_server::{IdentityApi, IdentityApiServer},
    problem_api_server::ProblemApiServer,
};

/// Lifetime of certificates.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Fake controller. It has its own runtime, so that a test can terminate it with all its connections.
struct Controller {
    address: SocketAddr,
    runtime: Option<Runtime>,
}

/// Cluster of fake controllers, with a configuration directory.
pub(crate) struct Cluster {
    pub(crate) script: Arc<Script>,
    pub(crate) directory: TempDir,
    controllers: Vec<Controller>,
    authority: Arc<Authority>,
}

impl Cluster {
    /// Starts a number of controllers, and creates the context `test` with their addresses.
    pub(crate) fn start(controllers: usize) -> Self {
        let now = SystemTime::now();
        let authority = Arc::new(Authority::create(&uuid::Uuid::new_v4().simple().to_string(), now).unwrap());
        let script = Script::new();
        let cell = CredentialsCell::new(issue(&authority, Role::Controller, now));
        let controllers: Vec<Controller> =
            (0..controllers).map(|_| Controller::start(script.clone(), authority.clone(), &cell)).collect();
        let directory = tempfile::tempdir().unwrap();
        let addresses = controllers.iter().map(|controller| controller.address.to_string()).collect();
        let context = ClientContext::new("test", addresses, &issue(&authority, Role::Admin, now));
        std::fs::create_dir_all(directory.path().join("contexts")).unwrap();
        context.save(&directory.path().join("contexts/test.json")).unwrap();
        Cluster { script, directory, controllers, authority }
    }

    /// Returns the context `test`.
    pub(crate) fn context(&self) -> ClientContext {
        ClientContext::load(&self.directory.path().join("contexts/test.json")).unwrap()
    }

    /// Replaces the certificate of the context `test` by one that was issued earlier. It is valid for an
    /// hour.
    pub(crate) fn age_certificate(&self, age: Duration) {
        let credentials = issue(&self.authority, Role::Admin, SystemTime::now() - age);
        let context = ClientContext::new("test", self.context().addresses, &credentials);
        context.save(&self.directory.path().join("contexts/test.json")).unwrap();
    }

    /// Terminates a controller and all its connections.
    pub(crate) fn kill(&mut self, index: usize) {
        if let Some(runtime) = self.controllers[index].runtime.take() {
            runtime.shutdown_background();
        }
    }

    pub(crate) fn address(&self, index: usize) -> String {
        self.controllers[index].address.to_string()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.controllers.len() {
            self.kill(index);
        }
    }
}

impl Controller {
    fn start(script: Arc<Script>, authority: Arc<Authority>, cell: &CredentialsCell) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let config = server_config(cell, Protocols::Http2).unwrap();
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        runtime.spawn(async move {
            let server = grpc_server()
                .add_service(ProblemApiServer::new(FakeProblems(script.clone())))
                .add_service(ControlApiServer::new(FakeControl(script)))
                .add_service(IdentityApiServer::new(FakeIdentity(authority)));
            server.serve_with_incoming(tls_incoming(listener, config)).await.unwrap();
        });
        Controller { address, runtime: Some(runtime) }
    }
}

/// Issues credentials that are valid from `at` for [`LIFETIME`].
fn issue(authority: &Authority, role: Role, at: SystemTime) -> Credentials {
    let key = KeyAndRequest::generate().unwrap();
    let identity = Identity::new(authority.cluster(), role, "x1").unwrap();
    let certificate = authority.issue(&key.csr_pem, &identity, &[], at, LIFETIME).unwrap();
    Credentials::from_pem(authority.certificate_pem(), &certificate, &key.key_pem).unwrap()
}

/// Fake identity API, which only renews certificates.
struct FakeIdentity(Arc<Authority>);

#[tonic::async_trait]
impl IdentityApi for FakeIdentity {
    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        Err(Status::unimplemented("not supported by the fake controller"))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        let peer = request.extensions().get::<Peer>().unwrap();
        let csr = &request.get_ref().csr_pem;
        let cert_pem = self.0.reissue(csr, peer.leaf().unwrap(), SystemTime::now(), LIFETIME).unwrap();
        Ok(Response::new(RenewResponse { cert_pem, ca_pem: self.0.certificate_pem().to_owned() }))
    }

    async fn share_vault(&self, _: Request<VaultKey>) -> Result<Response<VaultKey>, Status> {
        Err(Status::unimplemented("not supported by the fake controller"))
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
