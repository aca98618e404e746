//! Counts the requests for the tasks of a pool, for autoscaling. Requests for a sleeping service wait here.

use std::{
    os::unix::net::UnixDatagram,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use http::StatusCode;
use parking_lot::Mutex;
use wharf_routes::control::{self, WAKE_SOCKET};

use crate::request::Refusal;

/// Longest time for which a request waits for a service to wake, and for its task to listen.
const WAKE_TIME: Duration = Duration::from_secs(60);
/// Largest number of requests that wait for one pool.
const MAX_WAITING: usize = 1000;
/// Debounce time for waking a service: a request notifies the agent only if no other request has found the
/// pool empty within this time. The agent also polls the counters, so a lost notification only costs time.
const QUIET_TIME: Duration = Duration::from_millis(200);

/// Requests of a pool.
#[derive(Default)]
pub(super) struct Demand {
    requests: AtomicU64,
    can_sleep: AtomicBool,
    absence: Mutex<Option<NoTaskReason>>,
    /// Each open request of a service that can sleep has a reference.
    open: Arc<()>,
    waiting: AtomicUsize,
    /// Last time at which a request has found no task.
    last_empty: Mutex<Option<Instant>>,
}

/// Reason why a pool gets no task by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoTaskReason {
    /// Its services sleep. The proxy knows that only if they have a rule for monitors.
    Asleep,
    /// A user has stopped its services.
    Stopped,
}

/// Keeps a service awake while it exists.
pub(crate) struct OpenRequest {
    _reference: Arc<()>,
}

/// Slot in the bounded queue of waiting requests.
pub(super) struct QueueSlot<'a>(&'a AtomicUsize);

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Demand {
    pub(super) fn set_can_sleep(&self, can_sleep: bool) {
        self.can_sleep.store(can_sleep, Relaxed);
    }

    pub(super) fn set_absence(&self, absence: Option<NoTaskReason>) {
        *self.absence.lock() = absence;
    }

    pub(super) fn find_absence(&self) -> Option<NoTaskReason> {
        *self.absence.lock()
    }

    /// Counts a new request.
    pub(super) fn begin(&self) -> Option<OpenRequest> {
        self.requests.fetch_add(1, Relaxed);
        self.can_sleep.load(Relaxed).then(|| OpenRequest { _reference: self.open.clone() })
    }

    /// Returns whether a request without a task should wait further, because its service is waking.
    /// `is_empty` is false if the pool has tasks that do not listen: the request then waits only if the pool
    /// was empty a short time ago. A waiting request keeps its place in the queue in `slot`.
    pub(super) fn wait_for_wake<'a>(
        &'a self,
        slot: &mut Option<QueueSlot<'a>>,
        is_empty: bool,
        waited: Duration,
    ) -> Result<bool, Refusal> {
        if !self.can_sleep.load(Relaxed) || waited > WAKE_TIME {
            return Ok(false);
        }
        let last_empty = {
            let mut last_empty = self.last_empty.lock();
            if is_empty { last_empty.replace(Instant::now()) } else { *last_empty }
        };
        let was_empty_within = |time: Duration| last_empty.is_some_and(|last| last.elapsed() < time);
        if is_empty && !was_empty_within(QUIET_TIME) {
            // Without an agent, nobody can start a task.
            let _ = tell_agent();
        } else if !is_empty && !was_empty_within(WAKE_TIME) {
            return Ok(false);
        }
        if slot.is_none() {
            *slot = Some(QueueSlot(&self.waiting));
            if self.waiting.fetch_add(1, Relaxed) >= MAX_WAITING {
                let cause = "too many requests wait for the service to start; try again";
                return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, cause));
            }
        }
        Ok(true)
    }

    /// Returns the counters for one of the services that share the pool.
    pub(super) fn read(&self, services: usize) -> control::Demand {
        let requests = self.requests.load(Relaxed).div_ceil(services.max(1) as u64);
        control::Demand { requests, open: Arc::strong_count(&self.open) as u64 - 1 }
    }
}

fn tell_agent() -> std::io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to(&[0], WAKE_SOCKET)
}
