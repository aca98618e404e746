//! Serves HTTP/2 to a client. hyper has no timeouts for it, so a check once a second ends a connection that
//! is idle for too long, or whose client takes no part of its responses.

use std::{future::poll_fn, pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use hyper::{server::conn::http2::Builder, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::{Instant, timeout};

use super::{
    CHECK_INTERVAL, Client, HEADER_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, UNANSWERED, stream::ClientStream,
};
use crate::request;

/// Time after which a client that takes no part of any response is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_STREAMS: u32 = 250;
/// Bytes that a client may send ahead, for one request and for all. Uploads that wait must leave room for the
/// others.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;

pub(super) async fn serve(mut stream: ClientStream) {
    stream.input.begin_http2();
    let client = stream.client.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES);
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    let service = service_fn(|request| {
        let count = client.unhandled_streams.load(Relaxed);
        client.unhandled_streams.store(count.saturating_sub(1), Relaxed);
        request::handle(&client, request)
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut last_used = Instant::now();
    let mut checked_total = 0;
    let mut is_closing = false;
    let mut last_progress = Instant::now();
    let mut checked_parts = 0;
    loop {
        let serving = poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            if polled.is_pending() && !is_closing {
                report_unhandled(&client);
            }
            polled
        });
        if let Ok(result) = timeout(CHECK_INTERVAL, serving).await {
            return result.err().iter().for_each(|error| report_failure(&client, error));
        }
        let total = client.total.load(Relaxed);
        if std::mem::replace(&mut checked_total, total) != total || !client.is_idle() {
            last_used = Instant::now();
        }
        let parts = client.taken_parts.load(Relaxed);
        if std::mem::replace(&mut checked_parts, parts) != parts
            || client.waiting_responses.load(Relaxed) == 0
        {
            last_progress = Instant::now();
        }
        let limit = if total == 0 { HEADER_TIMEOUT } else { IDLE_TIMEOUT };
        // The client has not confirmed the end, or holds its responses back.
        if last_used.elapsed() > limit + HEADER_TIMEOUT || last_progress.elapsed() > STALL_TIMEOUT {
            return;
        }
        if (last_used.elapsed() > limit || client.slot.proxy.is_retiring())
            && !std::mem::replace(&mut is_closing, true)
        {
            connection.as_mut().graceful_shutdown();
        }
    }
}

/// Logs the requests that hyper has refused by itself. It does not tell why.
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
