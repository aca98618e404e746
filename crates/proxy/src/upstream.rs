//! Sends a request to a task. After a failure, retries with other tasks, but only if no task can have acted
//! on the request.

mod canary;
mod connect;
mod demand;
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
/// Longest time for which a request looks for a task.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Largest size of the header of a response in bytes.
const MAX_HEADER_BYTES: u32 = 256 << 10;

/// Where a request should go.
pub(crate) struct Delivery<'a> {
    pub(crate) pool: &'a Pool,
    /// Id of the task that the client has had before.
    pub(crate) preferred: Option<u64>,
    /// True if the task gets its own address as the host.
    pub(crate) replaces_host: bool,
    /// True for a call of gRPC, which needs HTTP/2.
    pub(crate) uses_grpc: bool,
    /// True for a request of an uptime monitor, which is no load and wakes no service.
    pub(crate) is_of_monitor: bool,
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

async fn try_tasks(
    delivery: &Delivery<'_>,
    mut request: Request<RequestBody>,
    record: &mut Record,
    mut sample: Option<&mut Sample>,
) -> Result<Response<ResponseBody>, Refusal> {
    let thread = record.client().slot.worker.index;
    let mut failures = 0;
    let mut may_reuse = true;
    let mut waiting_since = None;
    let mut refusal = None;
    let mut slot = None;
    if !delivery.is_of_monitor {
        record.open_requests.extend(delivery.pool.demand.begin());
    }
    loop {
        let canary = sample.as_mut().and_then(|sample| sample.find_canary(&mut failures));
        let Some(server) = canary.or_else(|| delivery.pool.choose(delivery.preferred, failures)) else {
            match delivery.pool.demand.find_absence() {
                Some(NoTaskReason::Stopped) => {
                    let cause = "the service is stopped; to start it: wharf scale";
                    return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, cause));
                }
                Some(NoTaskReason::Asleep) if delivery.is_of_monitor => {
                    return Ok(create_response(StatusCode::OK, "text/plain", "asleep\n".to_owned()));
                }
                Some(NoTaskReason::Asleep) | None => {}
            }
            let waited = waiting_since.get_or_insert_with(Instant::now).elapsed();
            let is_waking = delivery.pool.demand.wait_for_wake(&mut slot, failures == 0, waited)?;
            // During an update, the next task is worth waiting for.
            if !is_waking && (!delivery.pool.is_changing() || waited > MAX_WAIT) {
                return Err(refusal.unwrap_or_else(|| {
                    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no task is healthy; see: wharf get tasks")
                }));
            }
            Box::pin(tokio::time::sleep(WAIT_INTERVAL)).await;
            failures = 0;
            continue;
        };
        if delivery.replaces_host
            && let Ok(host) = HeaderValue::try_from(&server.address_text)
        {
            request.headers_mut().insert(header::HOST, host);
        }
        // A task may close an idle connection just when the request is on its way.
        let copy = (may_reuse && request.method().is_idempotent() && request.body().is_end_stream())
            .then(|| copy_head(&request));
        record.server = Some(server.clone());
        let uses_http2 = (delivery.uses_grpc || server.scheme == Scheme::H2c)
            && !request.headers().contains_key(header::UPGRADE);
        let result = if uses_http2 {
            Box::pin(http2::send(&server, thread, may_reuse, request)).await
        } else {
            http1::send(&server, thread, may_reuse, request).await
        };
        request = match (result, copy) {
            (Ok(response), _) => return Ok(response),
            (Err(Failure::Unreachable(request, error)), _) => {
                server.mark_failed();
                if let Some(sample) = &sample {
                    sample.count_refusal(&error);
                }
                let is_timeout = error.kind() == std::io::ErrorKind::TimedOut;
                let status = if is_timeout { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::BAD_GATEWAY };
                let cause = format!(
                    "cannot connect to the task at {}: {error}; check that it listens at this port on all addresses",
                    server.address_text
                );
                refusal = Some(Refusal::new(status, cause));
                failures += 1;
                *request
            }
            (Err(Failure::Unsent(request)), _) => {
                failures += usize::from(!std::mem::take(&mut may_reuse));
                refusal = Some(Refusal::new(
                    StatusCode::BAD_GATEWAY,
                    "the task closes connections before the request",
                ));
                *request
            }
            (Err(Failure::Unanswered { was_reused, .. }), Some(copy))
                if was_reused || server.is_removed() =>
            {
                may_reuse = false;
                copy
            }
            (Err(Failure::Unanswered { error, .. }), _) => {
                let cause = std::error::Error::source(&error)
                    .map_or_else(|| error.to_string(), |source| format!("{error}: {source}"));
                let of_task = || {
                    Refusal::new(
                        StatusCode::BAD_GATEWAY,
                        format!("the task at {} has not answered: {cause}", server.address_text),
                    )
                };
                return Err(record
                    .upload
                    .as_ref()
                    .and_then(|upload| upload.find_refusal())
                    .unwrap_or_else(of_task));
            }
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

/// Converts the error of sending a request.
fn classify_error(
    mut error: hyper::client::conn::TrySendError<Request<RequestBody>>,
    was_reused: bool,
) -> Failure {
    match error.take_message() {
        Some(request) => Failure::Unsent(Box::new(request)),
        None => Failure::Unanswered { error: error.into_error(), was_reused },
    }
}
