//! The gRPC service for registries that are members of the cluster: the images to keep, the settings of other
//! registries for the cache, the members of the cluster with the images that they push, and the rights of
//! users.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use crate::{
    base::clock,
    core::Core,
    features::{login::find_token_account, registry_replicas::handle_report},
    leader::{decide::dispatcher::create_registry_settings, dispatcher::Dispatcher},
};
use wharf_cluster::{
    access::{Action, ImageWrite, Refusal, Rights, check_image_write},
    ids::Timestamp,
    model::HolderRole,
    registry_roles::ReplicaReport,
    sources::list_expired_previews,
    state::State,
};
use wharf_proto::v1::{
    CheckUserRequest, ExpiredPreview, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest,
    ImagesInUse, MemberNode, Members, Registries, RegistryRights, ReportReplicaRequest,
    ReportReplicaResponse, check_user_request::User, registry_api_server::RegistryApi,
};

/// Handles requests of registries.
pub struct RegistryService {
    pub(crate) core: Arc<Core>,
}

#[tonic::async_trait]
impl RegistryApi for RegistryService {
    async fn get_images_in_use(
        &self,
        _: Request<GetImagesInUseRequest>,
    ) -> Result<Response<ImagesInUse>, Status> {
        let state = self.core.read_latest().await?.state;
        let images = state.images_in_use().into_iter().map(str::to_owned).collect();
        // A preview is a temporary stack for a Git branch. Registries delete the images of expired previews.
        let expired_previews = list_expired_previews(&state)
            .map(|(source, stack)| ExpiredPreview { source: source.to_owned(), stack: stack.to_owned() })
            .collect();
        Ok(Response::new(ImagesInUse { images, expired_previews }))
    }

    async fn get_registries(&self, _: Request<GetRegistriesRequest>) -> Result<Response<Registries>, Status> {
        let state = self.core.read_latest().await?.state;
        // Only a registry that caches images of other registries needs their passwords.
        let hosts: Vec<&str> = if state.cache_registry().is_some() {
            state.registries().map(|registry| &*registry.host).collect()
        } else {
            Vec::new()
        };
        let mut settings = create_registry_settings(&state, hosts);
        self.core.vault.decrypt_logins(&state, &mut settings.logins);
        Ok(Response::new(settings))
    }

    async fn get_members(&self, _: Request<GetMembersRequest>) -> Result<Response<Members>, Status> {
        let state = self.core.read_latest().await?.state;
        let sessions = self.core.extension::<Dispatcher>().current_sessions();
        let mut pushes = sessions.map(|sessions| sessions.list_pushes()).unwrap_or_default();
        let nodes = state.nodes().map(|node| MemberNode {
            id: node.id.to_string(),
            pushes: pushes.remove(&node.id).unwrap_or_default(),
        });
        let controllers = state.controllers().map(|controller| controller.id.to_string());
        let list_revoked = |role| state.revoked_ids(role).map(str::to_owned).collect();
        Ok(Response::new(Members {
            controllers: controllers.collect(),
            nodes: nodes.collect(),
            revoked_admins: list_revoked(HolderRole::Admin),
            revoked_registries: list_revoked(HolderRole::Registry),
            controller_addresses: state.controllers().map(|controller| controller.address.clone()).collect(),
        }))
    }

    async fn report_replica(
        &self,
        request: Request<ReportReplicaRequest>,
    ) -> Result<Response<ReportReplicaResponse>, Status> {
        let host = request.get_ref().host.clone();
        let report = ReplicaReport::try_from(request.into_inner())?;
        let roles = handle_report(&self.core, host, &report).await?;
        Ok(Response::new(ReportReplicaResponse { roles: roles.map(Into::into) }))
    }

    async fn check_user(
        &self,
        request: Request<CheckUserRequest>,
    ) -> Result<Response<RegistryRights>, Status> {
        let CheckUserRequest { user, repository } = request.into_inner();
        let user = user.ok_or_else(|| Status::invalid_argument("user: is missing"))?;
        let state = self.core.read_latest().await?.state;
        let rights = find_rights(&state, &user, &repository, clock::now());
        Ok(Response::new(
            rights.unwrap_or_else(|Refusal(refusal)| RegistryRights { refusal, ..RegistryRights::default() }),
        ))
    }
}

/// Returns what a user may do in a repository. `Err` means that the user has no access at all. `Ok` with a
/// `refusal` means that the user may read, but may not write to `repository`. An empty `repository` checks no
/// write.
fn find_rights(
    state: &State,
    user: &User,
    repository: &str,
    now: Timestamp,
) -> Result<RegistryRights, Refusal> {
    let found = match user {
        User::Account(id) => {
            state.account(id).filter(|(_, account)| account.expires.is_none_or(|end| now < end))
        }
        User::Token(text) => find_token_account(state, text, now),
    };
    let (name, account) = found.ok_or_else(|| {
        Refusal("this user or token was removed, has expired, or belongs to another cluster".to_owned())
    })?;
    let rights = Rights::of_account(state, account);
    rights.check_anywhere(Action::Read)?;
    let refusal = match repository {
        "" => None,
        repository => check_image_write(state, &rights, ImageWrite::Repository(repository)).err(),
    };
    Ok(RegistryRights {
        account: account.id.to_string(),
        name: name.to_string(),
        is_admin: rights.is_admin(),
        refusal: refusal.map(|refusal| refusal.0).unwrap_or_default(),
    })
}
