//! Controller that only answers registries.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};
use wharf_identity::{
    Authority, CredentialsCell, Dialer, Protocols, Role, grpc_server, server_config, tls_incoming,
};
use wharf_proto::v1::check_user_request::User;
use wharf_proto::v1::registry_api_server::{RegistryApi, RegistryApiServer};
use wharf_proto::v1::{
    CheckUserRequest, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest, ImagesInUse, Members,
    Registries, RegistryRights, ReportReplicaRequest, ReportReplicaResponse,
};
use wharf_registry::Cluster;

use crate::cluster::issue_credentials;

/// Answers of a controller.
#[derive(Clone, Default)]
pub struct Controller {
    pub settings: Registries,
    pub images: Vec<String>,
    /// `None` while the controller does not respond.
    pub members: Arc<Mutex<Option<Members>>>,
    /// Number of requests for the members so far.
    pub member_requests: Arc<AtomicUsize>,
    /// Responses with the members wait while this is locked.
    pub member_responses: Arc<tokio::sync::Mutex<()>>,
    /// Ids of the accounts by the id itself and by their tokens. An account may write the repository whose
    /// name is its id.
    pub users: Arc<Mutex<HashMap<String, String>>>,
    /// Mark of the current text of all tokens.
    pub token_mark: Arc<Mutex<String>>,
}

impl Controller {
    /// Starts the controller. Returns the access of a registry to it.
    pub async fn start(self, authority: &Authority) -> Cluster {
        let issue = |role: Role| CredentialsCell::new(issue_credentials(authority, role, "m1", &[]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let config = server_config(&issue(Role::Controller), Protocols::Http2).unwrap();
        let server = grpc_server().add_service(RegistryApiServer::new(self));
        let incoming = tls_incoming(listener, config);
        tokio::spawn(async move { server.serve_with_incoming(incoming).await.unwrap() });
        let credentials = issue(Role::Registry);
        Cluster { dialer: Dialer::new(vec![address], credentials.clone()), credentials }
    }
}

#[tonic::async_trait]
impl RegistryApi for Controller {
    async fn get_images_in_use(
        &self,
        _: Request<GetImagesInUseRequest>,
    ) -> Result<Response<ImagesInUse>, Status> {
        Ok(Response::new(ImagesInUse { images: self.images.clone(), ..ImagesInUse::default() }))
    }

    async fn get_registries(&self, _: Request<GetRegistriesRequest>) -> Result<Response<Registries>, Status> {
        Ok(Response::new(self.settings.clone()))
    }

    async fn report_replica(
        &self,
        _: Request<ReportReplicaRequest>,
    ) -> Result<Response<ReportReplicaResponse>, Status> {
        Ok(Response::new(ReportReplicaResponse::default()))
    }

    async fn check_user(
        &self,
        request: Request<CheckUserRequest>,
    ) -> Result<Response<RegistryRights>, Status> {
        self.members.lock().as_ref().ok_or_else(|| Status::unavailable("no leader"))?;
        let CheckUserRequest { user, repository, pulled_repository } = request.into_inner();
        let (User::Account(key) | User::Token(key)) = user.unwrap();
        let account = self.users.lock().get(&key).cloned().unwrap_or_default();
        let refusal = match &*account {
            "" => "no such user",
            _ if pulled_repository == "bank" => "not your image",
            own if repository.is_empty() || repository == own => "",
            _ => "not your stack",
        };
        let rights = RegistryRights {
            name: account.clone(),
            account,
            is_admin: false,
            refusal: refusal.to_owned(),
            token_mark: self.token_mark.lock().clone(),
        };
        Ok(Response::new(rights))
    }

    async fn get_members(&self, _: Request<GetMembersRequest>) -> Result<Response<Members>, Status> {
        let members = self.members.lock().clone();
        self.member_requests.fetch_add(1, Ordering::SeqCst);
        drop(self.member_responses.lock().await);
        members.map(Response::new).ok_or_else(|| Status::unavailable("no leader"))
    }
}
