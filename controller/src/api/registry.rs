//! The gRPC service for registries that are members of the cluster: the images to keep, the settings of other
//! registries for the cache, the members of the cluster with the images that they push, and the rights of
//! users.

mod rules;

use std::sync::Arc;

use tonic::{Request, Response, Status};

use crate::{
    access::{gate::Caller, holders::find_token_mark},
    base::clock,
    core::Core,
    features::{login::find_token_account, registry_replicas::handle_report},
    leader::{decide::dispatcher::create_registry_settings, dispatcher::Dispatcher},
};
use wharf_leader::sources::list_expired_previews;
use wharf_model::{HolderRole, ReplicaReport, ids::Timestamp};
use wharf_proto::v1::{
    CheckUserRequest, ExpiredPreview, GetImagesInUseRequest, GetMembersRequest, GetRegistriesRequest,
    ImagesInUse, MemberNode, Members, Registries, RegistryRights, ReportReplicaRequest,
    ReportReplicaResponse, check_user_request::User, registry_api_server::RegistryApi,
};
use wharf_replicated::{
    access::{Action, ImageRead, ImageWrite, Refusal, Rights, check_image_read, check_image_write},
    state::State,
};

/// Handles requests of registries.
pub struct RegistryService {
    pub(crate) core: Arc<Core>,
}

/// Request that has passed its rule, without its message.
struct Admitted<'a> {
    core: &'a Core,
    /// State of a linearizable read, against which the rule was checked.
    state: Arc<State>,
    /// Id in the sender's certificate.
    sender: String,
}

impl RegistryService {
    /// Checks a request against the rule of its message.
    async fn admit<M: rules::Message>(&self, request: Request<M>) -> Result<(Admitted<'_>, M), Status> {
        let identity = Caller::from_extensions(&request)?.identity().map(|identity| identity.id.clone());
        let sender = identity.ok_or_else(|| Status::unauthenticated("a registry needs its certificate"))?;
        let message = request.into_inner();
        let state = self.core.read_latest().await?.state;
        rules::check(&state, &sender, message.concern())?;
        Ok((Admitted { core: &self.core, state, sender }, message))
    }
}

/// Implements all calls by the functions of the same names. Each call goes through `admit`, so a message
/// without a rule does not compile.
macro_rules! implement_calls {
    ($($name:ident($request:ty) -> $response:ty;)*) => {
        #[tonic::async_trait]
        impl RegistryApi for RegistryService {
            $(async fn $name(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let (call, message) = self.admit(request).await?;
                $name(&call, message).await.map(Response::new)
            })*
        }
    };
}

implement_calls! {
    get_images_in_use(GetImagesInUseRequest) -> ImagesInUse;
    get_registries(GetRegistriesRequest) -> Registries;
    get_members(GetMembersRequest) -> Members;
    report_replica(ReportReplicaRequest) -> ReportReplicaResponse;
    check_user(CheckUserRequest) -> RegistryRights;
}

async fn get_images_in_use(call: &Admitted<'_>, _: GetImagesInUseRequest) -> Result<ImagesInUse, Status> {
    let images = call.state.images_in_use().into_iter().map(str::to_owned).collect();
    // A preview is a temporary stack for a Git branch. Registries delete the images of expired previews.
    let expired_previews = list_expired_previews(&call.state)
        .map(|(source, stack)| ExpiredPreview { source: source.to_owned(), stack: stack.to_owned() })
        .collect();
    Ok(ImagesInUse { images, expired_previews })
}

async fn get_registries(call: &Admitted<'_>, _: GetRegistriesRequest) -> Result<Registries, Status> {
    let state = &call.state;
    // Only a registry that caches images of other registries needs their passwords.
    let hosts: Vec<&str> = if state.cache_registry().is_some() {
        state.registries().map(|registry| &*registry.host).collect()
    } else {
        Vec::new()
    };
    let mut settings = create_registry_settings(state, hosts);
    call.core.vault.decrypt_logins(state, &mut settings.logins);
    Ok(settings)
}

async fn get_members(call: &Admitted<'_>, _: GetMembersRequest) -> Result<Members, Status> {
    let state = &call.state;
    let sessions = call.core.extension::<Dispatcher>().current_sessions();
    let mut pushes = sessions.map(|sessions| sessions.list_pushes()).unwrap_or_default();
    let nodes = state.nodes().map(|node| MemberNode {
        id: node.id.to_string(),
        pushes: pushes.remove(&node.id).unwrap_or_default(),
    });
    let controllers = state.controllers().map(|controller| controller.id.to_string());
    let list_revoked = |role| state.revoked_ids(role).map(str::to_owned).collect();
    Ok(Members {
        controllers: controllers.collect(),
        nodes: nodes.collect(),
        revoked_admins: list_revoked(HolderRole::Admin),
        revoked_registries: list_revoked(HolderRole::Registry),
        controller_addresses: state.controllers().map(|controller| controller.address.clone()).collect(),
    })
}

async fn report_replica(
    call: &Admitted<'_>,
    request: ReportReplicaRequest,
) -> Result<ReportReplicaResponse, Status> {
    let host = request.host.clone();
    let report = ReplicaReport { identity: call.sender.clone(), ..ReplicaReport::try_from(request)? };
    let roles = handle_report(call.core, &call.state, host, &report).await?;
    Ok(ReportReplicaResponse { roles: roles.map(Into::into) })
}

async fn check_user(call: &Admitted<'_>, request: CheckUserRequest) -> Result<RegistryRights, Status> {
    let CheckUserRequest { user, repository, pulled_repository } = request;
    let user = user.ok_or_else(|| Status::invalid_argument("user: is missing"))?;
    let rights = find_rights(&call.state, &user, &repository, &pulled_repository, clock::now());
    Ok(rights.unwrap_or_else(|refusal| RegistryRights { refusal: refusal.0, ..RegistryRights::default() }))
}

/// Returns what a user may do in a repository. `Err` means that the user has no access at all. `Ok` with a
/// `refusal` means that the user may not write to `repository`, or not pull from `pulled_repository`. An
/// empty name is not checked.
fn find_rights(
    state: &State,
    user: &User,
    repository: &str,
    pulled_repository: &str,
    now: Timestamp,
) -> Result<RegistryRights, Refusal> {
    let found = match user {
        User::Account(id) => {
            state.account(id).filter(|(_, account)| account.expires.is_none_or(|end| now < end))
        }
        User::Token(text) => find_token_account(state, text, now),
    };
    let (name, account) = found.ok_or_else(|| {
        Refusal::new("this user or token was removed, has expired, or belongs to another cluster".to_owned())
    })?;
    let rights = Rights::of_account(state, account);
    rights.check_anywhere(Action::Read)?;
    let refusal = match (repository, pulled_repository) {
        ("", "") => None,
        ("", pulled) => check_image_read(state, &rights, ImageRead::Repository(pulled)).err(),
        (repository, _) => check_image_write(state, &rights, ImageWrite::Repository(repository)).err(),
    };
    Ok(RegistryRights {
        account: account.id.to_string(),
        name: name.to_string(),
        is_admin: rights.is_admin(),
        refusal: refusal.map(|refusal| refusal.0).unwrap_or_default(),
        token_mark: find_token_mark(account).map(|mark| mark.to_string()).unwrap_or_default(),
    })
}
