//! The tokio task that delivers to one notification channel (*target*). There are two kinds of targets:
//!
//! * An ordinary target has a replicated queue of messages, which `deliver_queue` sends in order.
//! * A *heartbeat* target gets no messages. `send_heartbeats` calls its URL at an interval, so that a
//!   monitoring service notices when the calls stop.
//!
//! Failures are retried with backoff. A message is removed from the queue only after it was sent, so it can
//! arrive twice if the leader changes in between. It arrives at least once, with these exceptions:
//!
//! * If the server refuses its content, a short note is sent in its place.
//! * If some recipients accept it and the others refuse it, it counts as delivered (`Delivered::Partly`).
//! * If the queue overflows, old messages are dropped. The next delivered message says how many.

use std::{sync::Arc, time::Duration};

use reqwest::{Method, header};
use rustls::ClientConfig;
use tokio::{
    net::TcpStream,
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use crate::{
    access::outgoing::{Destination, REQUEST_TIMEOUT, admit, prepare_request, read_body},
    base::clock,
    core::{Core, propose::WriteError},
};
use wharf_model::{Message, NotifyChange, NotifyTarget, TargetSpec, ids::Millis};
use wharf_notify::{
    Delivered, DeliveryState, Endpoint, Failure, FailureKind, HttpClient, Request, Response, RetryDelays,
    Transport, add_dropped_note, create_replacement_message, create_test_message, send_mail,
};
use wharf_replicated::{access::Rights, command::Command};
use wharf_tls::{MachineRoots, http::HttpError, parse_authorities};

/// Pause between two messages, which is Slack's limit.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest duration of a mail. Some servers greet late on purpose.
const MAIL_TIMEOUT: Duration = Duration::from_secs(60);
/// Size at which the rest of a response is ignored.
const MAX_RESPONSE_BYTES: usize = 16 << 10;
/// Message number with which a heartbeat is recorded. No queued message has it.
const NO_MESSAGE: u64 = 0;
/// Stack for which a connection is checked. A target belongs to no stack, so the permits of all stacks in
/// which its owner may deploy apply.
const NO_STACK: Option<&str> = None;

/// Returns the text that binds an encrypted URL to its target.
pub(super) fn format_secret_binding(target: &str) -> String {
    format!("notify/{target}")
}

/// Parses the URL of a target. A non-zero `interval` makes it the URL of a heartbeat.
pub(super) fn parse_url(url: &str, interval: Millis) -> anyhow::Result<Endpoint> {
    if interval.is_zero() { Endpoint::parse(url) } else { Endpoint::parse_heartbeat(url) }
}

/// Serves a target until it is removed or, unless it is a heartbeat target, until its queue is empty.
///
/// `delivery_state` is what one attempt remembers for the next: the recipients that already have the current
/// message, and the session with a Matrix server. The caller passes it on to the target's next tokio task.
pub(super) async fn run(
    core: Arc<Core>,
    spec: Arc<TargetSpec>,
    delivery_state: Arc<Mutex<DeliveryState>>,
) -> Result<(), WriteError> {
    let mut delivery_state = delivery_state.lock().await;
    if spec.is_heartbeat() {
        send_heartbeats(&core, &spec, &mut delivery_state).await
    } else {
        deliver_queue(&core, &spec, &mut delivery_state).await
    }
}

/// Sends the queued messages of a target, the oldest first, until none is left or the target is removed.
async fn deliver_queue(
    core: &Core,
    spec: &TargetSpec,
    delivery_state: &mut DeliveryState,
) -> Result<(), WriteError> {
    let mut delays = RetryDelays::default();
    loop {
        let Some(target) = core.published.state().target(&spec.name).cloned() else { return Ok(()) };
        let Some(oldest) = target.waiting.front() else { return Ok(()) };
        let mut message = Message::clone(oldest);
        add_dropped_note(&mut message, target.dropped);
        let started = Instant::now();
        let mut result = send(core, spec, &message, delivery_state).await;
        // A message whose content the server refuses would block the queue for ever. So a short note is sent
        // in its place, which says that a message was refused.
        if result.as_ref().is_err_and(|failure| failure.kind == FailureKind::Content) {
            result = send(core, spec, &create_replacement_message(&message), delivery_state).await;
        }
        record(core, &target, message.number, &result).await?;
        wait_for_next_attempt(core, spec, &result, started, &mut delays).await;
    }
}

/// Calls the URL of a heartbeat target at its interval, until the target is removed.
async fn send_heartbeats(
    core: &Core,
    spec: &TargetSpec,
    delivery_state: &mut DeliveryState,
) -> Result<(), WriteError> {
    let mut delays = RetryDelays::default();
    loop {
        let Some(target) = core.published.state().target(&spec.name).cloned() else { return Ok(()) };
        // This read needs a quorum. A leader without one must not say that the cluster is alive.
        if core.read_latest().await.is_err() {
            sleep(PAUSE).await;
            continue;
        }
        // `send` requires a message, but a heartbeat is a request without a body. So the text of this one is
        // never sent, and needs no user name.
        let user = "";
        let placeholder =
            Message { number: NO_MESSAGE, ..create_test_message(&spec.name, user, clock::now()) };
        let started = Instant::now();
        let result = send(core, spec, &placeholder, delivery_state).await;
        record(core, &target, NO_MESSAGE, &result).await?;
        wait_for_next_attempt(core, spec, &result, started, &mut delays).await;
    }
}

/// Waits after an attempt that began at `started` and ended with `result`. A success resets the backoff.
async fn wait_for_next_attempt(
    core: &Core,
    spec: &TargetSpec,
    result: &Result<Delivered, Failure>,
    started: Instant,
    delays: &mut RetryDelays,
) {
    // Only a heartbeat target has an interval. For the others it is zero, so they wait `PAUSE` after a
    // success.
    let interval = spec.interval.to_duration();
    match result {
        Ok(_) => {
            *delays = RetryDelays::default();
            sleep(interval.saturating_sub(started.elapsed()).max(PAUSE)).await;
        }
        Err(failure) => {
            // Wait for the backoff delay, or until a user's test shows that the target works again.
            let _ = timeout(delays.choose(failure, interval), wait_for_repair(core, &spec.name)).await;
        }
    }
}

/// Stores the result of an attempt to send the message with this number, or a heartbeat (`NO_MESSAGE`). A
/// complete or partial delivery removes the message from the queue.
async fn record(
    core: &Core,
    target: &NotifyTarget,
    number: u64,
    result: &Result<Delivered, Failure>,
) -> Result<(), WriteError> {
    // `target.failure` is the reason why the last attempt has failed, and is empty after a complete delivery.
    // `reason` has the same form, so that the two can be compared.
    let reason = match result {
        Ok(Delivered::Completely) => "",
        Ok(Delivered::Partly(reason)) | Err(Failure { reason, .. }) => reason.as_str(),
    };
    let name = target.spec.name.to_string();
    let has_failure_changed = reason != target.failure;
    if has_failure_changed && !reason.is_empty() {
        tracing::warn!(name, reason, "cannot reach a notification channel");
    }
    // A write is needed only to change the stored failure, or to remove a message from the queue.
    let removes_message = result.is_ok() && number != NO_MESSAGE;
    if !has_failure_changed && !removes_message {
        return Ok(());
    }
    let change = match result {
        Ok(Delivered::Partly(_)) => NotifyChange::PartialDelivery { name, number, reason: reason.to_owned() },
        Ok(_) => NotifyChange::Attempt { name, result: Ok(number) },
        Err(_) => NotifyChange::Attempt { name, result: Err(reason.to_owned()) },
    };
    core.proposer.propose_all(vec![Command::Notify { change }]).await
}

/// Returns when a successful test has removed the failure of a target.
async fn wait_for_repair(core: &Core, name: &str) {
    loop {
        sleep(PAUSE).await;
        if core.published.state().target(name).is_none_or(|target| target.failure.is_empty()) {
            return;
        }
    }
}

/// Sends a message with the rights that the target's owner has now.
pub(super) async fn send(
    core: &Core,
    spec: &TargetSpec,
    message: &Message,
    delivery_state: &mut DeliveryState,
) -> Result<Delivered, Failure> {
    let state = core.published.state();
    let key = core.vault.key_for_stored_data(&state).map_err(|status| Failure::new(status.message()))?;
    let url = key.decrypt(&format_secret_binding(&spec.name), spec.url.bytes()).map_err(Failure::new)?;
    let endpoint = parse_url(&String::from_utf8_lossy(&url), spec.interval).map_err(Failure::new)?;
    let rights = Rights::of_owner(&state, &spec.owner);
    let cluster = state.cluster().map(|info| info.id.clone()).unwrap_or_default();
    // An old state must not be kept during a slow request.
    drop(state);
    let message = endpoint.add_prefix(message);
    let client = CheckedClient { core, rights: &rights, ca_pem: &spec.ca_pem };
    match &endpoint.transport {
        Transport::Http(hook) => {
            hook.deliver(&client, delivery_state, &message, &cluster, clock::now()).await
        }
        Transport::Matrix(matrix) => {
            matrix.deliver(&client, delivery_state, &message, &cluster, clock::now()).await
        }
        Transport::Smtp(mail) => {
            let (host, port) = endpoint.find_server();
            // Check that the target's owner may make a controller connect to this server.
            let destination =
                admit(&core.published.state(), &rights, NO_STACK, host, port).await.map_err(Failure::new)?;
            let ca_pem = spec.ca_pem.clone();
            let tls =
                tokio::task::spawn_blocking(move || configure_tls(&ca_pem)).await.map_err(Failure::new)?;
            let tls = tls.map_err(Failure::new)?;
            let sending =
                async { send_mail(connect(&destination).await?, tls, mail, &message, &cluster).await };
            let sent = timeout(MAIL_TIMEOUT, sending).await;
            sent.map_err(|_| Failure::new("the mail server does not answer in time"))??;
            Ok(Delivered::Completely)
        }
    }
}

/// Client that checks the server of each request against the rights of a target's owner.
struct CheckedClient<'a> {
    core: &'a Core,
    rights: &'a Rights,
    ca_pem: &'a str,
}

impl HttpClient for CheckedClient<'_> {
    async fn send(&self, request: Request) -> Result<Response, Failure> {
        let Request { method, url, headers, body } = request;
        let method = Method::from_bytes(method.as_bytes()).map_err(Failure::new)?;
        let builder =
            prepare_request(&self.core.published.state(), self.rights, NO_STACK, method, url, self.ca_pem)
                .await;
        let mut builder = builder.map_err(Failure::new)?;
        // Some services refuse requests without this header.
        if headers.iter().all(|(name, _)| name != "user-agent") {
            builder = builder.header(header::USER_AGENT, concat!("wharf/", env!("CARGO_PKG_VERSION")));
        }
        for (name, value) in headers {
            builder = builder.header(name, value);
        }
        let response = builder.body(body).send().await.map_err(describe_request_error)?;
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let retry_after = retry_after.and_then(|value| value.to_str().ok()).map(str::to_owned);
        let status = response.status().as_u16();
        Ok(Response { status, retry_after, body: read_body(response, MAX_RESPONSE_BYTES).await })
    }
}

fn describe_request_error(error: reqwest::Error) -> Failure {
    let cause = HttpError::from(error).to_string();
    // These are the words of rustls for an answer in plain HTTP.
    if cause.contains("InvalidContentType") {
        return Failure::new(
            "the server has no TLS at this port; check the port, or ask for plain HTTP in the URL: \
             ?scheme=http for ntfy, ?disabletls=yes for others",
        );
    }
    if cause.contains("UnknownIssuer") {
        return Failure::new(format!(
            "cannot reach the server: {cause}; to trust its CA, add the target with --ca-file"
        ));
    }
    Failure::new(format!("cannot reach the server: {cause}"))
}

fn configure_tls(ca_pem: &str) -> Result<ClientConfig, HttpError> {
    Ok(MachineRoots::new(parse_authorities(ca_pem)?).configure_client()?)
}

/// Connects to a mail server. If the check of the destination has `pinned` addresses, only these are used,
/// because a second lookup of the name could return others.
async fn connect(Destination { host, port, pinned }: &Destination) -> Result<TcpStream, Failure> {
    let connecting = async {
        if pinned.is_empty() {
            TcpStream::connect((host.as_str(), *port)).await
        } else {
            TcpStream::connect(pinned.as_slice()).await
        }
    };
    let stream = timeout(REQUEST_TIMEOUT, connecting).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    stream.map_err(|error| Failure::new(format!("cannot reach the mail server: {error}")))
}
