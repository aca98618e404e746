//! BuildKit's API, with which `buildx` and Compose build images.
//!
//! A client opens two connections. On `/grpc`, the engine serves BuildKit's services for builds ([`control`],
//! [`frontend`]). On `/session`, the client is the server: the engine requests the files, credentials,
//! secrets and SSH agents that a build needs ([`sessions`]). Wharf's own builder creates the images, so only
//! Dockerfiles are supported: neither other frontends nor BuildKit's own language (LLB).
//!
//! * `options`, `output`: convert the settings of a build
//! * `build`: runs a build on a node; `archive`: encodes what the node receives; `push`: pushes the image
//! * `context`: passes the changed files of the client to the node; `digests`: recognizes the others
//! * `files`, `grants`, `ssh`, `export`: calls to the client, for its files, credentials, secrets and SSH
//!   agents, and for the result
//! * `jobs`, `progress`: builds of clients, with their steps; `results`: images that other builds use
//! * `rendezvous`: matches the separate calls of one client by their ids
//! * `post_build`: the older form of a build, with a request to `/build`

mod archive;
mod build;
mod context;
mod control;
mod digests;
mod export;
mod files;
mod frontend;
mod grants;
mod jobs;
mod options;
mod output;
mod post_build;
mod progress;
mod push;
mod rendezvous;
mod results;
mod sessions;
mod ssh;

use std::sync::Arc;

use http::{
    HeaderValue, Method, StatusCode,
    header::{CONNECTION, UPGRADE},
};
use hyper::{
    server::conn::http2,
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::{rt::TokioExecutor, service::TowerToHyperService};
use tonic::service::Routes;

use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    reply::{self, Reply},
    route,
};
use api::{control::control_server::ControlServer, frontend::llb_bridge_server::LlbBridgeServer};
use control::ControlService;
use frontend::FrontendService;
use jobs::Jobs;
use post_build::Uploads;
use sessions::{ID_HEADER, Sessions, read_shared_key};

pub use digests::DigestCache;
pub(crate) use post_build::{build_by_post, cancel_by_post};

/// Messages and services of BuildKit, generated from `buildkit/proto/*.proto`.
#[allow(missing_docs, dead_code, clippy::all, clippy::pedantic, rustdoc::all, reason = "generated code")]
mod api {
    pub(super) mod control {
        tonic::include_proto!("moby.buildkit.v1");
    }
    pub(super) mod frontend {
        tonic::include_proto!("moby.buildkit.v1.frontend");
    }
    pub(super) mod files {
        tonic::include_proto!("moby.filesync.v1");
    }
    pub(super) mod secrets {
        tonic::include_proto!("moby.buildkit.secrets.v1");
    }
    pub(super) mod ssh {
        tonic::include_proto!("moby.sshforward.v1");
    }
    pub(super) mod upload {
        tonic::include_proto!("moby.upload.v1");
    }
}

/// Protocol that clients request for both connections: HTTP/2 without TLS of its own.
const PROTOCOL: &str = "h2c";

/// State that the two connections of a client share.
#[derive(Default)]
pub(crate) struct BuildKit {
    sessions: Sessions,
    jobs: Jobs,
    /// Archives for builds of the older form.
    uploads: Uploads,
}

/// Handles the paths `/grpc` and `/session`.
pub(crate) async fn route(engine: &Arc<Engine>, mut call: Call) -> Reply {
    if call.method != Method::POST || !matches!(call.path.as_str(), "grpc" | "session") {
        return Err(route::not_found());
    }
    let upgrade = take_connection(&mut call)?;
    let engine = engine.clone();
    if call.path == "grpc" {
        tokio::spawn(async move {
            if let Err(error) = serve_builds(engine, upgrade).await {
                tracing::debug!(%error, "connection of a build client ended");
            }
        });
    } else {
        let id = call.headers.get(ID_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
        reject_if(id.is_empty(), format_args!("the header {ID_HEADER} is missing"))?;
        let shared_key = read_shared_key(&call.headers);
        tokio::spawn(async move {
            if let Err(error) = serve_session(&engine, &id, shared_key, upgrade).await {
                tracing::debug!(%error, "session ended");
            }
        });
    }
    let mut response = reply::empty(StatusCode::SWITCHING_PROTOCOLS);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}

/// Checks that a request asks for an upgrade to [`PROTOCOL`], and returns the future of the upgraded
/// connection.
fn take_connection(call: &mut Call) -> Result<OnUpgrade, ApiError> {
    let protocol = call.headers.get(UPGRADE).and_then(|protocol| protocol.to_str().ok()).unwrap_or_default();
    if protocol != PROTOCOL {
        return Err(ApiError::invalid(format!("the header {UPGRADE} must be {PROTOCOL}, not {protocol:?}")));
    }
    call.upgrade.take().ok_or_else(|| ApiError::invalid("this connection cannot be upgraded"))
}

/// Serves the calls of a client until it disconnects, which cancels its builds.
async fn serve_builds(engine: Arc<Engine>, upgrade: OnUpgrade) -> Result<(), hyper::Error> {
    let connection: Upgraded = upgrade.await?;
    let services = Routes::new(ControlServer::new(ControlService(engine.clone())))
        .add_service(LlbBridgeServer::new(FrontendService(engine)));
    let service = TowerToHyperService::new(services);
    http2::Builder::new(TokioExecutor::new()).serve_connection(connection, service).await
}

/// Keeps the session of a client until it disconnects.
async fn serve_session(
    engine: &Engine,
    id: &str,
    shared_key: Option<String>,
    upgrade: OnUpgrade,
) -> Result<(), ApiError> {
    let connection = upgrade.await.map_err(|error| ApiError::invalid(error.to_string()))?;
    engine.buildkit.sessions.serve(id, shared_key, connection).await
}
