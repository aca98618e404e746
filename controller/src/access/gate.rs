//! The gate is the middleware in front of all gRPC services. It works on HTTP messages before they are
//! decoded, so all services and methods are checked in one place. For each call, it:
//!
//! 1. finds the method's rule (`rules`), and identifies the *caller* (`caller`);
//! 2. checks that the rule allows this caller. For a client, it also finds the *actor*: the client's name and
//!    roles, by which the handlers decide (`actor`);
//! 3. throttles calls that need no certificate, such as logins;
//! 4. runs the call here, or forwards it to the leader (`forward`);
//! 5. records a refusal in the audit log;
//! 6. ends the call's streams if the client later loses rights (`revocation`).

mod actor;
mod caller;
mod forward;
mod revocation;
mod rules;

pub use actor::{Actor, find_actor};
pub(crate) use caller::find_node_id;
pub use caller::{Caller, OwnEndpoint};
pub use forward::Forwarder;
pub use revocation::{CheckedConnection, RightsCheck};
pub use rules::{AccessRule, Callers, Handler, find_access_rule};

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use tonic::{Status, body::Body};
use tower::Service;

use crate::{
    access::{
        audit,
        holders::{check_not_revoked, note_use},
        refuse,
    },
    base::{clock, instruments::record_call},
    core::Core,
};
use revocation::{CheckedBody, Direction};
use wharf_identity::{AttemptPermit, Peer, Role, Throttle};
use wharf_replicated::access::Action;

/// Longest part of a refused call's path in the log, in characters.
const MAX_LOGGED_PATH: usize = 80;

/// gRPC services of a controller, with the gate in front of them.
#[derive(Clone)]
pub struct Gate<S> {
    services: S,
    core: Arc<Core>,
    forwarder: Arc<Forwarder>,
    throttles: Arc<Throttles>,
}

/// Rate limits for each remote IP address.
#[derive(Default)]
struct Throttles {
    /// Calls that need no certificate.
    logins: Throttle,
    /// Warnings about refused calls in the controller's own log. The audit log counts all refusals.
    warnings: Throttle,
}

impl<S> Gate<S> {
    /// Creates a gate in front of `services`.
    pub fn new(services: S, core: Arc<Core>) -> Self {
        Gate { services, forwarder: Arc::new(Forwarder::new(&core)), throttles: Arc::default(), core }
    }
}

/// gRPC services that handle calls on this controller.
pub trait LocalServices:
    Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + 'static
{
}

impl<S> LocalServices for S where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static
{
}

impl<S: LocalServices> Service<http::Request<Body>> for Gate<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.services.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        // Only the original is known to be ready. It handles this call, and its clone handles the next one.
        let clone = self.services.clone();
        let mut services = std::mem::replace(&mut self.services, clone);
        let core = self.core.clone();
        let forwarder = self.forwarder.clone();
        let throttles = self.throttles.clone();
        Box::pin(async move {
            let started = Instant::now();
            let uri = request.uri().clone();
            let rule = find_access_rule(uri.path());
            let (caller, actor) = match admit(&core, &mut request, rule, &throttles.warnings).await {
                Ok(admitted) => admitted,
                Err(status) => {
                    let response = status.into_http();
                    // The metrics get no path here, because a refused caller can have sent any path.
                    record_call(/* path */ None, response.headers(), started.elapsed());
                    return Ok(response);
                }
            };
            // Calls that need no certificate are throttled by the controller that first receives them, before
            // it reads the request.
            let login = match caller.peer() {
                Some(peer) if rule.callers == Callers::Everybody && !caller.is_forwarded() => {
                    Some((peer.clone(), throttles.logins.acquire(peer.remote_addr().ip()).await))
                }
                _ => None,
            };
            // Only clients have an actor, and so a check of their rights.
            let create_rights_check =
                || Some(RightsCheck::new(core.clone(), caller.clone(), actor.as_ref()?.rights.clone()));
            let rights_check = create_rights_check();
            // The check of the response only runs while the client reads it. So the input of a bidirectional
            // stream gets its own check, or a client could keep typing into a shell by not reading.
            if rule.handler == Handler::LeaderStream
                && let Some(input_check) = create_rights_check()
            {
                request = request.map(|body| CheckedBody::wrap(body, Direction::Request, input_check));
            }
            // Refusals are recorded by the controller that first receives the call, except that handlers of
            // calls without a certificate record their own.
            let audited_caller = (!caller.is_forwarded() && rule.callers != Callers::Everybody)
                .then(|| (caller.clone(), actor.clone()));
            let certificate = match rule.callers {
                Callers::Certificates(_) => caller.identity().cloned(),
                _ => None,
            };
            // Before each attempt of a call to the leader, the forwarder checks that the caller still has
            // access.
            let check_again = || match (&rights_check, &certificate) {
                (Some(check), _) => check.check(),
                (None, Some(identity)) => check_not_revoked(&core.published.state(), identity),
                (None, None) => Ok(()),
            };
            request.extensions_mut().insert(caller);
            if let Some(actor) = actor {
                request.extensions_mut().insert(actor);
            }
            let response = match rule.handler {
                Handler::ThisController => services.call(request).await?,
                Handler::Leader => forwarder.forward(services, request, check_again).await,
                // Unlike a single request, a stream cannot be repeated after a change of the leader.
                Handler::LeaderStream => forwarder.forward_stream(services, request).await,
            };
            if let (Some(status), Some((caller, actor))) =
                (audit::find_unrecorded_refusal(response.headers()), audited_caller)
            {
                audit::record_refused_call(&core, &caller, actor.as_ref(), uri.path(), status);
            }
            if let Some((peer, permit)) = login {
                finish_login(&peer, permit, uri.path(), response.headers());
            }
            record_call(Some(uri.path()), response.headers(), started.elapsed());
            Ok(match rights_check {
                Some(check) => response.map(|body| CheckedBody::wrap(body, Direction::Response, check)),
                None => response,
            })
        })
    }
}

/// If the caller's token or code was accepted, lifts the limits for anonymous connections, and does not count
/// the call as a failed attempt.
fn finish_login(peer: &Peer, permit: AttemptPermit, path: &str, response: &http::HeaderMap) {
    // An error has its status in the headers. A successful `ListProviders` proves nothing about the caller.
    if !path.ends_with("/ListProviders") && Status::from_header_map(response).is_none() {
        peer.mark_authenticated();
        permit.mark_successful();
    }
}

/// Identifies the caller and checks whether it may make the call. Also returns the actor if the caller is a
/// client.
async fn admit(
    core: &Core,
    request: &mut http::Request<Body>,
    rule: AccessRule,
    warnings: &Throttle,
) -> Result<(Caller, Option<Actor>), Status> {
    let caller = Caller::identify(request, |id| core.published.state().controller(id).is_some())?;
    // Some admin calls that any controller handles hand out keys, such as `ShowToken` and `Backup`. A
    // controller that has just started may not have applied the caller's revocation yet, so it catches up
    // with the leader first.
    if rule == (AccessRule { callers: Callers::Admins, handler: Handler::ThisController })
        && caller.identity().is_some()
    {
        Box::pin(core.read_latest()).await?;
    }
    let authorized = authorize(core, &caller, rule.callers).await;
    let actor = authorized.map_err(|status| {
        let remote = caller.remote_address();
        let is_within_rate_limit = warnings.count_failure(remote.ip());
        if is_within_rate_limit {
            let path: String = request.uri().path().chars().take(MAX_LOGGED_PATH).collect();
            tracing::warn!(path, %remote, reason = status.message(), "refused a call");
        }
        let actor = find_actor(&core.published.state(), &caller, clock::now()).ok();
        audit::record_refused_call(core, &caller, actor.as_ref(), request.uri().path(), status)
    })?;
    note_use(core, &caller);
    Ok((caller, actor))
}

/// Checks that the caller is among the `allowed` callers of a method. Returns the actor if the method is for
/// clients.
async fn authorize(core: &Core, caller: &Caller, allowed: Callers) -> Result<Option<Actor>, Status> {
    match allowed {
        Callers::Everybody => Ok(None),
        Callers::Certificates(roles) => {
            caller.require(roles)?;
            if let Some(identity) = caller.identity() {
                check_not_revoked(&core.published.state(), identity)?;
            }
            Ok(None)
        }
        Callers::Users => identify_client(core, caller).await.map(Some),
        Callers::Admins => {
            let actor = identify_client(core, caller).await?;
            actor.rights.check_anywhere(Action::Manage).map_err(refuse)?;
            Ok(Some(actor))
        }
    }
}

/// Returns who a client is, and what it may do.
///
/// # Errors
/// When the caller is not a client, or has lost its access.
pub async fn identify_client(core: &Core, caller: &Caller) -> Result<Actor, Status> {
    caller.require(&[Role::Admin, Role::User])?;
    match find_actor(&core.published.state(), caller, clock::now()) {
        Ok(actor) => Ok(actor),
        // This controller may not have applied a login that the leader has just confirmed, so it catches up,
        // and looks again.
        Err(_) => find_actor(&Box::pin(core.read_latest()).await?.state, caller, clock::now()),
    }
}
