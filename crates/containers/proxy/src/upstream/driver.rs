//! Runs the *driver* of an HTTP/1 connection: hyper's future that does all reading and writing.
//!
//! Usually a driver is spawned, which costs two wake-ups for each request. Here, the request that waits for
//! the connection polls the driver inline. The driver has its own waker. So it is polled only after an event,
//! and its events wake a request only while that request waits.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::Mutex;

pub(super) struct Driver {
    /// `None` once the connection has ended.
    future: Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>,
    signal: Arc<Signal>,
    /// `signal` as a waker.
    waker: Waker,
}

struct Signal(Mutex<SignalState>);

enum SignalState {
    /// The driver can make progress.
    Woken,
    /// The driver waits for an event, and no request waits for the driver.
    Idle,
    /// A request waits for the driver's next event.
    Awaited(Waker),
}

impl Signal {
    fn replace(&self, state: SignalState) -> SignalState {
        std::mem::replace(&mut self.0.lock(), state)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if let SignalState::Awaited(request) = self.replace(SignalState::Woken) {
            request.wake();
        }
    }
}

impl Driver {
    pub(super) fn new(future: impl Future<Output = hyper::Result<()>> + Send + 'static) -> Self {
        let signal = Arc::new(Signal(Mutex::new(SignalState::Woken)));
        Driver { future: Some(Box::pin(future)), waker: signal.clone().into(), signal }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.future.is_none()
    }

    /// Polls the driver if it can make progress. Its result is ignored, because errors also arrive through
    /// the response or its body.
    pub(super) fn advance(&mut self) {
        if matches!(self.signal.replace(SignalState::Idle), SignalState::Woken)
            && let Some(future) = &mut self.future
            && future.as_mut().poll(&mut Context::from_waker(&self.waker)).is_ready()
        {
            self.future = None;
        }
    }

    /// Advances the driver, and then polls its output: a response, or a frame of a body. Only the driver can
    /// make the output ready, so `poll` gets a no-op waker, and the driver's next event wakes `cx`.
    pub(super) fn poll_output<T>(
        &mut self,
        cx: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.advance();
        let polled = poll(&mut Context::from_waker(Waker::noop()));
        if polled.is_pending() {
            match &mut *self.signal.0.lock() {
                SignalState::Woken => cx.waker().wake_by_ref(),
                state => *state = SignalState::Awaited(cx.waker().clone()),
            }
        }
        polled
    }

    /// Lets the driver continue in the background, if it has not ended.
    pub(super) fn spawn(&mut self) {
        if let Some(future) = self.future.take() {
            tokio::spawn(future);
        }
    }
}
