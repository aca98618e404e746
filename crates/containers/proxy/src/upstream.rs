//! Forwards a request to one of the tasks in a route's pool.
//!
//! After a failure, the request is retried if no task can have acted on it, or if it is idempotent and has no
//! body. If no task is available, it waits while the pool is being updated, or while a *sleeping* service
//! (scaled to zero while idle) starts.
//!
//! A `Server` is one task at one port. A *canary* is a task of a new version that receives a share of the
//! requests. For a pool with canaries, a `Sample` chooses the version and records the result.

mod canary;
mod connect;
mod demand;
mod driver;
mod http1;
mod http2;
mod pool;
mod sockets;
mod stream;

pub(crate) use demand::OpenRequest;
pub(crate) use http1::Http1Body;
pub(crate) use pool::{Pool, Pools, Server};

use std::time::{Duration, Instant};

use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body::Body;
use wharf_routes::table::Scheme;

use crate::{
    body::{RequestBody, ResponseBody},
    record::Record,
    request::{Refusal, create_response},
};
use canary::Sample;
use demand::NoTaskReason;

/// Interval at which a waiting request polls for a task.
const WAIT_INTERVAL: Duration = Duration::from_millis(25);
/// Longest time for which a request waits for a task while its pool is being updated.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Largest size of the header of a response in bytes.
const MAX_HEADER_BYTES: u32 = 256 << 10;

/// Where a request should go.
pub(crate) struct Delivery<'a> {
    pub(crate) pool: &'a Pool,
    /// Id of the task that the client's sticky cookie names.
    pub(crate) preferred: Option<u64>,
    /// True if the task gets its own address as the host.
    pub(crate) replaces_host: bool,
    /// True for a call of gRPC, which needs HTTP/2.
    pub(crate) uses_grpc: bool,
    /// True for a request of an uptime monitor. It does not count for autoscaling, and does not wake a
    /// sleeping service.
    pub(crate) is_from_monitor: bool,
}

/// Why an attempt has failed.
enum Failure {
    /// There is no connection to the task.
    Unreachable(Box<Request<RequestBody>>, std::io::Error),
    /// The task closed a connection before it got the request.
    Unsent(Box<Request<RequestBody>>),
    /// The task may have got the request.
    Unanswered { error: hyper::Error, was_reused: bool },
}

/// State of the attempts to deliver one request.
struct Attempts {
    /// Number of failed attempts in the present round. A round ends when there are as many as the pool has
    /// tasks.
    failures: usize,
    /// False after a connection has turned out to be closed. Further attempts then open new connections.
    may_reuse: bool,
    /// Error for the client if no further attempt succeeds.
    last_refusal: Option<Refusal>,
}

impl Attempts {
    /// Records a failed attempt. Returns the request for the next attempt, or the error for the client if the
    /// request must not be repeated. `copy` exists if repeating the request is harmless.
    fn prepare_retry(
        &mut self,
        failure: Failure,
        copy: Option<Request<RequestBody>>,
        server: &Server,
        sample: Option<&Sample>,
        record: &Record,
    ) -> Result<Request<RequestBody>, Refusal> {
        match (failure, copy) {
            (Failure::Unreachable(request, error), _) => {
                server.mark_failed();
                if let Some(sample) = sample {
                    sample.count_refusal(&error);
                }
                self.last_refusal = Some(describe_unreachable(server, &error));
                self.failures += 1;
                Ok(*request)
            }
            (Failure::Unsent(request), _) => {
                // The first closed connection may just have been idle for too long, so it is not counted.
                if !self.may_reuse {
                    self.failures += 1;
                }
                self.may_reuse = false;
                let cause = "the task closes connections before the request";
                self.last_refusal = Some(Refusal::new(StatusCode::BAD_GATEWAY, cause));
                Ok(*request)
            }
            // The task has probably closed an idle connection, or has stopped after leaving the pool.
            (Failure::Unanswered { was_reused, .. }, Some(copy)) if was_reused || server.is_removed() => {
                self.may_reuse = false;
                Ok(copy)
            }
            (Failure::Unanswered { error, .. }, _) => {
                // The cause can also be the client's own body, for example if it is too large.
                let client_fault = record.upload.as_ref().and_then(|upload| upload.find_refusal());
                Err(client_fault.unwrap_or_else(|| describe_unanswered(server, &error)))
            }
        }
    }
}

fn describe_unreachable(server: &Server, error: &std::io::Error) -> Refusal {
    let is_timeout = error.kind() == std::io::ErrorKind::TimedOut;
    let status = if is_timeout { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::BAD_GATEWAY };
    let cause = format!(
        "cannot connect to the task at {}: {error}; check that it listens at this port on all addresses",
        server.address_text
    );
    Refusal::new(status, cause)
}

fn describe_unanswered(server: &Server, error: &hyper::Error) -> Refusal {
    let cause = std::error::Error::source(error)
        .map_or_else(|| error.to_string(), |source| format!("{error}: {source}"));
    Refusal::new(
        StatusCode::BAD_GATEWAY,
        format!("the task at {} has not answered: {cause}", server.address_text),
    )
}

/// Forwards a request, and returns the task's response.
pub(crate) async fn send(
    delivery: &Delivery<'_>,
    request: Request<RequestBody>,
    record: &mut Record,
) -> Result<Response<ResponseBody>, Refusal> {
    let mut sample = Sample::begin(&delivery.pool.canaries.read(), delivery.preferred);
    let result = try_tasks(delivery, request, record, sample.as_deref_mut()).await;
    if let Some(sample) = &mut sample {
        sample.is_error =
            result.as_ref().map_or_else(|refusal| refusal.status, Response::status).is_server_error();
    }
    result
}

/// Tries the pool's tasks until one responds. When no task is left to try, there are four cases:
///
/// * A user has stopped the service: the request is refused.
/// * The service sleeps, and an uptime monitor asks: the proxy itself answers with 200.
/// * The service is waking, a release holds its clients back, or its tasks are being replaced: the request
///   waits, and begins a new round.
/// * Otherwise: the request fails with the error of its last attempt.
async fn try_tasks(
    delivery: &Delivery<'_>,
    mut request: Request<RequestBody>,
    record: &mut Record,
    mut sample: Option<&mut Sample>,
) -> Result<Response<ResponseBody>, Refusal> {
    let thread = record.client().slot.worker.index;
    let mut attempts = Attempts { failures: 0, may_reuse: true, last_refusal: None };
    let mut waiting_since = None;
    let mut held_since = None;
    // The request's place in the bounded queue of requests that wait for the service to wake.
    let mut queue_slot = None;
    // The request counts for autoscaling, and keeps the service awake until its record is dropped.
    if !delivery.is_from_monitor
        && let Some(open_request) = delivery.pool.demand.begin()
    {
        record.open_requests.push(open_request);
    }
    loop {
        let canary = sample.as_mut().and_then(|sample| sample.find_canary(&mut attempts.failures));
        let Some(server) = canary.or_else(|| delivery.pool.choose(delivery.preferred, attempts.failures))
        else {
            match delivery.pool.demand.find_absence() {
                Some(NoTaskReason::Stopped) => return Err(Refusal::for_maintenance()),
                Some(NoTaskReason::Asleep) if delivery.is_from_monitor => {
                    return Ok(create_response(StatusCode::OK, "text/plain", "asleep\n".to_owned()));
                }
                Some(NoTaskReason::Asleep) | None => {}
            }
            let waited = waiting_since.get_or_insert_with(Instant::now).elapsed();
            let is_pool_empty = attempts.failures == 0;
            let is_waking = delivery.pool.demand.wait_for_wake(&mut queue_slot, is_pool_empty, waited)?;
            let is_held = delivery.pool.demand.is_held();
            if is_held {
                let held_for = held_since.get_or_insert_with(Instant::now).elapsed();
                delivery.pool.demand.wait_for_release(&mut queue_slot, held_for)?;
                // The wait for the tasks begins when the release admits its clients.
                waiting_since = None;
            }
            let keeps_waiting = is_waking || is_held || (delivery.pool.is_changing() && waited <= MAX_WAIT);
            if !keeps_waiting {
                return Err(attempts.last_refusal.unwrap_or_else(|| {
                    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no task is healthy; see: wharf get tasks")
                }));
            }
            Box::pin(tokio::time::sleep(WAIT_INTERVAL)).await;
            attempts.failures = 0;
            continue;
        };
        if delivery.replaces_host
            && let Ok(host) = HeaderValue::try_from(&server.address_text)
        {
            request.headers_mut().insert(header::HOST, host);
        }
        // A task may close an idle connection just when the request is on its way. hyper then consumes the
        // request, so a copy is kept if repeating it is harmless.
        let copy = (attempts.may_reuse && request.method().is_idempotent() && request.body().is_end_stream())
            .then(|| copy_head(&request));
        record.server = Some(server.clone());
        let uses_http2 = (delivery.uses_grpc || server.scheme == Scheme::H2c)
            && !request.headers().contains_key(header::UPGRADE);
        let result = if uses_http2 {
            Box::pin(http2::send(&server, thread, attempts.may_reuse, request)).await
        } else {
            http1::send(&server, thread, attempts.may_reuse, request).await
        };
        request = match result {
            Ok(response) => return Ok(response),
            Err(failure) => attempts.prepare_retry(failure, copy, &server, sample.as_deref(), record)?,
        };
    }
}

fn copy_head(request: &Request<RequestBody>) -> Request<RequestBody> {
    let mut copy = Request::new(RequestBody::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Converts hyper's error. hyper returns the request if it has not begun to send it.
fn classify_error(
    mut error: hyper::client::conn::TrySendError<Request<RequestBody>>,
    was_reused: bool,
) -> Failure {
    match error.take_message() {
        Some(request) => Failure::Unsent(Box::new(request)),
        None => Failure::Unanswered { error: error.into_error(), was_reused },
    }
}
