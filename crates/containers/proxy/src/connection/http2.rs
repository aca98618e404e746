//! Serves HTTP/2 to a client. hyper has no timeouts for HTTP/2, so the connection is checked once a second:
//!
//! * If it has been idle for too long, or a new proxy process has replaced this one, it is shut down
//!   gracefully.
//! * If the client does not complete that shutdown, or accepts no more data of its responses, it is dropped.

use std::{future::poll_fn, pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use hyper::{server::conn::http2::Builder, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::{Instant, timeout};

use super::{
    CHECK_INTERVAL, Client, HEADER_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, UNANSWERED, stream::ClientStream,
};
use crate::request;

/// Time after which a client that accepts no data of any response is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_STREAMS: u32 = 250;
/// Flow control windows: the bytes that a client may send ahead, for one request and for all requests. The
/// second is larger, so that a stalled upload does not block the others.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;

pub(super) async fn serve(mut stream: ClientStream) {
    stream.input.begin_http2();
    let client = stream.client.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES);
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    let service = service_fn(|request| {
        // `InputBuffer` has counted this request when its header arrived. Requests that remain counted were
        // refused by hyper.
        let count = client.unhandled_streams.load(Relaxed);
        client.unhandled_streams.store(count.saturating_sub(1), Relaxed);
        request::handle(&client, request)
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut last_used = Instant::now();
    let mut activities_at_last_check = 0;
    let mut is_closing = false;
    let mut last_progress = Instant::now();
    let mut parts_at_last_check = 0;
    loop {
        let serving = poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            if polled.is_pending() && !is_closing {
                report_unhandled(&client);
            }
            polled
        });
        if let Ok(result) = timeout(CHECK_INTERVAL, serving).await {
            if let Err(error) = result {
                report_failure(&client, &error);
            }
            return;
        }
        let activities = client.total_activities.load(Relaxed);
        if activities != activities_at_last_check || !client.is_idle() {
            last_used = Instant::now();
        }
        activities_at_last_check = activities;
        let parts = client.taken_parts.load(Relaxed);
        if parts != parts_at_last_check || client.waiting_responses.load(Relaxed) == 0 {
            last_progress = Instant::now();
        }
        parts_at_last_check = parts;

        // A client has less time for its first request than between requests.
        let idle_limit = if activities == 0 { HEADER_TIMEOUT } else { IDLE_TIMEOUT };
        let ignores_shutdown = last_used.elapsed() > idle_limit + HEADER_TIMEOUT;
        if ignores_shutdown || last_progress.elapsed() > STALL_TIMEOUT {
            return;
        }
        if !is_closing && (last_used.elapsed() > idle_limit || client.slot.proxy.is_retiring()) {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
    }
}

/// Logs the requests that hyper has refused by itself. hyper does not report why, so the message lists the
/// possible causes.
fn report_unhandled(client: &Client) {
    for _ in 0..client.unhandled_streams.swap(0, Relaxed) {
        let problem = format!(
            "a request in HTTP/2 has an invalid target or header, has more than {} KiB of headers, or exceeds {MAX_STREAMS} at once",
            MAX_HEADER_BYTES >> 10
        );
        client.report_unreadable(UNANSWERED, &problem);
    }
}

/// Logs why a connection has failed, unless the client has just left.
fn report_failure(client: &Client, error: &hyper::Error) {
    if let Some(cause) = std::error::Error::source(error).filter(|cause| !cause.is::<std::io::Error>()) {
        client.report_unreadable(UNANSWERED, &format!("the connection with HTTP/2 has failed: {cause}"));
    }
}
