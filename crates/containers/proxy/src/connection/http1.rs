//! Serves HTTP/1. Between the requests of a quiet connection, hyper's buffers are freed, because most
//! connections are quiet.
//!
//! So a connection alternates between two states. `serve` waits for the first bytes of a request, without
//! hyper and without a buffer. `serve_until_quiet` then hands the stream to hyper, and takes it back when no
//! request is open. A *busy* connection, whose last request came soon after the previous response, stays with
//! hyper until a whole check interval has passed without a request.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use http::{Request, header};
use http_body::Body;
use hyper::{body::Incoming, server::conn::http1::Builder, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, sleep, timeout_at},
};

use super::{
    CHECK_INTERVAL, HEADER_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, MAX_HEADER_LINES, input_buffer::ENDLESS,
    stream::ClientStream,
};
use crate::{record::UnreadableRequest, request};

/// A connection is busy if its next request arrives within this time.
const BUSY_GAP: Duration = Duration::from_millis(100);
/// Largest size of a buffer in bytes.
const MAX_BUFFER_BYTES: usize = 128 << 10;

/// Reason why hyper stops serving a connection.
enum PauseReason {
    /// No request is being served.
    Quiet,
    /// The deadline for a request's header has passed.
    Late,
    /// The connection is closed, or has failed.
    Ended(hyper::Result<()>),
}

/// Serves all requests of a connection. The header of the first one must be complete at `deadline`.
pub(super) async fn serve(mut stream: ClientStream, deadline: Instant) {
    // Time by which the expected header must be complete; `None` while the connection is idle between
    // requests.
    let mut header_deadline = Some(deadline);
    let mut is_busy = false;
    loop {
        if !stream.has_unread_bytes() {
            let idle_since = Instant::now();
            let wait_until = header_deadline.unwrap_or(idle_since + IDLE_TIMEOUT);
            let has_received = timeout_at(wait_until, stream.receive()).await == Ok(Some(()));
            if !has_received {
                // With TLS, the shutdown tells the client that nothing was cut off. It waits for the end of
                // the last response, at most for the kernel's send timeout.
                let _ = stream.shutdown().await;
                return;
            }
            is_busy = header_deadline.is_none() && idle_since.elapsed() < BUSY_GAP;
        }
        let activities_before = stream.client.total_activities.load(Relaxed);
        let Some(returned) = Box::pin(serve_until_quiet(stream, is_busy, &mut header_deadline)).await else {
            return;
        };
        stream = returned;
        let has_partial_header = stream.has_unread_bytes();
        is_busy = has_partial_header;
        // Bytes that lead to no request are empty lines, which are dropped. They start the deadline, too, so
        // that they cannot keep the connection open forever.
        let has_served_nothing = stream.client.total_activities.load(Relaxed) == activities_before;
        header_deadline = if has_partial_header || has_served_nothing {
            Some(header_deadline.unwrap_or_else(|| Instant::now() + HEADER_TIMEOUT))
        } else {
            None
        };
    }
}

/// Lets hyper serve requests, and returns the stream when no request is open. Returns `None` if the
/// connection has ended. `header_deadline` is cleared when a request arrives.
async fn serve_until_quiet(
    stream: ClientStream,
    is_busy: bool,
    header_deadline: &mut Option<Instant>,
) -> Option<ClientStream> {
    let client = stream.client.clone();
    let keeps_buffers = AtomicBool::new(is_busy);
    client.body_length.store(ENDLESS, Relaxed);
    let service = service_fn(|request: Request<Incoming>| {
        // After an upgrade, the bytes belong to another protocol, and have no known end.
        let is_upgrade = request.headers().contains_key(header::UPGRADE);
        let length = if is_upgrade { None } else { request.body().size_hint().exact() };
        client.body_length.store(length.unwrap_or(ENDLESS), Relaxed);
        // After a body of unknown length, the input buffer cannot find the next request. So even a busy
        // connection is taken back from hyper, whose unread bytes then show where that request begins.
        if length.is_none() {
            keeps_buffers.store(false, Relaxed);
        }
        request::handle(&client, request)
    });
    let mut builder = Builder::new();
    builder
        .header_read_timeout(None)
        .max_header_size(MAX_HEADER_BYTES as usize)
        .max_headers(MAX_HEADER_LINES)
        .max_buf_size(MAX_BUFFER_BYTES)
        .title_case_headers(true);
    let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut check = pin!(sleep(CHECK_INTERVAL));
    let initial_activities = client.total_activities.load(Relaxed);
    let mut activities_at_last_check = initial_activities;
    let pause = poll_fn(|cx| {
        if let Poll::Ready(result) = Pin::new(&mut connection).poll(cx) {
            return Poll::Ready(PauseReason::Ended(result));
        }
        let activities = client.total_activities.load(Relaxed);
        if activities != initial_activities {
            *header_deadline = None;
        }
        // A busy connection pauses only after a check interval without a new request. The loop polls the
        // timer again after its reset, which registers the waker.
        let mut may_pause = !keeps_buffers.load(Relaxed);
        while check.as_mut().poll(cx).is_ready() {
            check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            may_pause |= activities == activities_at_last_check;
            activities_at_last_check = activities;
        }
        if !may_pause || !client.is_idle() {
            return Poll::Pending;
        }
        // The unread rest of a body must never be taken for the next request, so the connection is closed.
        if client.has_unread_body.load(Relaxed) {
            Pin::new(&mut connection).graceful_shutdown();
            return Pin::new(&mut connection).poll(cx).map(PauseReason::Ended);
        }
        let is_late = header_deadline.is_some_and(|deadline| Instant::now() >= deadline);
        Poll::Ready(if is_late { PauseReason::Late } else { PauseReason::Quiet })
    });
    let pause = pause.await;
    let parts = connection.into_parts()?;
    let mut stream = parts.io.into_inner();
    stream.input.restart(&parts.read_buf);
    let start = stream.input.unread();
    match pause {
        PauseReason::Quiet => return Some(stream),
        PauseReason::Late => {
            if !start.is_empty() {
                let seconds = HEADER_TIMEOUT.as_secs();
                let problem = format!("the header of the request is incomplete after {seconds} seconds");
                client.report_unreadable(UnreadableRequest { status: 0, start }, &problem);
            }
            // The end of the previous response may still wait for the client.
            let _ = stream.shutdown().await;
        }
        PauseReason::Ended(Err(error)) if error.is_parse() => {
            // Only hyper's own buffer is logged. hyper removes a header from it before some checks, and the
            // input buffer then begins with later bytes, which do not belong to the refused request.
            let start = &parts.read_buf;
            let (status, problem) = describe_invalid(&error, start);
            client.report_unreadable(UnreadableRequest { status, start }, &problem);
        }
        PauseReason::Ended(_) => {}
    }
    None
}

/// Returns the status with which hyper has refused a request, and the cause. `start` are the first bytes of
/// the request.
fn describe_invalid(error: &hyper::Error, start: &[u8]) -> (u16, String) {
    if error.is_parse_too_large() {
        let size = MAX_HEADER_BYTES >> 10;
        return (
            431,
            format!("the header of the request has more than {size} KiB or {MAX_HEADER_LINES} lines"),
        );
    }
    let hint = match start {
        // These bytes begin a TLS handshake record.
        [0x16, 3, ..] => "; the client uses TLS at the port for HTTP",
        _ if start.starts_with(b"PROXY ") => {
            "; if the client is a load balancer, name it in: wharf proxy set --proxy-protocol"
        }
        _ => "",
    };
    (400, format!("the request is invalid: {error}{hint}"))
}
