//! Serves HTTP/1. Between the requests of a quiet connection, hyper's buffers are freed, because most connections are quiet.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::atomic::Ordering::Relaxed,
    task::Poll,
    time::Duration,
};

use hyper::{server::conn::http1::Builder, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{CHECK_INTERVAL, HEADER_TIMEOUT, IDLE_TIMEOUT, MAX_HEADER_BYTES, stream::ClientStream};
use crate::request;

/// A connection whose requests follow each other faster keeps its buffers.
const BUSY_GAP: Duration = Duration::from_millis(100);
/// Largest size of a buffer in bytes.
const MAX_BUFFER_BYTES: usize = 128 << 10;

/// Serves all requests of a connection. The header of the first one must be complete at `deadline`.
pub(super) async fn serve(mut stream: ClientStream, deadline: Instant) {
    // While a header is incomplete: the time by which it must be complete.
    let (mut deadline, mut is_busy) = (Some(deadline), false);
    loop {
        if !stream.has_unread_bytes() {
            let idle_since = Instant::now();
            if timeout_at(deadline.unwrap_or(idle_since + IDLE_TIMEOUT), stream.receive()).await
                != Ok(Some(()))
            {
                // With TLS, this tells the client that nothing was cut off.
                return drop(Box::pin(timeout(CHECK_INTERVAL, stream.shutdown())).await);
            }
            is_busy = deadline.is_none() && idle_since.elapsed() < BUSY_GAP;
        }
        let Some(returned) = Box::pin(serve_until_quiet(stream, is_busy, &mut deadline)).await else {
            return;
        };
        stream = returned;
        is_busy = stream.has_unread_bytes();
        deadline = is_busy.then(|| deadline.unwrap_or_else(|| Instant::now() + HEADER_TIMEOUT));
    }
}

/// Serves requests, and returns the stream when there is none. Returns `None` if the connection has ended.
async fn serve_until_quiet(
    stream: ClientStream,
    is_busy: bool,
    deadline: &mut Option<Instant>,
) -> Option<ClientStream> {
    let client = stream.client.clone();
    let service = service_fn(|request| request::handle(&client, request));
    let mut builder = Builder::new();
    builder
        .header_read_timeout(None)
        .max_header_size(MAX_HEADER_BYTES as usize)
        .max_buf_size(MAX_BUFFER_BYTES)
        .title_case_headers(true);
    let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let (mut check, mut checked_total) = (pin!(sleep(CHECK_INTERVAL)), client.total.load(Relaxed));
    let first_total = checked_total;
    let is_quiet = poll_fn(|cx| {
        if Pin::new(&mut connection).poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        let total = client.total.load(Relaxed);
        if total != first_total {
            *deadline = None;
        }
        let mut is_due = !is_busy;
        while check.as_mut().poll(cx).is_ready() {
            check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            is_due |= std::mem::replace(&mut checked_total, total) == total;
        }
        if !is_due || !client.is_idle() {
            return Poll::Pending;
        }
        // The rest of a body must never be taken for the next request.
        if client.has_unread_body.load(Relaxed) {
            Pin::new(&mut connection).graceful_shutdown();
            let has_ended = Pin::new(&mut connection).poll(cx).is_ready();
            return if has_ended { Poll::Ready(false) } else { Poll::Pending };
        }
        Poll::Ready(deadline.is_none_or(|deadline| Instant::now() < deadline))
    });
    if !is_quiet.await {
        return None;
    }
    let parts = connection.into_parts()?;
    let mut stream = parts.io.into_inner();
    stream.put_back(&parts.read_buf);
    Some(stream)
}
