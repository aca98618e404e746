//! Counts the requests for a pool (the tasks behind a route), for autoscaling.
//!
//! A service *sleeps* when it was scaled to zero because it was idle. A request for it notifies the agent, so
//! that the service is started, and waits in a bounded queue until a task is available.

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
    /// True while a release holds the requests back.
    is_held: AtomicBool,
    absence: Mutex<Option<NoTaskReason>>,
    /// Counter of open requests: each [`OpenRequest`] holds a clone.
    open: Arc<()>,
    /// Number of [`QueueSlot`] values that exist.
    waiting: AtomicUsize,
    /// Last time at which a request has found no task.
    last_empty: Mutex<Option<Instant>>,
}

/// Reason why a pool has no tasks on purpose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoTaskReason {
    /// Its services sleep. The agent reports that only for services with a rule for uptime monitors, whose
    /// requests must not wake them.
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

    pub(super) fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Relaxed);
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held.load(Relaxed)
    }

    pub(super) fn set_absence(&self, absence: Option<NoTaskReason>) {
        *self.absence.lock() = absence;
    }

    pub(super) fn find_absence(&self) -> Option<NoTaskReason> {
        *self.absence.lock()
    }

    /// Counts a new request. If the service can sleep, it returns a guard that keeps the service awake.
    pub(super) fn begin(&self) -> Option<OpenRequest> {
        self.requests.fetch_add(1, Relaxed);
        self.can_sleep.load(Relaxed).then(|| OpenRequest { _reference: self.open.clone() })
    }

    /// Returns whether a request that has found no usable task should keep waiting, because its service is
    /// waking. The caller repeats this call until a task responds, and keeps the request's place in the queue
    /// in `slot`.
    ///
    /// `is_pool_empty` is false if the pool has tasks, but they do not accept connections.
    ///
    /// # Errors
    /// If the queue is full.
    pub(super) fn wait_for_wake<'a>(
        &'a self,
        slot: &mut Option<QueueSlot<'a>>,
        is_pool_empty: bool,
        waited: Duration,
    ) -> Result<bool, Refusal> {
        if !self.can_sleep.load(Relaxed) || waited > WAKE_TIME {
            return Ok(false);
        }
        if is_pool_empty {
            let previously_empty = self.last_empty.lock().replace(Instant::now());
            if previously_empty.is_none_or(|time| time.elapsed() >= QUIET_TIME) {
                // A failure is ignored: if the agent is not running, nobody could start a task anyway.
                let _ = tell_agent();
            }
        } else {
            // Tasks that do not listen are only worth waiting for if the service has just woken.
            let last_empty = *self.last_empty.lock();
            if last_empty.is_none_or(|time| time.elapsed() >= WAKE_TIME) {
                return Ok(false);
            }
        }
        self.join_queue(slot).map(|()| true)
    }

    /// Lets a request wait for a release that holds it back. The caller repeats this call like
    /// `wait_for_wake`.
    ///
    /// # Errors
    /// If the request has waited too long, or the queue is full.
    pub(super) fn wait_for_release<'a>(
        &'a self,
        slot: &mut Option<QueueSlot<'a>>,
        waited: Duration,
    ) -> Result<(), Refusal> {
        if waited > WAKE_TIME {
            let cause = "an update holds the requests back until its new version is ready; see: wharf status";
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, cause));
        }
        self.join_queue(slot)
    }

    fn join_queue<'a>(&'a self, slot: &mut Option<QueueSlot<'a>>) -> Result<(), Refusal> {
        if slot.is_none() {
            // The slot is created before the check, because dropping it undoes the increment.
            *slot = Some(QueueSlot(&self.waiting));
            if self.waiting.fetch_add(1, Relaxed) >= MAX_WAITING {
                let cause = "too many requests wait for the service to start; try again";
                return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, cause));
            }
        }
        Ok(())
    }

    /// Returns the counters for one of the `services` that share the pool. The total of the requests is
    /// divided evenly among them.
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
