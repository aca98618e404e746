//! Body of a request, with limits for its size and for pauses.

use std::{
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
    sync::Notify,
    time::{Sleep, sleep, timeout},
};

use super::BodyError;
use crate::{connection::Activity, record::Record, request::Refusal};

/// Longest pause of a client within a body. Streams of gRPC may pause for any time.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for the `100 Continue` of a task. Some never send it, and curl gives up after a second.
const CONSENT_TIMEOUT: Duration = Duration::from_millis(500);
const INCOMPLETE: (StatusCode, &str) =
    (StatusCode::BAD_REQUEST, "the body is invalid, or the client has not sent all of it");
const TOO_LARGE: (StatusCode, &str) = (StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than the limit");

/// Progress of a body, which its request sees, too.
#[derive(Default)]
pub(crate) struct Upload {
    pub(crate) bytes: AtomicU64,
    failure: OnceLock<(StatusCode, &'static str)>,
}

impl Upload {
    /// Returns the refusal if the client is to blame for the end of the request.
    pub(crate) fn find_refusal(&self) -> Option<Refusal> {
        self.failure.get().map(|(status, cause)| Refusal::new(*status, *cause))
    }
}

/// Body of a request; `None` if there is none, or it has ended.
#[derive(Default)]
pub(crate) struct RequestBody(Option<Box<Reading>>);

struct Reading {
    incoming: Incoming,
    activity: Activity,
    upload: Arc<Upload>,
    max_bytes: u64,
    is_http2: bool,
    may_pause: bool,
    pause: Option<Pin<Box<Sleep>>>,
    /// Wait that precedes the first read.
    consent: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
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
                consent: None,
            })
        }))
    }

    /// Delays the first read until the result is notified. That read tells a client with
    /// `Expect: 100-continue` to send the body.
    pub(crate) fn await_consent(&mut self) -> Arc<Notify> {
        let consent = Arc::new(Notify::new());
        if let Some(reading) = &mut self.0 {
            let consent = consent.clone();
            reading.consent =
                Some(Box::pin(async move { _ = timeout(CONSENT_TIMEOUT, consent.notified()).await }));
        }
        consent
    }

    /// Returns the body with a limit for its size. Fails if the client has announced more.
    pub(crate) fn limit(mut self, max_bytes: u64) -> Result<Self, Refusal> {
        self.0.iter_mut().for_each(|reading| reading.max_bytes = max_bytes);
        if self.size_hint().lower() > max_bytes {
            Err(Refusal::new(TOO_LARGE.0, TOO_LARGE.1))
        } else {
            Ok(self)
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(reading) = self.0.as_ref().filter(|reading| !reading.incoming.is_end_stream()) {
            reading.activity.0.has_unread_body.store(true, Relaxed);
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(reading) = &mut self.0 else { return Poll::Ready(None) };
        if let Some(consent) = &mut reading.consent {
            ready!(consent.as_mut().poll(cx));
            reading.consent = None;
        }
        let failure = match Pin::new(&mut reading.incoming).poll_frame(cx) {
            // hyper takes a stream of HTTP/2 that the client has reset without an error for complete.
            Poll::Ready(None) if reading.is_http2 && !reading.incoming.is_end_stream() => INCOMPLETE,
            Poll::Ready(None) => {
                self.0 = None;
                return Poll::Ready(None);
            }
            Poll::Ready(Some(Ok(frame))) => {
                let length = frame.data_ref().map_or(0, |data| data.len() as u64);
                reading.pause = None;
                // Trailers of a request have passed no check, and some servers take them for headers.
                if frame.is_trailers() {
                    self.0 = None;
                    return Poll::Ready(None);
                }
                if reading.upload.bytes.fetch_add(length, Relaxed) + length <= reading.max_bytes {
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
        Poll::Ready(Some(Err(reading.upload.failure.get_or_init(|| failure).1.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|reading| reading.incoming.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |reading| reading.incoming.size_hint())
    }
}
