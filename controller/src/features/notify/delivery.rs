//! The tokio task that delivers to one notification channel (*target*).
//!
//! It sends the target's queued messages in order, and retries with backoff. A message is removed from the
//! replicated queue only after the target has accepted it, so it arrives at least once. A target with a
//! non-zero interval is a heartbeat instead: its URL is called at that interval while the leader has a
//! quorum.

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
use wharf_cluster::{
    access::Rights,
    command::Command,
    ids::Millis,
    level::Level,
    model::{Message, NotifyChange, NotifyTarget, TargetSpec},
};
use wharf_notify::{
    Delivered, DeliveryState, Endpoint, Failure, FailureKind, HttpClient, Request, Response, RetryDelays,
    Transport, add_dropped_note, send_mail, write_replacement, write_test,
};
use wharf_tls::{add_system_roots, configure_anonymous_client, http::HttpError, parse_authorities};

/// Pause between two messages, which is Slack's limit.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest duration of a mail. Some servers greet late on purpose.
const MAIL_TIMEOUT: Duration = Duration::from_secs(60);
/// Size at which the rest of a response is ignored.
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Returns the text that binds an encrypted URL to its target.
pub(super) fn format_secret_binding(target: &str) -> String {
    format!("notify/{target}")
}

/// Parses the URL of a target. A non-zero `interval` makes it the URL of a heartbeat.
pub(super) fn parse_url(url: &str, interval: Millis) -> anyhow::Result<Endpoint> {
    if interval.is_zero() { Endpoint::parse(url) } else { Endpoint::parse_call(url) }
}

/// Serves a target until it has no more work.
pub(super) async fn run(
    core: Arc<Core>,
    spec: Arc<TargetSpec>,
    memory: Arc<Mutex<DeliveryState>>,
) -> Result<(), WriteError> {
    let mut delays = RetryDelays::default();
    let interval = spec.interval.to_duration();
    let is_heartbeat = !interval.is_zero();
    let mut memory = memory.lock().await;
    loop {
        let Some(target) = core.published.state().target(&spec.name).cloned() else { return Ok(()) };
        let message = if !is_heartbeat {
            let Some(oldest) = target.waiting.front() else { return Ok(()) };
            let mut message = Message::clone(oldest);
            add_dropped_note(&mut message, target.dropped);
            message
        } else if core.read_latest().await.is_ok() {
            // A heartbeat sends no text, so this message is only a placeholder. Its number is 0.
            Message { number: 0, ..write_test(&spec.name, "", clock::now()) }
        } else {
            // A leader without a majority must not say that the cluster is alive.
            sleep(PAUSE).await;
            continue;
        };
        let started = Instant::now();
        let mut result = send(&core, &spec, &message, &mut memory).await;
        // If the server refuses the content, a short note replaces the message, which would otherwise block
        // the queue.
        if !is_heartbeat && result.as_ref().is_err_and(|failure| failure.kind == FailureKind::Content) {
            result = send(&core, &spec, &write_replacement(&message), &mut memory).await;
        }
        record(&core, &target, message.number, &result).await?;
        match result {
            Ok(_) => {
                delays = RetryDelays::default();
                sleep(interval.saturating_sub(started.elapsed()).max(PAUSE)).await;
            }
            Err(failure) => {
                // Wait for the backoff delay, or until a user's test shows that the target works again.
                let _ = timeout(delays.choose(&failure, interval), wait_for_repair(&core, &spec.name)).await;
            }
        }
    }
}

/// Stores the result of an attempt to send the message with this number. A success removes the message from
/// the queue.
async fn record(
    core: &Core,
    target: &NotifyTarget,
    number: u64,
    result: &Result<Delivered, Failure>,
) -> Result<(), WriteError> {
    let reason = match result {
        Ok(Delivered::Completely) => "",
        Ok(Delivered::Partly(reason)) | Err(Failure { reason, .. }) => reason.as_str(),
    };
    let name = target.spec.name.to_string();
    let has_failure_changed = reason != target.failure;
    if has_failure_changed && !reason.is_empty() {
        tracing::warn!(name, reason, "cannot reach a notification channel");
    }
    // A repeated failure, and a heartbeat (number 0) with the same result, need no write.
    if !has_failure_changed && (result.is_err() || number == 0) {
        return Ok(());
    }
    let change = match result {
        // Below feature level 7, a partial delivery is recorded as a success.
        Ok(Delivered::Partly(_)) if core.published.state().level() >= Level::NOTIFICATION_DETAILS => {
            NotifyChange::PartialDelivery { name, number, reason: reason.to_owned() }
        }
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
    memory: &mut DeliveryState,
) -> Result<Delivered, Failure> {
    let state = core.published.state();
    let key = core.vault.key_for_stored_data(&state).map_err(|status| Failure::new(status.message()))?;
    let url = key.decrypt(&format_secret_binding(&spec.name), spec.url.bytes()).map_err(Failure::new)?;
    let endpoint = parse_url(&String::from_utf8_lossy(&url), spec.interval).map_err(Failure::new)?;
    let rights = Rights::of_owner(&state, spec.owner.as_deref());
    let cluster = state.cluster().map(|info| info.id.clone()).unwrap_or_default();
    // An old state must not be kept during a slow request.
    drop(state);
    let message = endpoint.add_prefix(message);
    let client = CheckedClient { core, rights: &rights, ca_pem: &spec.ca_pem };
    match &endpoint.transport {
        Transport::Http(hook) => hook.deliver(&client, memory, &message, &cluster, clock::now()).await,
        Transport::Matrix(matrix) => matrix.deliver(&client, memory, &message, &cluster, clock::now()).await,
        Transport::Smtp(mail) => {
            let (host, port) = endpoint.find_server();
            // Check that the target's owner may make a controller connect to this server.
            let destination =
                admit(&core.published.state(), &rights, None, host, port).await.map_err(Failure::new)?;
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
            prepare_request(&self.core.published.state(), self.rights, None, method, url, self.ca_pem).await;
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
    let mut roots = parse_authorities(ca_pem)?;
    add_system_roots(&mut roots);
    Ok(configure_anonymous_client(roots)?)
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
