//! TCP sockets whose system calls are made in batches.
//!
//! The kernel's TCP code and the proxy's HTTP code evict each other from the processor's caches, and a write
//! can hand the processor to its receiver. So each thread has one Tokio task that reads from all sockets that
//! have become readable. Their connections then run one after the other without a system call, and the same
//! task sends all their output. A batch contains only what is ready, so nothing waits for it to fill.
//!
//! The output buffer acts as a part of the kernel's send buffer: a flush does not wait for it, and a failure
//! shows in a later call. A shutdown does wait. Large transfers bypass both buffers.

use std::{
    io::{self, ErrorKind, IoSlice},
    mem::MaybeUninit,
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker, ready},
};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::unconstrained,
};

/// Largest number of bytes in each buffer of a socket. An empty buffer takes no memory.
const BUFFER_BYTES: usize = 16 << 10;

thread_local! {
    /// Queue of the sockets for this thread's next batch.
    static QUEUE: UnboundedSender<Arc<Shared>> = {
        let (queue, queued) = unbounded_channel();
        // Tokio's cooperative scheduling would refuse the I/O of all but the first sockets of a large batch.
        tokio::spawn(unconstrained(run_batches(queued)));
        queue
    };
}

async fn run_batches(mut queued: UnboundedReceiver<Arc<Shared>>) {
    let mut batch = Vec::new();
    while queued.recv_many(&mut batch, usize::MAX).await > 0 {
        for shared in batch.drain(..) {
            let mut slot = shared.state.lock();
            let Some(state) = &mut *slot else { continue };
            state.transfer();
            if state.is_orphaned && state.output.is_empty() {
                *slot = None;
            }
        }
    }
}

/// TCP connection that takes part in the batches of the thread that has created it.
pub(crate) struct BatchedSocket {
    shared: Arc<Shared>,
    descriptor: RawFd,
    on_drop: OnDrop,
}

/// Treatment of the output that the kernel has not accepted when a socket is dropped without a shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDrop {
    /// The output gets one attempt. A client's socket must not outlive its place in the limit of connections.
    Close,
    /// The socket stays open until the output is sent, at most for the kernel's send timeout. A task may
    /// answer long before it reads the end of an upload.
    FinishOutput,
}

/// Part of a socket that its owner shares with the batches. As a waker, it queues the socket.
struct Shared {
    queue: UnboundedSender<Arc<Shared>>,
    /// `None` once the socket is closed, which also ends the cycle of references through its waker.
    state: Mutex<Option<State>>,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The receiver lasts as long as the process.
        let _ = self.queue.send(self.clone());
    }
}

struct State {
    stream: TcpStream,
    /// Queues this socket. The stream is only polled with this waker, so its readiness reaches a batch first.
    batch: Waker,
    /// Result of a read that the owner has not taken yet. No bytes stand for the end of the stream.
    input: Option<io::Result<BytesMut>>,
    /// Bytes that the kernel has not accepted yet.
    output: BytesMut,
    /// Cause of a failed write. All later writes fail too, so that the stream has no gap.
    write_failure: Option<ErrorKind>,
    /// The owner's wakers, while it waits for input or for capacity.
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// True if the owner has dropped the socket.
    is_orphaned: bool,
}

impl State {
    /// Makes the system calls that the owner waits for, and wakes the owner if it can continue.
    fn transfer(&mut self) {
        if self.reader.is_some() {
            let mut space = [MaybeUninit::uninit(); BUFFER_BYTES];
            let mut buffer = ReadBuf::uninit(&mut space);
            if let Poll::Ready(result) = self.poll_receive(&mut buffer) {
                self.input = Some(result.map(|()| buffer.filled().into()));
                wake(&mut self.reader);
            }
        }
        if self.poll_send_output().is_ready() {
            wake(&mut self.writer);
        }
    }

    fn poll_receive(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(&mut Context::from_waker(&self.batch), buffer)
    }

    fn poll_send_output(&mut self) -> Poll<io::Result<()>> {
        let cx = &mut Context::from_waker(&self.batch);
        while !self.output.is_empty() && self.write_failure.is_none() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output)) {
                Ok(count) => self.output.advance(count),
                Err(error) => self.write_failure = Some(error.kind()),
            }
        }
        self.output = BytesMut::new();
        Poll::Ready(self.check_writes())
    }

    fn check_writes(&self) -> io::Result<()> {
        self.write_failure.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn poll_read(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // hyper asks several times for each request. A wait that has begun is ended only by a batch.
        if self.reader.is_some() {
            return Poll::Pending;
        }
        let Some(mut input) = self.input.take().transpose()? else { return self.poll_receive(buffer) };
        let count = input.len().min(buffer.remaining());
        buffer.put_slice(&input[..count]);
        if count < input.len() {
            input.advance(count);
            self.input = Some(Ok(input));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.check_writes()?;
        let length = parts.iter().map(|part| part.len()).sum();
        if self.output.len() + length > BUFFER_BYTES {
            ready!(self.poll_send_output())?;
            let cx = &mut Context::from_waker(&self.batch);
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        }
        // A socket with earlier output is queued already, or will be when the kernel has capacity again.
        if self.output.is_empty() {
            self.batch.wake_by_ref();
            self.output = BytesMut::with_capacity(length);
        }
        for part in parts {
            self.output.extend_from_slice(part);
        }
        Poll::Ready(Ok(length))
    }

    fn poll_shutdown(&mut self) -> Poll<io::Result<()>> {
        ready!(self.poll_send_output())?;
        Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(&self.batch))
    }
}

fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

/// Returns `polled`, and keeps the owner's waker in `waiting` exactly if the owner has to wait.
fn track_wait<T>(polled: Poll<T>, waiting: &mut Option<Waker>, cx: &Context<'_>) -> Poll<T> {
    match waiting {
        _ if polled.is_ready() => *waiting = None,
        Some(waker) => waker.clone_from(cx.waker()),
        None => *waiting = Some(cx.waker().clone()),
    }
    polled
}

impl BatchedSocket {
    /// Wraps a connection. The caller must run in the single-threaded runtime that `stream` belongs to.
    pub(crate) fn new(stream: TcpStream, on_drop: OnDrop) -> Self {
        let descriptor = stream.as_raw_fd();
        let shared = Arc::new(Shared { queue: QUEUE.with(Clone::clone), state: Mutex::new(None) });
        *shared.state.lock() = Some(State {
            stream,
            batch: shared.clone().into(),
            input: None,
            output: BytesMut::new(),
            write_failure: None,
            reader: None,
            writer: None,
            is_orphaned: false,
        });
        BatchedSocket { shared, descriptor, on_drop }
    }

    fn poll_state<T>(&self, poll: impl FnOnce(&mut State) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        poll(self.shared.state.lock().as_mut().ok_or(ErrorKind::NotConnected)?)
    }
}

impl Drop for BatchedSocket {
    fn drop(&mut self) {
        let mut slot = self.shared.state.lock();
        if let Some(state) = slot.as_mut().filter(|state| !state.output.is_empty()) {
            if self.on_drop == OnDrop::FinishOutput {
                state.is_orphaned = true;
                return;
            }
            // The connection has failed, so its last bytes, such as a TLS alert, may be lost.
            let _ = state.stream.try_write(&state.output);
        }
        *slot = None;
    }
}

impl AsRawFd for BatchedSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor
    }
}

impl AsyncRead for BatchedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_state(|state| track_wait(state.poll_read(buffer), &mut state.reader, cx))
    }
}

impl AsyncWrite for BatchedSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_state(|state| track_wait(state.poll_write(parts), &mut state.writer, cx))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_state(|state| track_wait(state.poll_shutdown(), &mut state.writer, cx))
    }
}
