//! Streams the body of a response to the client, optionally compressed with gzip.
//!
//! The body owns the request's `Record` and the connection to the task. So when it is dropped, the request is
//! logged and counted, and the connection can be reused.

use std::{
    io::{self, Write},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http_body::{Body, Frame, SizeHint};
use hyper::{body::Incoming, upgrade::OnUpgrade};

use super::BodyError;
use crate::{record::Record, upstream::Http1Body};

/// Level of gzip. Higher ones save a few percent in twice the time.
const GZIP_LEVEL: u32 = 3;

type PolledFrame = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

/// Origin of a body.
pub(crate) enum BodySource {
    /// Text that the proxy itself has generated; empty once it is sent.
    Text(Bytes),
    Http1(Http1Body),
    /// Response of a task over HTTP/2. While the token exists, the request counts as a stream of its
    /// connection.
    Http2 {
        incoming: Incoming,
        _token: Arc<()>,
    },
}

/// Body of a response.
pub(crate) struct ResponseBody {
    source: BodySource,
    gzip: Option<Box<Gzip>>,
    /// Connections of the client and of the task, if they switch to another protocol.
    pub(crate) tunnel: Option<Box<(OnUpgrade, OnUpgrade)>>,
    pub(crate) record: Option<Box<Record>>,
}

struct Gzip {
    encoder: GzEncoder<Vec<u8>>,
    /// True if the encoder holds back a part of its input.
    has_input: bool,
    has_ended: bool,
}

impl From<BodySource> for ResponseBody {
    fn from(source: BodySource) -> Self {
        ResponseBody { source, gzip: None, tunnel: None, record: None }
    }
}

impl ResponseBody {
    pub(crate) fn from_text(text: String) -> Self {
        BodySource::Text(text.into()).into()
    }

    pub(crate) fn compress(&mut self) {
        self.gzip = Some(Box::new(Gzip {
            encoder: GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL)),
            has_input: false,
            has_ended: false,
        }));
    }
}

impl BodySource {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> PolledFrame {
        match self {
            BodySource::Text(text) => {
                Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text)))))
            }
            BodySource::Http1(body) => body.poll_frame(cx).map_err(Into::into),
            BodySource::Http2 { incoming, .. } => Pin::new(incoming).poll_frame(cx).map_err(Into::into),
        }
    }
}

impl Gzip {
    fn poll_frame(&mut self, source: &mut BodySource, cx: &mut Context<'_>) -> PolledFrame {
        // The encoder writes into a `Vec`, and is fed until that has output.
        while self.encoder.get_ref().is_empty() {
            if self.has_ended {
                return Poll::Ready(None);
            }
            let result: io::Result<()> = match source.poll_frame(cx)? {
                Poll::Ready(Some(frame)) => {
                    self.has_input = true;
                    self.encoder.write_all(frame.data_ref().map_or(&[], |data| data))
                }
                Poll::Ready(None) => {
                    self.has_ended = true;
                    self.encoder.try_finish()
                }
                // While the task pauses, the encoder is flushed, so that the client receives all data so far.
                Poll::Pending if self.has_input => {
                    self.has_input = false;
                    self.encoder.flush()
                }
                Poll::Pending => return Poll::Pending,
            };
            result?;
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(self.encoder.get_mut()).into()))))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let ResponseBody { source, gzip, record, .. } = self.get_mut();
        let polled = match gzip {
            Some(gzip) => gzip.poll_frame(source, cx),
            None => source.poll_frame(cx),
        };
        if let Some(record) = record {
            // After a frame, the response waits for the client, until hyper polls the body again.
            record.set_waiting(matches!(polled, Poll::Ready(Some(Ok(_)))));
            match &polled {
                Poll::Ready(Some(Ok(frame))) => {
                    record.response_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
                }
                Poll::Ready(Some(Err(error))) => {
                    record.problem = Some(format!("the task has broken off its response: {error}").into());
                }
                Poll::Ready(None) | Poll::Pending => {}
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            _ if self.gzip.is_some() => false,
            BodySource::Text(text) => text.is_empty(),
            BodySource::Http1(Http1Body { incoming, .. }) | BodySource::Http2 { incoming, .. } => {
                incoming.is_end_stream()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            _ if self.gzip.is_some() => SizeHint::new(),
            BodySource::Text(text) => SizeHint::with_exact(text.len() as u64),
            BodySource::Http1(Http1Body { incoming, .. }) | BodySource::Http2 { incoming, .. } => {
                incoming.size_hint()
            }
        }
    }
}
