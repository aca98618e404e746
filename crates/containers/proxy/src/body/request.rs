//! Streams the body of a client's request to a task. It enforces a size limit and a timeout for pauses, and
//! delays the first read for `Expect: 100-continue`.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Sleep, sleep, timeout},
};

use super::BodyError;
use crate::{connection::Activity, record::Record, request::Refusal};

/// Longest pause of a client within a body. Streams of gRPC may pause for any time.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for a task's `100 Continue`. Some servers never send it, and curl stops waiting for it after
/// a second.
const CONTINUE_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest time for which the rest of a refused body in HTTP/2 is read and discarded. It is short, because
/// some clients show the response only when their upload has ended.
const LINGER_TIME: Duration = Duration::from_secs(2);
const INCOMPLETE: (StatusCode, &str) =
    (StatusCode::BAD_REQUEST, "the body is invalid, or the client has not sent all of it");
const TOO_LARGE: (StatusCode, &str) = (StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than the limit");

/// Progress of a body. It is shared with the request's `Record`, because the body itself is handed over to
/// hyper.
#[derive(Default)]
pub(crate) struct Upload {
    pub(crate) bytes: AtomicU64,
    failure: OnceLock<(StatusCode, &'static str)>,
}

impl Upload {
    /// Returns the error for the client if its own body has made the request fail.
    pub(crate) fn find_refusal(&self) -> Option<Refusal> {
        self.failure.get().map(|(status, cause)| Refusal::new(*status, *cause))
    }
}

/// Body of a request; `None` if there is none, or it has ended.
#[derive(Default)]
pub(crate) struct RequestBody(Option<Box<Reading>>);

struct Reading {
    incoming: Incoming,
    /// Marks the client's connection as in use while the body is read.
    activity: Activity,
    upload: Arc<Upload>,
    max_bytes: u64,
    is_http2: bool,
    may_pause: bool,
    /// Timer for [`PAUSE_TIMEOUT`], which runs while the client sends nothing.
    pause: Option<Pin<Box<Sleep>>>,
    /// Wait for the task's `100 Continue`, which precedes the first read.
    continue_wait: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, record: &mut Record) -> Self {
        RequestBody((!incoming.is_end_stream()).then(|| {
            let activity = Activity::begin(record.client());
            let may_pause = record.is_grpc();
            let upload = record.upload.insert(Arc::default()).clone();
            Box::new(Reading {
                incoming,
                activity,
                upload,
                max_bytes: u64::MAX,
                is_http2: record.is_http2(),
                may_pause,
                pause: None,
                continue_wait: None,
            })
        }))
    }

    /// Delays the first read until the returned `Notify` is notified, or [`CONTINUE_TIMEOUT`] has passed. On
    /// that read, hyper sends `100 Continue` to the client, so it should follow the task's own `100
    /// Continue`.
    pub(crate) fn wait_for_continue(&mut self) -> Arc<Notify> {
        let continued = Arc::new(Notify::new());
        if let Some(reading) = &mut self.0 {
            let continued = continued.clone();
            reading.continue_wait =
                Some(Box::pin(async move { _ = timeout(CONTINUE_TIMEOUT, continued.notified()).await }));
        }
        continued
    }

    /// Returns the body with a limit for its size. Fails if the client has announced a larger body.
    pub(crate) fn limit(mut self, max_bytes: u64) -> Result<Self, Refusal> {
        if let Some(reading) = &mut self.0 {
            reading.max_bytes = max_bytes;
        }
        if self.size_hint().lower() > max_bytes {
            Err(Refusal::new(TOO_LARGE.0, TOO_LARGE.1))
        } else {
            Ok(self)
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let Some(reading) = self.0.take().filter(|reading| !reading.incoming.is_end_stream()) else { return };
        // The connection must know about the unread rest, so that it does not take the rest for the next
        // request.
        reading.activity.0.has_unread_body.store(true, Relaxed);
        // Without a reader, hyper resets the stream right behind the response. HTTP/2 allows that, but
        // curl 7.88 then drops the response. Clients of gRPC expect the reset.
        if reading.is_http2
            && !reading.may_pause
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(discard_rest(reading.incoming));
        }
    }
}

/// Reads a body until the client stops sending it, or [`LINGER_TIME`] has passed.
async fn discard_rest(mut incoming: Incoming) {
    let reading =
        async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {} };
    // After the timeout, the stream is reset.
    let _ = timeout(LINGER_TIME, reading).await;
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(reading) = &mut self.0 else { return Poll::Ready(None) };
        if let Some(wait) = &mut reading.continue_wait {
            ready!(wait.as_mut().poll(cx));
            reading.continue_wait = None;
        }
        let failure = match Pin::new(&mut reading.incoming).poll_frame(cx) {
            // If the client resets an HTTP/2 stream with `NO_ERROR`, hyper reports an ordinary end, although
            // the body is incomplete.
            Poll::Ready(None) if reading.is_http2 && !reading.incoming.is_end_stream() => INCOMPLETE,
            Poll::Ready(None) => {
                self.0 = None;
                return Poll::Ready(None);
            }
            Poll::Ready(Some(Ok(frame))) => {
                let length = frame.data_ref().map_or(0, |data| data.len() as u64);
                reading.pause = None;
                // Trailers are dropped: the proxy has not checked them, and some servers treat them as
                // headers.
                if frame.is_trailers() {
                    self.0 = None;
                    return Poll::Ready(None);
                }
                let total_bytes = reading.upload.bytes.fetch_add(length, Relaxed) + length;
                if total_bytes <= reading.max_bytes {
                    return Poll::Ready(Some(Ok(frame)));
                }
                TOO_LARGE
            }
            Poll::Ready(Some(Err(_))) => INCOMPLETE,
            Poll::Pending if reading.may_pause => return Poll::Pending,
            Poll::Pending => {
                ready!(reading.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE_TIMEOUT))).as_mut().poll(cx));
                (StatusCode::REQUEST_TIMEOUT, "the client has paused for too long within the body")
            }
        };
        // The first failure is stored for `Upload::find_refusal`.
        let (_, cause) = *reading.upload.failure.get_or_init(|| failure);
        Poll::Ready(Some(Err(cause.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|reading| reading.incoming.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |reading| reading.incoming.size_hint())
    }
}
