//! Serves HTTP/2.

use std::{pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};

use hyper::{server::conn::http2::Builder, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::{Instant, timeout};

use super::{CHECK_INTERVAL, HEADER_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, stream::ClientStream};
use crate::request;

/// Time after which a client that takes no part of any response is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_STREAMS: u32 = 250;
/// Bytes that a client may send ahead, for one request and for all. Uploads that wait must leave room for the others.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;

pub(super) async fn serve(stream: ClientStream) {
    let client = stream.client.clone();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEADER_BYTES);
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    let mut connection = pin!(
        builder
            .serve_connection(TokioIo::new(stream), service_fn(|request| request::handle(&client, request)))
    );
    let (mut used, mut checked_total, mut is_closing) = (Instant::now(), 0, false);
    let (mut flowing, mut checked_parts) = (Instant::now(), 0);
    while timeout(CHECK_INTERVAL, connection.as_mut()).await.is_err() {
        let total = client.total.load(Relaxed);
        if std::mem::replace(&mut checked_total, total) != total || !client.is_idle() {
            used = Instant::now();
        }
        let parts = client.taken_parts.load(Relaxed);
        if std::mem::replace(&mut checked_parts, parts) != parts
            || client.waiting_responses.load(Relaxed) == 0
        {
            flowing = Instant::now();
        }
        let limit = if total == 0 { HEADER_TIMEOUT } else { IDLE_TIMEOUT };
        // The client has not confirmed the end, or holds its responses back.
        if used.elapsed() > limit + HEADER_TIMEOUT || flowing.elapsed() > STALL_TIMEOUT {
            return;
        }
        if (used.elapsed() > limit || client.place.proxy.is_retiring())
            && !std::mem::replace(&mut is_closing, true)
        {
            connection.as_mut().graceful_shutdown();
        }
    }
}
