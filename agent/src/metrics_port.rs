//! Serves the metrics of this node at a port of its own. They are then available without controllers, too.

use std::{convert::Infallible, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use http::{Method, Request, Response, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use subtle::ConstantTimeEq;
use tokio::{net::TcpListener, sync::watch};
use wharf_engine::SwarmTask;
use wharf_identity::{Admission, Listener};
use wharf_metrics::{Container, Labels, Page, add_container, add_machine};
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{NodeDescription, NodeUsage};
use wharf_units::{MAX_TEXT_BYTES, read_text};

use crate::{usage::read_usage, worker::Worker};

/// Smallest length of the token, so that nobody can guess it.
const MIN_TOKEN_LENGTH: usize = 16;
/// Timeout for receiving a request. Each connection serves only one request, so that unauthenticated clients
/// cannot occupy connections for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections that have not sent the token. They must not use up the file descriptors that
/// the agent needs for its containers.
const MAX_ANONYMOUS_CONNECTIONS: usize = 128;

/// Listener for Prometheus scrapes, with the bearer token that they must send.
pub(crate) struct MetricsPort {
    listener: TcpListener,
    token: String,
}

/// Node whose metrics are served.
pub(crate) struct MeasuredNode {
    pub(crate) id: NodeId,
    pub(crate) worker: Arc<Worker>,
    pub(crate) description: watch::Receiver<NodeDescription>,
}

impl MetricsPort {
    /// Reads the bearer token from `token_file`, and listens at `address`. Scrapes must send this token.
    pub(crate) async fn open(address: SocketAddr, token_file: &Path) -> Result<Self> {
        let place = format!("--metrics-token-file {}", token_file.display());
        let text = std::fs::File::open(token_file)
            .and_then(|file| read_text(file, MAX_TEXT_BYTES))
            .with_context(|| format!("{place}: cannot read the file"))?;
        let token = text.trim().to_owned();
        ensure!(
            token.len() >= MIN_TOKEN_LENGTH && token.bytes().all(|byte| byte.is_ascii_graphic()),
            "{place}: must have one word of at least {MIN_TOKEN_LENGTH} ASCII characters; create one with: openssl rand -hex 16"
        );
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| {
            format!("--metrics-listen {address}: cannot open the port; choose another one")
        })?;
        Ok(MetricsPort { listener, token })
    }

    /// Serves for ever.
    pub(crate) async fn serve(self, node: MeasuredNode) {
        let shared = Arc::new((self.token, node));
        let mut listener = Listener::new(self.listener, MAX_ANONYMOUS_CONNECTIONS);
        loop {
            let stream = listener.accept().await;
            let shared = shared.clone();
            tokio::spawn(async move {
                let (token, node) = &*shared;
                let admission = &stream.admission().clone();
                let service = service_fn(|request| async move {
                    Ok::<_, Infallible>(answer(node, token, admission, request).await)
                });
                let mut builder = http1::Builder::new();
                builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
                // An error is ignored, because the client notices a broken connection itself.
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    }
}

async fn answer(
    node: &MeasuredNode,
    token: &str,
    admission: &Admission,
    request: Request<Incoming>,
) -> Response<String> {
    let (request, _) = request.into_parts();
    let sent = request
        .headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    let (status, text) = if request.method != Method::GET || request.uri.path() != "/metrics" {
        (StatusCode::NOT_FOUND, "this port has GET /metrics\n".to_owned())
    } else if sent.is_some_and(|sent| sent.ct_eq(token.as_bytes()).into()) {
        // The connection no longer counts towards `MAX_ANONYMOUS_CONNECTIONS`.
        admission.mark_authenticated();
        (StatusCode::OK, format_page(node, &read_usage(&node.worker).await))
    } else {
        (
            StatusCode::UNAUTHORIZED,
            "send the token of --metrics-token-file in the header `Authorization: Bearer`\n".to_owned(),
        )
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, header::HeaderValue::from_static(wharf_metrics::CONTENT_TYPE));
    response
}

/// Returns the metrics of the machine and of its containers, in Prometheus's text format.
fn format_page(node: &MeasuredNode, usage: &NodeUsage) -> String {
    let name = node.worker.node_name();
    let mut page = Page::default();
    let labels = Labels::default().with("instance", name);
    add_machine(&mut page, &labels, (node.id, name), &node.description.borrow(), Some(usage));
    for (id, counters) in &usage.containers {
        let Some(task) = id.parse::<TaskId>().ok().and_then(|id| node.worker.assignment(id)) else {
            continue;
        };
        let (Ok(spec), Ok(service_id)) = (&task.container, task.service_id.parse()) else { continue };
        let container = Container {
            task: SwarmTask {
                service: &task.service,
                service_id,
                id: task.id,
                slot: task.slot,
                node: node.id,
            },
            name: &task.name,
            stack: &task.stack,
            spec,
            resources: &task.resources,
            // The status only has the time of its last change, which may be later than the start.
            started: None,
        };
        add_container(&mut page, &labels, &container, counters);
    }
    page.into_text()
}
