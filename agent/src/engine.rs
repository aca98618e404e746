//! Serves the Docker Engine API on two Unix sockets:
//!
//! * The *node socket* is served by the agent itself, and shows the containers of this node.
//! * The *cluster socket* forwards connections to the cluster-wide Engine API, which the controllers serve.
//!   It is for containers that were created through that API and have mounted Docker's socket.

mod peer;
mod sockets;
mod tunnel;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use wharf_build::exec::Builder;
use wharf_engine::{Engine, Scope, local_channel, serve_connection, serve_socket};
use wharf_identity::Dialer;

use crate::local_api::{LocalApi, LocalObjects};
use crate::worker::Worker;
pub(crate) use sockets::Sockets;

/// Name of the socket for the endpoint of the cluster, in the run directory.
const CLUSTER_SOCKET_NAME: &str = "cluster.sock";

/// Returns the path of the socket that leads to the endpoint of the cluster.
pub(crate) fn cluster_socket(run_dir: &Path) -> PathBuf {
    run_dir.join(CLUSTER_SOCKET_NAME)
}

/// Serves the sockets until the process ends. A socket that is disabled or could not be opened is absent.
pub(crate) fn serve(
    sockets: Sockets,
    worker: &Arc<Worker>,
    builder: Builder,
    dialer: &Dialer,
    local_objects: LocalObjects,
) {
    if let Some((path, listener)) = sockets.node {
        let scope = Scope::Node(local_objects.node_id.clone());
        let api = LocalApi::new(worker.clone(), builder, dialer.clone(), local_objects);
        let engine = Engine::new(local_channel(api.into_service()), scope, &path.to_string_lossy());
        tracing::info!(socket = %path.display(), "serving the Docker Engine API for the containers of this node");
        tokio::spawn(serve_socket(listener, move |stream| serve_connection(engine.clone(), stream)));
    }
    if let Some(listener) = sockets.cluster {
        let worker = worker.clone();
        let dialer = dialer.clone();
        let forward = move |stream| tunnel::forward(worker.clone(), dialer.clone(), stream);
        tokio::spawn(serve_socket(listener, forward));
    }
}
