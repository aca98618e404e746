//! Forwards calls to the leader, so that clients can send every call to any controller.
//!
//! * An ordinary call has one request message of limited size, which is read completely first. So the call
//!   can be repeated if the leader fails before it has answered, or during an election. That is safe, because
//!   a write has a request id, and is executed only once. The response is forwarded as it arrives.
//! * A bidirectional stream is forwarded as it arrives in both directions, and so cannot be repeated.

use std::{sync::Arc, time::Duration};

use http_body_util::{BodyExt, Full, Limited};
use tokio::{sync::watch, time::Instant};
use tonic::{Code, Status, body::Body};
use tower::{Service, ServiceExt};

use super::{Caller, LocalServices};
use crate::{
    core::Core,
    peers::transport::Peers,
    raft::leadership::{LeaderTimeout, Leadership},
};
use wharf_model::ids::ControllerId;

/// Largest request that the leader handles, in bytes. The log accepts only smaller commands.
const MAX_REQUEST_BYTES: usize = 8 << 20;
/// Largest request of a caller without a certificate, in bytes.
const MAX_ANONYMOUS_REQUEST_BYTES: usize = 256 << 10;
/// Time within which a caller without a certificate has to send its request.
const ANONYMOUS_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a call is repeated, unless the leader changes earlier.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Forwards calls to the leader.
pub struct Forwarder {
    id: ControllerId,
    leadership: watch::Receiver<Leadership>,
    leader_timeout: LeaderTimeout,
    peers: Arc<Peers>,
}

impl Forwarder {
    /// Creates the forwarder of a controller.
    #[must_use]
    pub fn new(core: &Core) -> Self {
        Forwarder {
            id: core.id,
            leadership: core.leadership.clone(),
            leader_timeout: core.leader_timeout.clone(),
            peers: core.peers.clone(),
        }
    }

    /// Has the leader handle a call, and repeats it while the answer is `unavailable`. `services` handle it
    /// if this controller is the leader.
    ///
    /// `check_caller` runs before each attempt, because a caller can delay the body of its request until long
    /// after it has lost its rights.
    pub(super) async fn forward(
        &self,
        services: impl LocalServices,
        request: http::Request<Body>,
        check_caller: impl Fn() -> Result<(), Status>,
    ) -> http::Response<Body> {
        let (parts, body) = request.into_parts();
        let is_anonymous = parts.extensions.get::<Caller>().is_none_or(|caller| caller.identity().is_none());
        let limit = if is_anonymous { MAX_ANONYMOUS_REQUEST_BYTES } else { MAX_REQUEST_BYTES };
        let received = tokio::select! {
            received = Limited::new(body, limit).collect() => received,
            () = async { tokio::time::sleep(ANONYMOUS_REQUEST_TIMEOUT).await }, if is_anonymous => {
                return Status::deadline_exceeded("the request did not arrive in time; try again").into_http();
            }
        };
        let body = match received {
            Ok(body) => body.to_bytes(),
            Err(error) => {
                return Status::resource_exhausted(format!("cannot read the request: {error}")).into_http();
            }
        };
        let deadline = self.leader_timeout.deadline();
        let mut leadership = self.leadership.clone();
        loop {
            let current = *leadership.borrow_and_update();
            if let Err(status) = check_caller() {
                return status.into_http();
            }
            let body = Body::new(Full::new(body.clone()));
            let response = self
                .call_leader_once(current, services.clone(), &Call { parts: &parts }, body, &mut leadership)
                .await;
            if !is_unavailable(&response) || Instant::now() + RETRY_DELAY >= deadline {
                return response;
            }
            // Waits for a change of the leader or the delay, whichever comes first.
            if let Ok(Err(_)) = tokio::time::timeout(RETRY_DELAY, leadership.changed()).await {
                // This controller's Raft has stopped, so this controller will never know a leader again.
                return response;
            }
        }
    }

    /// Has the leader handle a bidirectional stream. Waits for a leader first, because the stream cannot be
    /// repeated.
    pub(super) async fn forward_stream(
        &self,
        services: impl LocalServices,
        request: http::Request<Body>,
    ) -> http::Response<Body> {
        let (parts, body) = request.into_parts();
        let mut leadership = self.leadership.clone();
        // A controller that was just elected names itself as the leader before it is `leading`. It cannot
        // handle the call yet.
        let usable_leader = leadership
            .wait_for(|current| current.leading || current.leader.is_some_and(|leader| leader != self.id.0));
        let current = match tokio::time::timeout_at(self.leader_timeout.deadline(), usable_leader).await {
            Ok(Ok(current)) => *current,
            // No leader was found in time. The call returns an error that describes the problem.
            Ok(Err(_)) | Err(_) => *self.leadership.borrow(),
        };
        self.call_leader_once(current, services, &Call { parts: &parts }, body, &mut leadership).await
    }

    /// Has the leader in `current` handle a call, without repeating it. Fails if the leader changes before it
    /// has answered.
    async fn call_leader_once(
        &self,
        current: Leadership,
        mut services: impl LocalServices,
        call: &Call<'_>,
        body: Body,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> http::Response<Body> {
        if current.leading {
            let ready = match services.ready().await {
                Ok(ready) => ready,
                Err(never) => match never {},
            };
            return match ready.call(call.local_request(body)).await {
                Ok(response) => response,
                Err(never) => match never {},
            };
        }
        let leader = match current.leader {
            None => {
                return create_unavailable_response(
                    "no leader is known; an election may be in progress, or most controllers are down",
                );
            }
            // This controller was elected, but is still applying the entries that earlier leaders committed.
            Some(id) if id == self.id.0 => {
                return create_unavailable_response("this controller has just become the leader");
            }
            // The sender took this controller for the leader. It has to repeat the call at the real one.
            Some(_) if call.must_stay() => {
                return create_unavailable_response("this controller is no longer the leader");
            }
            Some(id) => id,
        };
        let mut channel = match self.peers.channel(leader) {
            Ok(channel) => channel,
            Err(error) => {
                return create_unavailable_response(&format!("cannot reach the leader: {}", error.message()));
            }
        };
        let response = async {
            let ready = channel.ready().await?;
            ready.call(call.request_to_leader(body)).await
        };
        tokio::select! {
            response = response => response.unwrap_or_else(|error| {
                let reason = wharf_identity::explain(&error).unwrap_or_else(|| error.to_string());
                let controller = ControllerId(leader);
                create_unavailable_response(&format!("cannot reach the leader, controller {controller}: {reason}"))
            }),
            _ = leadership.wait_for(|next| next.leader != current.leader || next.term != current.term) => {
                create_unavailable_response("the leader changed")
            }
        }
    }
}

/// Call without its body.
struct Call<'a> {
    parts: &'a http::request::Parts,
}

impl Call<'_> {
    /// Returns whether the call must not be forwarded: it was already forwarded once, or this controller made
    /// it for a user while it was the leader.
    fn must_stay(&self) -> bool {
        let caller = self.parts.extensions.get::<Caller>();
        caller.is_some_and(|caller| caller.is_forwarded() || caller.delegation().is_some())
    }

    /// Returns a request with the method and headers of the call, but without its URI and extensions.
    fn create_request(&self, body: Body) -> http::Request<Body> {
        let mut request = http::Request::new(body);
        *request.method_mut() = self.parts.method.clone();
        *request.version_mut() = http::Version::HTTP_2;
        *request.headers_mut() = self.parts.headers.clone();
        request
    }

    /// Returns the request for the services of this controller.
    fn local_request(&self, body: Body) -> http::Request<Body> {
        let mut request = self.create_request(body);
        *request.uri_mut() = self.parts.uri.clone();
        *request.extensions_mut() = self.parts.extensions.clone();
        request
    }

    /// Returns the request to send to the leader, which names the original caller.
    fn request_to_leader(&self, body: Body) -> http::Request<Body> {
        let mut request = self.create_request(body);
        // The host and these headers belong to the caller's connection.
        let path = self.parts.uri.path_and_query().cloned();
        *request.uri_mut() = path.map_or_else(http::Uri::default, http::Uri::from);
        request.headers_mut().remove(http::header::HOST);
        request.headers_mut().remove(http::header::CONTENT_LENGTH);
        if let Some(caller) = self.parts.extensions.get::<Caller>() {
            caller.set_forwarded_for(request.headers_mut());
        }
        request
    }
}

fn create_unavailable_response(reason: &str) -> http::Response<Body> {
    Status::unavailable(format!("{reason}; try again")).into_http()
}

/// Returns whether a response has the status `unavailable`. Only a response without a message has its status
/// in the headers.
fn is_unavailable(response: &http::Response<Body>) -> bool {
    Status::from_header_map(response.headers()).is_some_and(|status| status.code() == Code::Unavailable)
}
