//! In-process client with which the leader acts in the name of a user, for work that the user has set up
//! earlier, such as deployments from Git.
//!
//! Its calls pass the gate (the middleware in front of all gRPC services) like the calls of `wharf`. So the
//! user's current roles, permits and quotas apply, and the audit log names the user.

use std::{convert::Infallible, fmt, sync::Arc};

use tonic::body::Body;
use tower::ServiceExt;

use crate::{access::gate::Gate, core::Core};
use wharf_client::{Client, Transport};
use wharf_model::Delegate;
use wharf_replicated::command::Command;

/// Function that wraps a command in another command.
type Enclosure = Box<dyn Fn(Command) -> Command + Send + Sync>;

/// Purpose of the calls that the leader makes for a user.
pub(crate) struct Delegation {
    /// Beginning of the detail of each entry in the audit log.
    pub(crate) note: String,
    /// Wraps an `ApplyStack` that has passed the checks, so that the change and the record of its cause are
    /// committed in one Raft entry.
    pub(crate) enclose: Option<Enclosure>,
    /// Set if the calls deploy a preview. Their rights are then confined to the preview's stack.
    pub(crate) preview: Option<Preview>,
}

/// Stack that is deployed from a branch of a Git repository.
pub(crate) struct Preview {
    /// Name of the *source*: the cluster's settings for deployments from that repository.
    pub(crate) source: Arc<str>,
    pub(crate) stack: String,
}

impl Delegation {
    /// Returns a purpose with only a note: commands are not wrapped, and rights are not confined.
    pub(crate) fn new(note: impl Into<String>) -> Self {
        Delegation { note: note.into(), enclose: None, preview: None }
    }
}

impl fmt::Debug for Delegation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.note)
    }
}

/// HTTP extension that marks the requests of `create_client`. A request from the network cannot have it.
#[derive(Clone, Debug)]
pub(crate) struct DelegatedCall {
    pub(crate) cluster: String,
    pub(crate) delegate: Delegate,
    pub(crate) delegation: Arc<Delegation>,
}

/// Returns a client with the rights that `delegate` has at each call. Its writes fail unless this controller
/// is the leader.
pub(crate) fn create_client(core: &Arc<Core>, delegate: &Delegate, delegation: Delegation) -> Client {
    let cluster = core.published.state().cluster().map(|info| info.id.clone()).unwrap_or_default();
    let marker = DelegatedCall { cluster, delegate: delegate.clone(), delegation: Arc::new(delegation) };
    let gate = Gate::new((core.own_services)(core), core.clone());
    let marked = gate.map_request(move |mut request: http::Request<Body>| {
        request.extensions_mut().insert(marker.clone());
        request
    });
    Client::over(Transport::new(
        marked.map_err(|never: Infallible| -> tonic::transport::Error { match never {} }),
    ))
}
