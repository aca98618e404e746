//! gRPC service for notification channels (*targets*) and for silences, which mute problems for some time.
//!
//! A target with an `interval` is a heartbeat: its URL is called periodically, and it gets no messages. URLs
//! can contain tokens, so they are stored encrypted and never quoted in errors.

use std::{sync::Arc, time::Duration};

use tonic::{Request, Response, Status};

use super::delivery::{format_secret_binding, parse_url, send};
use crate::{
    access::{Call, audit, outgoing::admit, refuse, write},
    core::{Core, propose::parse_request_id},
};
use wharf_model::{
    NotifyChange, NotifyTarget, Principal, SentMessage, Silence, StackPattern, TargetSpec, ids::Millis,
};
use wharf_notify::{DeliveryState, create_test_message};
use wharf_problems::Kind;
use wharf_proto::{
    convert::check_name,
    missing_error,
    v1::{
        self, AddTargetRequest, ListNotifyRequest, SetSilenceRequest, TargetRequest, WriteResponse,
        notify_api_server::{NotifyApi, NotifyApiServer},
    },
};
use wharf_replicated::{
    access::{Action, Rights, check_connection},
    command::Command,
    handlers::derive_events,
    state::State,
};
use wharf_tls::parse_authorities;

/// Longest duration of a test. Clients wait for 20 seconds.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Allowed intervals of a heartbeat.
const INTERVALS: std::ops::RangeInclusive<Millis> = Millis::from_secs(5)..=Millis::from_days(1);
/// Longest duration of a silence.
const MAX_SILENCE: Duration = Duration::from_secs(90 * 24 * 3600);
const MAX_PATTERNS: usize = 64;
const MAX_CA_BYTES: usize = 64 << 10;
const MAX_ID_BYTES: usize = 300;

type ApiResult<T> = Result<Response<T>, Status>;

/// Handles requests about messages.
pub(crate) struct NotifyService {
    core: Arc<Core>,
}

impl NotifyService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> NotifyApiServer<Self> {
        NotifyApiServer::new(NotifyService { core })
    }

    /// Returns the call of a client who may take an action in some stack.
    fn begin<T>(&self, request: &Request<T>, action: Action) -> Result<Call, Status> {
        let call = Call::from_request(&self.core, request)?;
        call.rights().check_anywhere(action).map_err(refuse)?;
        Ok(call)
    }
}

/// Returns the owner of a caller's notification channels. Admins' channels belong to the cluster, so that
/// notifications continue when an admin leaves.
fn find_owner(call: &Call) -> Principal {
    // The command refuses this owner to a caller who is no admin.
    let account = if call.rights().is_admin() { None } else { call.actor.account.clone() };
    account.map_or(Principal::Admin, Principal::Account)
}

fn may_manage(call: &Call, target: &NotifyTarget) -> bool {
    call.rights().is_admin()
        || (target.spec.owner != Principal::Admin && target.spec.owner == find_owner(call))
}

/// Checks a name. A URL in place of the name is rejected first, because the error of `check_name` would quote
/// it.
fn check_target_name(name: &str) -> Result<(), Status> {
    if name.contains([':', '/']) {
        return Err(Status::invalid_argument(
            "name: looks like a URL; write the name of the target, such as ops",
        ));
    }
    Ok(check_name("name", name)?)
}

/// Validates the settings of a new target, except for its URL. Returns its parsed stack patterns.
fn check_settings(request: &AddTargetRequest) -> Result<Vec<StackPattern>, Status> {
    check_target_name(&request.name)?;
    let has_filter = !request.stacks.is_empty() || request.critical_only || request.deployments;
    let fault = if request.interval != 0 && !INTERVALS.contains(&Millis(request.interval)) {
        "interval: must be between 5 seconds and a day".to_owned()
    } else if request.interval != 0 && has_filter {
        "interval: a call has no messages, so it can have no filter".to_owned()
    } else if request.stacks.len() > MAX_PATTERNS {
        format!("stacks: more than {MAX_PATTERNS}")
    } else if request.ca_pem.len() > MAX_CA_BYTES {
        format!("ca_pem: is longer than {MAX_CA_BYTES} bytes")
    } else if let Err(error) = parse_authorities(&request.ca_pem) {
        error.to_string()
    } else {
        let patterns = request.stacks.iter().map(|text| text.parse::<StackPattern>());
        return patterns
            .collect::<Result<_, _>>()
            .map_err(|error| Status::invalid_argument(format!("stacks: {error}")));
    };
    Err(Status::invalid_argument(fault))
}

/// Validated request for a new target.
struct NewTarget {
    /// Settings to store. The URL in them is encrypted.
    spec: TargetSpec,
    /// Host of the URL.
    host: String,
    port: u16,
}

/// Validates a request, checks that the caller may make a controller connect to its server, and encrypts its
/// URL.
fn prepare_target(call: &Call, state: &State, request: &AddTargetRequest) -> Result<NewTarget, Status> {
    let stacks = check_settings(request)?;
    let endpoint = parse_url(&request.url, Millis(request.interval))
        .map_err(|error| Status::invalid_argument(format!("url: {error:#}")))?;
    let (host, port) = endpoint.find_server();
    check_connection(state, call.rights(), /* stack */ None, host, port).map_err(refuse)?;
    let url = call
        .vault
        .key_for_new_data(state)?
        .encrypt(&format_secret_binding(&request.name), request.url.as_bytes());
    let spec = TargetSpec {
        name: request.name.as_str().into(),
        service: endpoint.describe_service().to_owned(),
        url: url.map_err(|error| Status::internal(format!("cannot encrypt the URL: {error}")))?.into(),
        ca_pem: request.ca_pem.clone(),
        owner: find_owner(call),
        // An admin's target has no owner, so the admin's name is recorded here.
        added_by: if call.rights().is_admin() { call.actor.name.to_string() } else { String::new() },
        stacks,
        is_critical_only: request.critical_only,
        reports_deployments: request.deployments,
        interval: Millis(request.interval),
    };
    Ok(NewTarget { spec, host: host.to_owned(), port })
}

/// Stores a target. It first gets a test message, unless the request skips the test or is a retry.
async fn add_target(call: &Call, request: &AddTargetRequest) -> Result<WriteResponse, Status> {
    let state = call.published.state();
    let NewTarget { spec, host, port } = prepare_target(call, &state, request)?;
    let spec = Arc::new(spec);
    let command =
        Command::Notify { change: NotifyChange::Store { spec: spec.clone(), replace: request.replace } };
    let is_repeated = state.request_outcome(parse_request_id(&request.request_id)?).is_some();
    // Nobody should get a test message if the command will be refused. So it is authorized and simulated
    // (`derive_events`) first. `write` below reports the refusal.
    let is_acceptable = call.check(&state, &command).is_ok() && derive_events(&state, &command).is_ok();
    if !request.skip_test && !is_repeated && is_acceptable {
        // Check the connection before the test, so that a refusal is not reported as a failed test.
        admit(&state, call.rights(), /* stack */ None, &host, port).await?;
        drop(state);
        send_test(
            call,
            &spec,
            "; the target was not stored. To store it anyway, use wharf notify add with --no-test",
        )
        .await?;
    }
    write(call, &request.request_id, command).await
}

/// Sends a test message, or calls the URL of a heartbeat once. `advice` is appended to the error.
async fn send_test(call: &Call, spec: &TargetSpec, advice: &str) -> Result<(), Status> {
    call.record_decision(audit::describe("target.test", &*spec.name), Ok(())).await?;
    let message = create_test_message(&spec.name, &call.actor.name, call.proposer.now());
    let mut memory = DeliveryState::default();
    let reason = match tokio::time::timeout(TEST_TIMEOUT, send(call, spec, &message, &mut memory)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(failure)) => failure.reason,
        Err(_) => "the server does not answer in time".to_owned(),
    };
    let failure = format!("the test of {} has failed: {reason}", spec.name);
    Err(v1::Cause::advise_option(tonic::Code::FailedPrecondition, &failure, advice))
}

fn convert_target(state: &State, target: &NotifyTarget) -> v1::Target {
    let spec = &target.spec;
    let describe_owner = |id: &str| {
        let name = state.account(id).map(|(name, _)| name).or_else(|| state.find_removed_name(id));
        name.map_or(id, |name| &**name).to_owned()
    };
    let has_rights = Rights::of_owner(state, &spec.owner).check_anywhere(Action::Deploy).is_ok();
    v1::Target {
        name: spec.name.to_string(),
        service: spec.service.clone(),
        owner: spec.owner.find_account().map(describe_owner).unwrap_or_default(),
        added_by: spec.added_by.clone(),
        stacks: spec.stacks.iter().map(ToString::to_string).collect(),
        critical_only: spec.is_critical_only,
        deployments: spec.reports_deployments,
        interval: spec.interval.0,
        waiting: target.waiting.len() as u64,
        failure: if has_rights {
            target.failure.clone()
        } else {
            "its owner may no longer deploy".to_owned()
        },
        failing_since: target.failing_since.unwrap_or_default().0,
        sent: target.sent.iter().map(|message| convert_sent(message)).collect(),
    }
}

fn convert_sent(message: &SentMessage) -> v1::SentMessage {
    v1::SentMessage {
        number: message.number,
        at: message.at.0,
        kind: message.kind.to_string(),
        title: message.title.clone(),
    }
}

/// Validates a request for a silence. `problem` is empty, a kind of problem, or an id of the form
/// `KIND:NAME`. A `duration` of 0 ends an existing silence.
fn create_silence(call: &Call, request: &SetSilenceRequest) -> Result<Silence, Status> {
    let SetSilenceRequest { problem, stack, node, duration, request_id: _ } = request;
    let (kind, name) = problem.split_once(':').unwrap_or((problem.as_str(), ""));
    let is_id =
        Kind::parse(kind).is_some() && problem.len() <= MAX_ID_BYTES && !problem.contains(char::is_control);
    if !problem.is_empty() && !is_id {
        let kinds = Kind::ALL.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(", ");
        return Err(Status::invalid_argument(format!(
            "problem: write an id as wharf status prints it, or one of these kinds: {kinds}"
        )));
    }
    if Duration::from_millis(*duration) > MAX_SILENCE {
        return Err(Status::invalid_argument("duration: a silence lasts at most 90 days"));
    }
    // The silence of a non-admin user needs a stack. Most problem ids contain it: `KIND:STACK/NAME`.
    let stack = match name.split_once('/') {
        Some((stack_in_id, _)) if stack.is_empty() && !call.rights().is_admin() => stack_in_id,
        _ => stack.as_str(),
    };
    if !stack.is_empty() {
        check_name("stack", stack)?;
    }
    let node = if node.is_empty() {
        String::new()
    } else if let Some(found) = call.published.state().find_node(node) {
        found.name.clone()
    } else if *duration == 0 && node.len() <= MAX_ID_BYTES {
        // The silence of a node that has left the cluster can still be ended.
        node.clone()
    } else {
        return Err(missing_error("node", format!("{node:.80}")));
    };
    let until = if *duration == 0 { Default::default() } else { call.proposer.now().plus_millis(*duration) };
    Ok(Silence {
        problem: problem.clone(),
        stack: stack.to_owned(),
        node,
        until,
        user: call.actor.name.to_string(),
    })
}

fn may_see_silence(rights: &Rights, silence: &Silence) -> bool {
    match silence.stack.as_str() {
        // Without a stack, an id (`KIND:NAME`) can name an object of any stack, so only admins see it. A bare
        // kind reveals nothing.
        "" => rights.is_admin() || !silence.problem.contains(':'),
        stack => rights.allows(Action::Read, stack),
    }
}

#[tonic::async_trait]
impl NotifyApi for NotifyService {
    async fn add_target(&self, request: Request<AddTargetRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, Action::Deploy)?;
        add_target(&call, request.get_ref()).await.map(Response::new)
    }

    async fn remove_target(&self, request: Request<TargetRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, Action::Deploy)?;
        let TargetRequest { request_id, name } = request.into_inner();
        check_target_name(&name)?;
        let change = NotifyChange::Remove { name, owner: find_owner(&call) };
        write(&call, &request_id, Command::Notify { change }).await.map(Response::new)
    }

    async fn test_target(&self, request: Request<TargetRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, Action::Deploy)?;
        let name = request.into_inner().name;
        check_target_name(&name)?;
        let target = call.read_latest().await?.state.target(&name).cloned();
        let target = target
            .filter(|target| may_manage(&call, target))
            .ok_or_else(|| missing_error("target", &name))?;
        send_test(&call, &target.spec, "").await?;
        if !target.failure.is_empty() {
            // Record a success without a message (number 0). This clears the target's failure, and ends the
            // backoff of its waiting messages.
            let change = NotifyChange::Attempt { name, result: Ok(0) };
            call.proposer.propose_all(vec![Command::Notify { change }]).await?;
        }
        Ok(Response::new(WriteResponse::default()))
    }

    async fn list_targets(&self, request: Request<ListNotifyRequest>) -> ApiResult<v1::Targets> {
        let call = self.begin(&request, Action::Deploy)?;
        let state = call.read_latest().await?.state;
        let own = state.targets().filter(|target| may_manage(&call, target));
        Ok(Response::new(v1::Targets { targets: own.map(|target| convert_target(&state, target)).collect() }))
    }

    async fn set_silence(&self, request: Request<SetSilenceRequest>) -> ApiResult<WriteResponse> {
        let call = self.begin(&request, Action::Restart)?;
        let request = request.into_inner();
        let change = NotifyChange::Silence(create_silence(&call, &request)?);
        write(&call, &request.request_id, Command::Notify { change }).await.map(Response::new)
    }

    async fn list_silences(&self, request: Request<ListNotifyRequest>) -> ApiResult<v1::Silences> {
        let call = self.begin(&request, Action::Read)?;
        let state = call.read_latest().await?.state;
        let now = call.proposer.now();
        let shown =
            state.silences().filter(|silence| silence.until > now && may_see_silence(call.rights(), silence));
        let silences = shown.map(|silence| {
            let Silence { problem, stack, node, until, user } = Silence::clone(silence);
            v1::Silence { problem, stack, node, until: until.0, user }
        });
        Ok(Response::new(v1::Silences { silences: silences.collect() }))
    }
}
