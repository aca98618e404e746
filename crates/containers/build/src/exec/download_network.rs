//! Network from which `ADD` downloads URLs and Git repositories.
//!
//! The node's own network reaches the containers of all stacks, and the node's local services. So a user
//! without the permit `host-network` downloads from a network like that of `RUN`, and the same packet rules
//! decide. Namespaces belong to threads, so such downloads run on a runtime whose only thread has entered
//! that network. The threads that resolve names, and programs such as `git`, inherit it.

use std::any::Any;
use std::io;
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::job::BuildState;

/// End of the error of a connection from a [`UserNetwork`].
const HINT: &str = "; downloads reach only what RUN reaches, unless an admin allows more: \
                    wharf permit add STACK host-network";

/// Runtime in the network of a build's commands. It ends when this value is dropped.
pub struct UserNetwork {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
    _attachment: Box<dyn Any + Send + Sync>,
}

impl UserNetwork {
    /// Starts a thread, on which `enter` changes the namespaces. `attachment` is dropped with the result.
    ///
    /// # Errors
    /// If the thread cannot be started, or `enter` fails.
    pub async fn start(
        enter: impl FnOnce() -> io::Result<()> + Send + 'static,
        attachment: Box<dyn Any + Send + Sync>,
    ) -> Result<Self> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, started) = oneshot::channel::<io::Result<Handle>>();
        let serve = move || {
            // Sending fails only if the build was cancelled, which also drops `stop`.
            match enter().and_then(|()| runtime::Builder::new_current_thread().enable_all().build()) {
                Ok(runtime) => {
                    let _ = report.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => {
                    let _ = report.send(Err(error));
                }
            }
        };
        std::thread::Builder::new().name("download".to_owned()).spawn(serve)?;
        Ok(UserNetwork { runtime: started.await??, _stop: stop, _attachment: attachment })
    }
}

/// Network for the downloads of one step. Without a [`UserNetwork`], it is that of the node.
#[derive(Clone)]
pub(super) struct DownloadNetwork(Option<Arc<UserNetwork>>);

impl DownloadNetwork {
    /// Opens the network that the user of a build may use.
    pub(super) async fn open(state: &BuildState) -> Result<Self> {
        if state.spec.may_use_host_network() {
            return Ok(DownloadNetwork(None));
        }
        let opened = state.inner.containers.open_network(&state.spec.command_settings).await;
        Ok(DownloadNetwork(Some(Arc::new(opened.context("cannot create the network for the download")?))))
    }

    /// Runs `work` in this network. It must not use connections that were opened elsewhere.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        match &self.0 {
            Some(network) => Ok(AbortOnDropHandle::new(network.runtime.spawn(work)).await?),
            None => Ok(work.await),
        }
    }

    /// Returns the text to append to the error of a connection.
    pub(super) fn hint(&self) -> &'static str {
        if self.0.is_some() { HINT } else { "" }
    }
}
