//! gRPC service for sources. The leader answers all calls.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use tonic::{Request, Response, Status};

use super::{keys, polls::poll_now};
use crate::{
    access::{Call, refuse, write},
    core::Core,
    features::sources::forges::Forges,
};
use wharf_cluster::{
    access::{Action, check_connection},
    command::SourceChange,
    level::Level,
    model::{DeploymentState, Source, SourceSecret, SourceSpec},
    sources::{DEFAULT_KEEP_TIME, Remote, check_source},
    state::State,
};
use wharf_proto::{
    missing_error,
    v1::{
        ApproveSourceRequest, ReadSourceResponse, SetSourceRequest, SourceRequest, WriteResponse,
        source_api_server::{SourceApi, SourceApiServer},
    },
};

/// Longest time for which a call waits for the poll of the repository. Clients give up after 20 s.
const POLL_WAIT: Duration = Duration::from_secs(4);
/// Longest token or key of a server, in bytes.
const MAX_TOKEN_BYTES: usize = 4096;
/// Largest size of all variables, in bytes.
const MAX_VARIABLES_BYTES: usize = 64 << 10;
/// Largest size of the certificates of authorities, in bytes.
const MAX_CA_BYTES: usize = 64 << 10;
/// Longest time for which the data of previews is kept, unless it stays for ever: ten years.
const MAX_KEEP_TIME: u64 = 3650 * 24 * 3_600_000;
/// Largest number of keys of one server.
const MAX_GIVEN_HOST_KEYS: usize = 8;

/// Handles requests about sources.
pub(crate) struct SourceService(Arc<Core>);

impl SourceService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> SourceApiServer<Self> {
        SourceApiServer::new(SourceService(core))
    }

    /// Returns the call of a client that may deploy a stack. Other errors could tell what its source is.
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
        let waiting =
            source.stacks.get(name.as_str()).and_then(|stack| stack.find_in_state(DeploymentState::Waiting));
        if let Some(waiting) = waiting
            && let Some(plan) = &waiting.plan
        {
            response.plan = Some(call.vault.decrypt_plan(&state, name, plan)?);
            response.deployment = waiting.number;
        }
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
        // The user may have pushed just now, and does not mean the commit before.
        let source = call.published.state().find_source_of(&request.name).map(|source| source.name.clone());
        if let Some(source) = source {
            poll_now(&call, &source, POLL_WAIT).await;
        }
        write(&call, &request.request_id, SourceChange::Request { stack: request.name }.into())
            .await
            .map(Response::new)
    }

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

/// Returns the source that a request asks for, without its stacks. It has the caller's rights: otherwise, a
/// user could give an admin's source another repository.
fn change_source(call: &Call, state: &State, request: &SetSourceRequest) -> Result<Source, Status> {
    let name = request.name.as_str();
    let spec = SourceSpec::from(
        request.settings.clone().ok_or_else(|| Status::invalid_argument("settings: is missing"))?,
    );
    check_source(name, &spec).map_err(Status::invalid_argument)?;
    let remote = Remote::parse(&spec.url).map_err(Status::invalid_argument)?;
    check_connection(state, call.rights(), Some(name), &remote.host, remote.port).map_err(refuse)?;
    let known = state.source(name).map(|known| Source::clone(known)).unwrap_or_default();
    let has_moved = known.spec.url != spec.url;
    let has_forge_moved = known.spec.forge_url != spec.forge_url;
    let mut source = Source {
        name: name.into(),
        version: request.expected_version,
        spec,
        author: call.to_delegate(),
        secrets: known.secrets,
        deploy_key: known.deploy_key,
        host_keys: if request.forget_host_keys { Vec::new() } else { known.host_keys },
        ca_pem: request.ca_pem.clone().unwrap_or(known.ca_pem),
        keep_preview_data: choose_keep_time(state, request)?,
        ..Source::default()
    };
    if source.ca_pem.len() > MAX_CA_BYTES {
        return Err(Status::invalid_argument(format!("ca_pem: is longer than {MAX_CA_BYTES} bytes")));
    }
    wharf_tls::parse_authorities(&source.ca_pem)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    replace_host_keys(&mut source, &remote, &request.host_keys)?;
    let mut variables = call.vault.read_source_variables(state, &source)?;
    variables.retain(|name, _| !request.removed_variables.contains(name));
    variables.extend(request.variables.clone());
    let variables = serde_json::to_string(&variables).map_err(|error| Status::internal(error.to_string()))?;
    if variables.len() > MAX_VARIABLES_BYTES {
        return Err(Status::invalid_argument(format!(
            "variables: have more than {} KiB",
            MAX_VARIABLES_BYTES >> 10
        )));
    }
    let mut secrets = vec![(SourceSecret::Variables, variables)];
    // Whoever may change the address must not be able to send somebody else's token there.
    let tokens = [
        (SourceSecret::Token, &request.token, has_moved),
        (SourceSecret::ForgeToken, &request.forge_token, has_moved || has_forge_moved),
    ];
    for (secret, given, is_dropped) in tokens {
        if given
            .as_ref()
            .is_some_and(|token| token.len() > MAX_TOKEN_BYTES || token.contains(char::is_control))
        {
            return Err(Status::invalid_argument(format!(
                "token: must be one line of at most {MAX_TOKEN_BYTES} bytes"
            )));
        }
        secrets.extend(given.clone().or(is_dropped.then(String::new)).map(|token| (secret, token)));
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

/// Returns the time for which a source keeps the data of former previews. An existing source deletes none
/// until a user asks for that.
fn choose_keep_time(state: &State, request: &SetSourceRequest) -> Result<Option<u64>, Status> {
    match (request.keep_preview_data, state.source(&request.name)) {
        (Some(0), _) => Ok(None),
        (Some(time @ 1000..=MAX_KEEP_TIME), _) => Ok(Some(time)),
        (Some(_), _) => Err(Status::invalid_argument("keep-preview-data: must be between 1s and 10 years")),
        (None, Some(known)) => Ok(known.keep_preview_data),
        (None, None) => Ok((state.level() >= Level::SEVENTH).then_some(DEFAULT_KEEP_TIME)),
    }
}

/// Replaces the known keys of a server, if any are given. Each is `TYPE KEY`, and may be a whole line of
/// `ssh-keyscan`.
fn replace_host_keys(source: &mut Source, remote: &Remote, keys: &[String]) -> Result<(), Status> {
    let host = remote.name_known_host();
    source.host_keys.retain(|line| keys.is_empty() || line.split(' ').next() != Some(host.as_str()));
    for key in keys {
        let words: Vec<&str> = key.split_whitespace().collect();
        // The encoded key begins with its type.
        let is_key = |pair: &&[&str]| {
            let decoded = BASE64_STANDARD.decode(pair[1]).unwrap_or_default();
            pair[0].contains('-') && decoded.get(4..).is_some_and(|rest| rest.starts_with(pair[0].as_bytes()))
        };
        let found = words
            .windows(2)
            .find(is_key)
            .filter(|_| key.len() <= MAX_TOKEN_BYTES && keys.len() <= MAX_GIVEN_HOST_KEYS);
        let found = found.ok_or_else(|| {
            Status::invalid_argument(format!(
                "host-key: give up to {MAX_GIVEN_HOST_KEYS} keys such as \"ssh-ed25519 AAAA...\""
            ))
        })?;
        source.host_keys.push(format!("{host} {}", found.join(" ")));
    }
    Ok(())
}
