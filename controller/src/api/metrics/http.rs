//! Serves `/metrics` and `/targets` over HTTPS, to readers with a token or a certificate. They get only the
//! stacks of their roles. The port also takes webhooks. All other paths belong to the console.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS},
};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{net::TcpListener, time::timeout};
use tokio_stream::StreamExt;
use tonic::{Code, Status, body::Body};

use super::{
    Collector,
    nodes::add_node,
    proxies::{add_certificates, add_routes},
    services::add_services,
    targets::list_targets,
};
use crate::{
    access::{
        audit,
        gate::{Caller, find_actor},
        refuse,
    },
    api::console::Console,
    base::clock,
    features::{login::find_token_account, sources::forges::webhooks},
};
use wharf_identity::{Protocols, Role, Throttle, TlsError, TlsPorts, server_config};
use wharf_metrics::{Labels, Page};
use wharf_proto::v1::ClusterUsage;
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// Longest wait for the current state. Without it, readers still get the metrics of the controllers, which
/// show the cause.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time between two requests of a connection. Prometheus keeps its connection between scrapes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const TEXT_TYPE: &str = "text/plain; charset=utf-8";

/// Opens the port if there is an address. The cluster works without it, so a failure is only logged.
pub(crate) async fn open_port(address: Option<SocketAddr>) -> Option<TcpListener> {
    let address = address?;
    let log = |error: &std::io::Error| {
        tracing::error!(%address, %error, "cannot serve metrics; choose another address with --metrics-listen");
    };
    TcpListener::bind(address).await.inspect_err(log).ok()
}

/// Serves until the controller stops.
///
/// # Errors
/// When TLS cannot be configured.
pub(crate) async fn serve(
    collector: Arc<Collector>,
    console: Arc<Console>,
    listener: Option<TcpListener>,
    ports: &TlsPorts,
) -> Result<(), TlsError> {
    let Some(listener) = listener else { return Ok(()) };
    let cell = &collector.credentials;
    let stopping = &collector.core.stopping;
    let mut connections = ports.accept(listener, server_config(cell, Protocols::Http1)?, Some(cell.clone()));
    let logins = Arc::new(Throttle::default());
    while let Some(Some(Ok(stream))) = stopping.run_until_cancelled(connections.next()).await {
        let collector = collector.clone();
        let caller = Caller::from_peer(stream.peer().clone());
        let console = console.clone();
        let logins = logins.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let collector = collector.clone();
            let console = console.clone();
            let caller = caller.clone();
            let logins = logins.clone();
            async move {
                Ok::<_, Infallible>(match (request.method(), request.uri().path()) {
                    (&Method::GET, "/metrics" | "/targets") => {
                        answer(&collector, &logins, &caller, request).await
                    }
                    (&Method::POST, path) if path.starts_with(webhooks::PATH) => {
                        webhooks::answer(&collector.core, caller.remote_address().ip(), request).await
                    }
                    _ => console.answer(&caller, request).await,
                })
            }
        });
        let mut builder = http1::Builder::new();
        let connection = builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        tokio::spawn(stopping.clone().run_until_cancelled_owned(
            connection.serve_connection(TokioIo::new(stream), service).with_upgrades(),
        ));
    }
    Ok(())
}

/// Authenticates a reader, and answers its request for `/metrics` or `/targets`.
async fn answer(
    collector: &Collector,
    logins: &Throttle,
    caller: &Caller,
    request: Request<Incoming>,
) -> Response<Body> {
    let core = &collector.core;
    let (request, _) = request.into_parts();
    let path = request.uri.path();
    // A token that this controller does not know may be new, so the check is repeated with the latest state.
    // That costs a request to the leader, so such attempts are throttled per IP address.
    let permit = match find_rights(&core.published.state(), caller, &request.headers) {
        Ok(_) => None,
        Err(_) => Some(logins.acquire(caller.remote_address().ip()).await),
    };
    // A successful read also brings `core.published` up to date, which the second check uses.
    let latest =
        timeout(READ_TIMEOUT, core.read_latest()).await.ok().and_then(Result::ok).map(|view| view.state);
    let rights = match find_rights(&core.published.state(), caller, &request.headers) {
        Ok(rights) => rights,
        Err(status) => {
            return refuse_reader(&audit::record_refused_call(
                core, caller, /* actor */ None, "Metrics", status,
            ));
        }
    };
    // The token has authenticated the connection, so the limits for anonymous connections no longer apply to
    // it.
    if let Some(peer) = caller.peer() {
        peer.mark_authenticated();
    }
    if let Some(permit) = permit {
        permit.mark_successful();
    }
    if path == "/metrics" {
        answer_metrics(collector, latest, rights).await
    } else {
        answer_targets(latest.as_deref(), &rights, request.uri.query().unwrap_or_default())
    }
}

/// Answers `/metrics`. `latest` is `None` if no leader has confirmed the state in time.
async fn answer_metrics(collector: &Collector, latest: Option<Arc<State>>, rights: Rights) -> Response<Body> {
    let (mut page, usage, problems) = tokio::join!(
        collector.collect_controllers(),
        collector.collect_usage(),
        crate::features::problems::collect_problems(
            &collector.core,
            wharf_proto::v1::ListProblemsRequest::default()
        )
    );
    let write = move || {
        // Without a confirmed state, the problems are left out. `wharf_cluster_up` then shows why they are
        // missing.
        if let Ok(list) = problems
            && latest.is_some()
        {
            super::problems::add_problems(&mut page, &list.problems, &rights);
        }
        add_cluster(&mut page, latest.as_deref(), &rights, usage);
        page.into_text()
    };
    match tokio::task::spawn_blocking(write).await {
        Ok(text) => create_response(StatusCode::OK, wharf_metrics::CONTENT_TYPE, text),
        Err(error) => create_response(StatusCode::INTERNAL_SERVER_ERROR, TEXT_TYPE, format!("{error}\n")),
    }
}

/// Answers `/targets`. The parameters `network=NAME` in `query` name the networks of the scraper.
fn answer_targets(latest: Option<&State>, rights: &Rights, query: &str) -> Response<Body> {
    // An error is better than an outdated list, because Prometheus keeps its last list after an error.
    let Some(state) = latest else {
        return create_response(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT_TYPE,
            "no leader answers; try again\n".to_owned(),
        );
    };
    let parameters = query.split('&');
    let networks: Vec<&str> = parameters.filter_map(|parameter| parameter.strip_prefix("network=")).collect();
    create_response(StatusCode::OK, "application/json", list_targets(state, rights, &networks).to_string())
}

/// Adds all series except the series of the controllers. `state` is `None` if it may be outdated.
fn add_cluster(page: &mut Page, state: Option<&State>, rights: &Rights, usage: Option<ClusterUsage>) {
    let is_current = u8::from(state.is_some());
    page.add("wharf_cluster_up", "1 if a leader has confirmed the state.", &Labels::default(), is_current);
    let Some(state) = state else { return };
    if let Some(usage) = &usage {
        page.add(
            "wharf_agent_sessions",
            "Agents that send heartbeats to the leader.",
            &Labels::default(),
            usage.sessions,
        );
    }
    let nodes = usage.unwrap_or_default().nodes;
    for node in state.nodes() {
        let usage = nodes.get(&node.id.to_string());
        add_node(page, state, rights, node, usage);
    }
    add_certificates(page, state, rights, clock::now());
    add_routes(page, state, rights, clock::now());
    add_services(page, state, rights, clock::now());
}

/// Returns the rights of a token in the request, or else of the connection's certificate.
fn find_rights(state: &State, caller: &Caller, headers: &HeaderMap) -> Result<Rights, Status> {
    let rights = match headers.get(AUTHORIZATION) {
        Some(value) => {
            let token = value.to_str().unwrap_or_default().strip_prefix("Bearer ").unwrap_or_default();
            let found = find_token_account(state, token.trim(), clock::now());
            let (_, account) = found
                .ok_or_else(|| Status::unauthenticated("the token is wrong, was removed or has expired, or is from before a rotation of the authority"))?;
            Rights::of_account(state, account)
        }
        None if caller.identity().is_none() => {
            return Err(Status::unauthenticated(
                "send a token in the header `Authorization: Bearer`; an admin creates one with: wharf auth token add NAME --role 'view:*'",
            ));
        }
        None => {
            caller.require(&[Role::Admin, Role::User])?;
            find_actor(state, caller, clock::now())?.rights
        }
    };
    rights.check_anywhere(Action::Read).map_err(refuse)?;
    Ok(rights)
}

fn refuse_reader(status: &Status) -> Response<Body> {
    let text = format!("{}\n", status.message());
    if status.code() != Code::Unauthenticated {
        return create_response(StatusCode::FORBIDDEN, TEXT_TYPE, text);
    }
    let mut response = create_response(StatusCode::UNAUTHORIZED, TEXT_TYPE, text);
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

fn create_response(status: StatusCode, content_type: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
