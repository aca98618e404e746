//! Ends open streams and connections when their client loses rights.
//!
//! The gate checks a caller once, but a stream such as `docker logs -f` can stay open for days. `CheckedBody`
//! wraps a gRPC stream, and `CheckedConnection` a connection to Docker's API. Both poll through a
//! `RightsCheck`, which compares the client's current rights with its initial rights twice a second.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};
use tonic::{Status, body::Body};

use super::{Caller, actor::find_actor};
use crate::{base::clock, core::Core};
use wharf_replicated::access::Rights;

/// Interval at which the rights are read again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks again and again that a client still has the rights with which it started.
pub struct RightsCheck {
    core: Arc<Core>,
    caller: Caller,
    rights: Rights,
    next_check: Instant,
    /// Created when the stream first waits, which most responses never do.
    timer: Option<Pin<Box<Sleep>>>,
    failure: Option<Status>,
}

impl RightsCheck {
    /// Starts to check a caller that has these rights now.
    #[must_use]
    pub fn new(core: Arc<Core>, caller: Caller, rights: Rights) -> Self {
        RightsCheck {
            core,
            caller,
            rights,
            next_check: Instant::now() + CHECK_INTERVAL,
            timer: None,
            failure: None,
        }
    }

    /// Polls a stream, unless the client has lost rights. A stream that waits is woken for the next check.
    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<Result<T, Status>> {
        let now = Instant::now();
        if self.failure.is_none() && now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            self.failure = self.check().err();
            self.timer = None;
        }
        if let Some(failure) = &self.failure {
            return Poll::Ready(Err(failure.clone()));
        }
        let polled = poll(cx);
        if polled.is_pending() {
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(self.next_check)));
            // A timer that has already expired wakes nobody, so the next poll is requested here.
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        polled.map(Ok)
    }

    /// Fails if the client has lost rights.
    pub(crate) fn check(&self) -> Result<(), Status> {
        let actor = find_actor(&self.core.published.state(), &self.caller, clock::now())?;
        if actor.rights.includes(&self.rights) {
            return Ok(());
        }
        Err(Status::permission_denied(format!("your roles have changed, and you have {} now", actor.rights)))
    }
}

/// Direction of a call's messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Response,
}

/// Messages of a call, which end when its client loses rights.
pub(super) struct CheckedBody {
    /// `None` after the end, so that the handler stops its work.
    body: Option<Body>,
    direction: Direction,
    check: RightsCheck,
    /// True if the stream ends when no leader is known. This applies to users, because without a leader, this
    /// controller would not learn that their account was removed.
    needs_leader: bool,
}

impl CheckedBody {
    pub(super) fn wrap(body: Body, direction: Direction, check: RightsCheck) -> Body {
        let needs_leader =
            check.caller.identity().is_some_and(|identity| identity.role == wharf_identity::Role::User);
        Body::new(CheckedBody { body: Some(body), direction, check, needs_leader })
    }
}

impl HttpBody for CheckedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let is_check_due = || this.check.next_check <= Instant::now();
        if this.needs_leader && is_check_due() && this.check.core.leadership.borrow().leader.is_none() {
            this.check.failure =
                Some(Status::unavailable("this controller has lost the leader; try another one"));
        }
        let Poll::Ready(checked) = this.check.poll(cx, |cx| Pin::new(body).poll_frame(cx)) else {
            return Poll::Pending;
        };
        let status = match checked {
            Err(status) => status,
            // The stream itself has failed. The check of the other direction may have reset it, which does
            // not tell the client why. So lost rights are reported in place of that error.
            Ok(Some(Err(error))) => match this.check.check() {
                Err(status) => status,
                Ok(()) => return Poll::Ready(Some(Err(error))),
            },
            Ok(frame) => return Poll::Ready(frame),
        };
        this.body = None;
        Poll::Ready(Some(create_last_frame(this.direction, status)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }
}

/// Ends a stream with `status`: a request fails, and a response sends the status in its trailers.
fn create_last_frame(direction: Direction, status: Status) -> Result<Frame<Bytes>, Status> {
    match direction {
        Direction::Request => Err(status),
        Direction::Response => {
            let mut trailers = http::HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        }
    }
}

/// Connection of a client of Docker's API, which fails when the client loses rights. This includes
/// connections that a request has taken over, such as the connection of `docker exec`.
pub struct CheckedConnection<S> {
    stream: S,
    check: RightsCheck,
}

impl<S: Unpin> CheckedConnection<S> {
    /// Wraps a connection.
    pub fn new(stream: S, check: RightsCheck) -> Self {
        CheckedConnection { stream, check }
    }

    fn poll<T>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let CheckedConnection { stream, check } = self.get_mut();
        let polled = check.poll(cx, |cx| poll(Pin::new(stream), cx));
        polled.map(|result| {
            result.unwrap_or_else(|status| {
                Err(io::Error::new(io::ErrorKind::PermissionDenied, status.message()))
            })
        })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CheckedConnection<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(cx, |stream, cx| stream.poll_read(cx, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CheckedConnection<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(cx, |stream, cx| stream.poll_write(cx, data))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
