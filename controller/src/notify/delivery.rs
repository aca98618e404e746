//! Sends the waiting messages of a target in their order, or calls its URL at intervals. A message leaves the state only after the
//! target has accepted it, so it arrives at least once.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use backon::{BackoffBuilder, ExponentialBuilder};
use reqwest::{Method, header};
use rustls::ClientConfig;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::{
    clock,
    core::Core,
    outgoing::{Destination, REQUEST_TIMEOUT, admit, prepare_request},
    propose::WriteError,
};
use wharf_cluster::{
    access::Rights,
    command::Command,
    model::{Message, NotifyChange, TargetSpec},
};
use wharf_notify::{
    Endpoint, Failure, Hook, Request, Transport, add_dropped_note, check_response, send_mail,
    write_replacement, write_test,
};
use wharf_tls::{add_system_roots, configure_anonymous_client, http::HttpError, parse_authorities};

/// Pause between two messages, which is Slack's limit, and first delay after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest delay after failures, unless the server asks for more.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Longest duration of a mail. Some servers greet late on purpose.
const MAIL_TIMEOUT: Duration = Duration::from_secs(60);
/// Size at which the rest of a response is ignored.
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Returns the text that binds an encrypted URL to its target.
pub(super) fn name_secret(target: &str) -> String {
    format!("notify/{target}")
}

/// Reads the URL of a target with this interval.
pub(super) fn parse_url(url: &str, interval: u64) -> anyhow::Result<Endpoint> {
    if interval == 0 { Endpoint::parse(url) } else { Endpoint::parse_call(url) }
}

/// Serves a target until it has no more work.
pub(super) async fn run(core: Arc<Core>, spec: Arc<TargetSpec>) -> Result<(), WriteError> {
    let backoff =
        ExponentialBuilder::new().with_min_delay(PAUSE).with_max_delay(MAX_RETRY_DELAY).without_max_times();
    let (mut delays, interval) = (backoff.build(), Duration::from_millis(spec.interval));
    // Number of the current message, and its requests that have succeeded.
    let mut progress = (0, BTreeSet::new());
    loop {
        let Some(target) = core.published.state().target(&spec.name).cloned() else { return Ok(()) };
        let message = if interval.is_zero() {
            let Some(oldest) = target.waiting.front() else { return Ok(()) };
            let mut message = Message::clone(oldest);
            add_dropped_note(&mut message, target.dropped);
            message
        } else if core.read_latest().await.is_ok() {
            // A call sends none of this text.
            Message { number: 0, ..write_test(&spec.name, "", clock::now()) }
        } else {
            // A leader without a majority must not say that the cluster is alive.
            sleep(PAUSE).await;
            continue;
        };
        if progress.0 != message.number || !interval.is_zero() {
            progress = (message.number, BTreeSet::new());
        }
        let started = Instant::now();
        let mut result = send(&core, &spec, &message, &mut progress.1).await;
        if interval.is_zero() && result.as_ref().is_err_and(|failure| failure.is_about_content) {
            result = send(&core, &spec, &write_replacement(&message), &mut progress.1).await;
        }
        let delay = match &result {
            Ok(()) => {
                delays = backoff.build();
                interval.saturating_sub(started.elapsed()).max(PAUSE)
            }
            Err(failure) => {
                let delay = delays.next().unwrap_or(MAX_RETRY_DELAY);
                let delay = if interval.is_zero() { delay } else { delay.min(interval) };
                delay.max(failure.retry_after.unwrap_or_default())
            }
        };
        let result = result.map(|()| message.number).map_err(|failure| failure.reason);
        let is_news = match &result {
            Ok(number) => *number != 0 || !target.failure.is_empty(),
            Err(reason) => *reason != target.failure,
        };
        if is_news {
            if let Err(reason) = &result {
                tracing::warn!(name = &*spec.name, reason, "cannot reach a target of messages; retrying");
            }
            let change = NotifyChange::Attempt { name: spec.name.to_string(), result };
            core.proposer.propose_all(vec![Command::Notify { change }]).await?;
        }
        sleep(delay).await;
    }
}

/// Sends a message with the rights that the target's owner has now. A message can need several requests; `done` has the numbers of
/// those that need no repetition.
pub(super) async fn send(
    core: &Core,
    spec: &TargetSpec,
    message: &Message,
    done: &mut BTreeSet<usize>,
) -> Result<(), Failure> {
    let state = core.published.state();
    let key = core.vault.key_for_stored_data(&state).map_err(|status| Failure::new(status.message()))?;
    let url = key.decrypt(&name_secret(&spec.name), spec.url.bytes()).map_err(Failure::new)?;
    let endpoint = parse_url(&String::from_utf8_lossy(&url), spec.interval).map_err(Failure::new)?;
    let rights = Rights::of_owner(&state, spec.owner.as_deref());
    let cluster = state.cluster().map(|info| info.id.clone()).unwrap_or_default();
    // An old state must not be kept during a slow request.
    drop(state);
    let message = endpoint.add_prefix(message);
    match &endpoint.transport {
        Transport::Http(hook) => {
            let mut result = Ok(());
            for (number, request) in
                hook.create_requests(&message, &cluster, clock::now()).into_iter().enumerate()
            {
                if done.contains(&number) {
                    continue;
                }
                match send_request(core, &rights, &spec.ca_pem, hook, request).await {
                    Ok(()) => drop(done.insert(number)),
                    Err(failure) => result = Err(failure),
                }
            }
            result
        }
        Transport::Smtp(mail) => {
            let (host, port) = endpoint.find_server();
            let destination =
                admit(&core.published.state(), &rights, None, host, port).await.map_err(Failure::new)?;
            let ca_pem = spec.ca_pem.clone();
            let tls =
                tokio::task::spawn_blocking(move || configure_tls(&ca_pem)).await.map_err(Failure::new)?;
            let tls = tls.map_err(Failure::new)?;
            let sending =
                async { send_mail(connect(&destination).await?, tls, mail, &message, &cluster).await };
            timeout(MAIL_TIMEOUT, sending)
                .await
                .map_err(|_| Failure::new("the mail server does not answer in time"))?
        }
    }
}

async fn send_request(
    core: &Core,
    rights: &Rights,
    ca_pem: &str,
    hook: &Hook,
    request: Request,
) -> Result<(), Failure> {
    let Request { method, url, headers, body } = request;
    let method = Method::from_bytes(method.as_bytes()).map_err(Failure::new)?;
    let builder = prepare_request(&core.published.state(), rights, None, method, url, ca_pem).await;
    let mut builder = builder.map_err(Failure::new)?;
    // Some services refuse requests without this header.
    if headers.iter().all(|(name, _)| name != "user-agent") {
        builder = builder.header(header::USER_AGENT, concat!("wharf/", env!("CARGO_PKG_VERSION")));
    }
    for (name, value) in headers {
        builder = builder.header(name, value);
    }
    let mut response = builder.body(body).send().await.map_err(describe_request_error)?;
    let retry_after = response.headers().get(header::RETRY_AFTER).cloned();
    let mut body = Vec::new();
    // The status counts also if the rest does not arrive.
    while body.len() < MAX_RESPONSE_BYTES
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    let retry_after = retry_after.as_ref().and_then(|value| value.to_str().ok());
    check_response(hook, response.status().as_u16(), retry_after, &body, clock::now())
}

fn describe_request_error(error: reqwest::Error) -> Failure {
    let cause = HttpError::from(error).to_string();
    // These are the words of rustls for an answer in plain HTTP.
    if cause.contains("InvalidContentType") {
        return Failure::new(
            "the server has no TLS at this port; check the port, or ask for plain HTTP in the URL",
        );
    }
    Failure::new(format!("cannot reach the server: {cause}"))
}

fn configure_tls(ca_pem: &str) -> Result<ClientConfig, HttpError> {
    let mut roots = parse_authorities(ca_pem)?;
    add_system_roots(&mut roots);
    Ok(configure_anonymous_client(roots)?)
}

async fn connect(Destination { host, port, pinned }: &Destination) -> Result<TcpStream, Failure> {
    let connecting = async {
        match pinned.is_empty() {
            true => TcpStream::connect((host.as_str(), *port)).await,
            false => TcpStream::connect(pinned.as_slice()).await,
        }
    };
    let stream = timeout(REQUEST_TIMEOUT, connecting).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    stream.map_err(|error| Failure::new(format!("cannot reach the mail server: {error}")))
}
