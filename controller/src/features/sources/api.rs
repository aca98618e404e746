//! gRPC service for sources, the Git repositories from which stacks are deployed. The leader handles all
//! calls.
//!
//! A source has the name of its main stack. It can also deploy a *preview* stack for each branch. Its *forge*
//! is the hosting service of the repository, such as GitHub.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use tonic::{Request, Response, Status};

use super::{SourceWork, build_logs::LogName, keys, polls::poll_now};
use crate::{
    access::{Call, refuse, write},
    core::Core,
    features::sources::forges::Forges,
};
use wharf_leader::sources::{DEFAULT_KEEP_TIME, Remote, check_source};
use wharf_model::{DeploymentState, Source, SourceSecret, SourceSpec, ids::Millis};
use wharf_proto::{
    missing_error,
    v1::{
        ApproveSourceRequest, ReadSourceResponse, SetSourceRequest, SourceRequest, WriteResponse,
        source_api_server::{SourceApi, SourceApiServer},
    },
};
use wharf_replicated::{
    access::{Action, check_connection},
    command::SourceChange,
    diff::Disclosure,
    state::State,
};

/// Longest time for which a call waits for the poll of the repository. Clients give up after 20 s.
const POLL_WAIT: Duration = Duration::from_secs(4);
/// Longest token or key of a server, in bytes.
const MAX_TOKEN_BYTES: usize = 4096;
/// Largest size of all variables, in bytes.
const MAX_VARIABLES_BYTES: usize = 64 << 10;
/// Largest size of the certificates of authorities, in bytes.
const MAX_CA_BYTES: usize = 64 << 10;
/// Limits of the time for which the data of a removed preview is kept. A user can also choose to keep it for
/// ever.
const MAX_KEEP_TIME: Millis = Millis::from_days(3650);
const MIN_KEEP_TIME: Millis = Millis::from_secs(1);
/// Largest number of SSH host keys in one request.
const MAX_GIVEN_HOST_KEYS: usize = 8;

/// Handles requests about sources.
pub(crate) struct SourceService(Arc<Core>);

impl SourceService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> SourceApiServer<Self> {
        SourceApiServer::new(SourceService(core))
    }

    /// Checks that the client may deploy a stack. Handlers call this first, because their other errors could
    /// reveal whether the stack has a source.
    fn begin<T>(&self, request: &Request<T>, stack: &str) -> Result<Call, Status> {
        let call = Call::from_request(&self.0, request)?;
        call.rights().check(Action::Deploy, stack).map_err(refuse)?;
        Ok(call)
    }
}

type ApiResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl SourceApi for SourceService {
    async fn set_source(&self, request: Request<SetSourceRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, &request.get_ref().name)?;
        let request = request.into_inner();
        let source = Box::new(change_source(&call, &call.published.state(), &request)?);
        let response = write(&call, &request.request_id, SourceChange::Set { source }.into()).await?;
        poll_now(&call, &request.name, POLL_WAIT).await;
        Ok(Response::new(response))
    }

    async fn remove_source(&self, request: Request<SourceRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, &request.get_ref().name)?;
        let request = request.into_inner();
        write(&call, &request.request_id, SourceChange::Remove { name: request.name }.into())
            .await
            .map(Response::new)
    }

    async fn read_source(&self, request: Request<SourceRequest>) -> ApiResult<ReadSourceResponse> {
        let name = &request.get_ref().name;
        let call = self.begin(&request, name)?;
        let state = call.read_latest().await?.state;
        let source = state.find_source_of(name).ok_or_else(|| missing_error("source", name))?;
        let mut response = ReadSourceResponse::default();
        let logged = request.get_ref().build_log;
        if logged > 0 {
            let mut deployments = source
                .stacks
                .get(name.as_str())
                .into_iter()
                .flat_map(|stack| stack.deployments.iter().chain(&stack.running));
            if let Some(deployment) = deployments.find(|deployment| deployment.number == logged) {
                response.build_log =
                    call.extension::<SourceWork>().build_logs.read(&LogName::new(name, deployment));
            }
            return Ok(Response::new(response));
        }
        // Include the plan of a deployment that waits for approval.
        let waiting =
            source.stacks.get(name.as_str()).and_then(|stack| stack.find_in_state(DeploymentState::Waiting));
        if let Some(waiting) = waiting
            && let Some(plan) = &waiting.plan
        {
            let mut plan = call.vault.decrypt_plan(&state, name, plan)?;
            // The caller may deploy the stack, and so may also read its values.
            plan.disclose(if request.get_ref().show_values { Disclosure::All } else { Disclosure::Harmless });
            response.plan = Some(plan);
            response.deployment = waiting.number;
        }
        // `name` may be a preview. The secret of the source is only for users who may deploy its main stack.
        if call.rights().allows(Action::Deploy, &source.name) {
            let secret = call.vault.read_source_secret(&state, source, SourceSecret::WebhookSecret)?;
            response.webhook_secret = String::from_utf8_lossy(&secret.unwrap_or_default()).into_owned();
            response.webhook_url =
                super::forges::webhooks::format_url(&state, &source.name).unwrap_or_default();
            response.forge_error = call.extension::<Forges>().find_error(&source.name).unwrap_or_default();
        }
        Ok(Response::new(response))
    }

    async fn deploy_source(&self, request: Request<SourceRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, &request.get_ref().name)?;
        let request = request.into_inner();
        let checked = call.published.state().check_active("deploy from Git");
        checked.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        // Poll first, because the user may have pushed just now and wants that commit.
        let source = call.published.state().find_source_of(&request.name).map(|source| source.name.clone());
        if let Some(source) = source {
            poll_now(&call, &source, POLL_WAIT).await;
        }
        let change = SourceChange::Request { stack: request.name, accepts_loss: request.accepts_loss };
        write(&call, &request.request_id, change.into()).await.map(Response::new)
    }

    /// Handles a webhook that another controller has received. `access::gate::rules` admits only controllers.
    async fn wake_source(&self, request: Request<SourceRequest>) -> ApiResult<WriteResponse> {
        super::request_poll(&self.0, &request.get_ref().name)
            .map(|()| Response::new(WriteResponse::default()))
    }

    async fn approve_source(&self, request: Request<ApproveSourceRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, &request.get_ref().name)?;
        let request = request.into_inner();
        let change = SourceChange::Approve { stack: request.name, number: request.deployment };
        write(&call, &request.request_id, change.into()).await.map(Response::new)
    }
}

/// Returns the source with the changes of a request, without its stacks. The caller becomes its author, with
/// whose permissions it deploys. Otherwise, a user could point an admin's source at another repository.
fn change_source(call: &Call, state: &State, request: &SetSourceRequest) -> Result<Source, Status> {
    let name = request.name.as_str();
    let spec = SourceSpec::from(
        request.settings.clone().ok_or_else(|| Status::invalid_argument("settings: is missing"))?,
    );
    check_source(name, &spec).map_err(Status::invalid_argument)?;
    let remote = Remote::parse(&spec.url).map_err(Status::invalid_argument)?;
    check_connection(state, call.rights(), Some(name), &remote.host, remote.port).map_err(refuse)?;
    let existing = state.source(name).map(|existing| Source::clone(existing)).unwrap_or_default();
    let has_new_url = existing.spec.url != spec.url;
    let has_new_forge_url = existing.spec.forge_url != spec.forge_url;
    let mut source = Source {
        name: name.into(),
        version: request.expected_version,
        spec,
        author: call.to_delegate(),
        secrets: existing.secrets,
        deploy_key: existing.deploy_key,
        host_keys: if request.forget_host_keys { Vec::new() } else { existing.host_keys },
        ca_pem: request.ca_pem.clone().unwrap_or(existing.ca_pem),
        keep_preview_data: choose_keep_time(state, request)?,
        ..Source::default()
    };
    if source.ca_pem.len() > MAX_CA_BYTES {
        return Err(Status::invalid_argument(format!("ca_pem: is longer than {MAX_CA_BYTES} bytes")));
    }
    wharf_tls::parse_authorities(&source.ca_pem)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    replace_host_keys(&mut source, &remote, &request.host_keys)?;
    let mut secrets = vec![(SourceSecret::Variables, merge_variables(call, state, &source, request)?)];
    // A stored token is dropped when the address to which it is sent changes. Otherwise, a user could have
    // somebody else's token sent to their own server.
    let tokens = [
        (SourceSecret::Token, &request.token, has_new_url),
        (SourceSecret::ForgeToken, &request.forge_token, has_new_url || has_new_forge_url),
    ];
    for (secret, new_token, is_dropped) in tokens {
        if new_token
            .as_ref()
            .is_some_and(|token| token.len() > MAX_TOKEN_BYTES || token.contains(char::is_control))
        {
            return Err(Status::invalid_argument(format!(
                "token: must be one line of at most {MAX_TOKEN_BYTES} bytes"
            )));
        }
        match new_token {
            Some(token) => secrets.push((secret, token.clone())),
            // An empty secret is removed.
            None if is_dropped => secrets.push((secret, String::new())),
            None => {}
        }
    }
    if request.renew_keys || source.deploy_key.is_empty() {
        let key = keys::create_deploy_key(name)?;
        source.deploy_key = key.public;
        secrets.extend([
            (SourceSecret::DeployKey, key.private),
            (SourceSecret::WebhookSecret, keys::create_webhook_secret()?),
        ]);
    }
    for (secret, plain) in secrets {
        call.vault.store_source_secret(state, &mut source, secret, plain.as_bytes())?;
    }
    Ok(source)
}

/// Applies the changes of a request to the stored variables of a source. Returns all variables as JSON.
fn merge_variables(
    call: &Call,
    state: &State,
    source: &Source,
    request: &SetSourceRequest,
) -> Result<String, Status> {
    let mut variables = call.vault.read_source_variables(state, source)?;
    variables.retain(|name, _| !request.removed_variables.contains(name));
    variables.extend(request.variables.clone());
    let json = serde_json::to_string(&variables).map_err(|error| Status::internal(error.to_string()))?;
    if json.len() > MAX_VARIABLES_BYTES {
        return Err(Status::invalid_argument(format!(
            "variables: have more than {} KiB",
            MAX_VARIABLES_BYTES >> 10
        )));
    }
    Ok(json)
}

/// Returns the time for which a source keeps the data of removed previews. `None` means for ever, and a
/// request asks for that with zero. Only new sources get the default, so an existing source never begins to
/// delete data by itself.
fn choose_keep_time(state: &State, request: &SetSourceRequest) -> Result<Option<Millis>, Status> {
    match (request.keep_preview_data.map(Millis), state.source(&request.name)) {
        (Some(Millis::ZERO), _) => Ok(None),
        (Some(time), _) if (MIN_KEEP_TIME..=MAX_KEEP_TIME).contains(&time) => Ok(Some(time)),
        (Some(_), _) => Err(Status::invalid_argument("keep-preview-data: must be between 1s and 10 years")),
        (None, Some(existing)) => Ok(existing.keep_preview_data),
        (None, None) => Ok(Some(DEFAULT_KEEP_TIME)),
    }
}

/// Replaces the known SSH host keys of a server, if any are given. Each is `TYPE KEY`, or a whole line of
/// `ssh-keyscan`. They are stored as lines of `known_hosts`: `HOST TYPE KEY`.
fn replace_host_keys(source: &mut Source, remote: &Remote, keys: &[String]) -> Result<(), Status> {
    if keys.is_empty() {
        return Ok(());
    }
    let host = remote.format_known_host();
    source.host_keys.retain(|line| line.split(' ').next() != Some(host.as_str()));
    for key in keys {
        let words: Vec<&str> = key.split_whitespace().collect();
        let is_within_limits = key.len() <= MAX_TOKEN_BYTES && keys.len() <= MAX_GIVEN_HOST_KEYS;
        let found =
            if is_within_limits { words.windows(2).find(|pair| is_host_key(pair[0], pair[1])) } else { None };
        let found = found.ok_or_else(|| {
            Status::invalid_argument(format!(
                "host-key: give up to {MAX_GIVEN_HOST_KEYS} keys such as \"ssh-ed25519 AAAA...\""
            ))
        })?;
        source.host_keys.push(format!("{host} {}", found.join(" ")));
    }
    Ok(())
}

/// Returns whether two words are the type and the Base64 text of an SSH key, such as `ssh-ed25519 AAAA...`.
/// The decoded key repeats its type, after a length of four bytes.
fn is_host_key(key_type: &str, encoded: &str) -> bool {
    let decoded = BASE64_STANDARD.decode(encoded).unwrap_or_default();
    key_type.contains('-') && decoded.get(4..).is_some_and(|rest| rest.starts_with(key_type.as_bytes()))
}
