//! Stops containers. A container gets one signal and one grace period, however often and by whomever it is
//! asked to stop: some programs, such as PostgreSQL, take a second signal as a request to stop at once. The
//! request is recorded in a file, because a container may still be stopping when the agent starts again.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::time::timeout;
use wharf_files::Durability;

use super::{ContainerManager, Shims, io_error};
use crate::api::{ContainerRuntime, Exit, RuntimeError, StopRequest, StopSignal};
use crate::layout::{self, STOP, STOPPING, StopRecord, to_nanos};

/// Result of a request to stop a container.
struct StopProgress {
    /// Time until the container is killed.
    remaining: Duration,
    /// The shim hangs, so it may not report the exit.
    is_shim_hung: bool,
}

impl Shims {
    /// Implements [`ContainerRuntime::stop`].
    pub(super) async fn stop_container(
        &self,
        id: &str,
        signal: StopSignal,
        grace: Duration,
    ) -> Result<Exit, RuntimeError> {
        if self.recorded_exit(id)?.is_some() {
            return self.wait(id).await;
        }
        // The request runs in its own tokio task, so that a cancelled caller cannot leave a signal sent but
        // not recorded.
        let shims = self.clone();
        let owned = id.to_owned();
        let requested = tokio::spawn(async move { shims.request_stop(&owned, signal, grace).await });
        let stopping = crate::joining::take_result(requested.await).await?;
        // A paused container must be resumed to handle the signal.
        if let Err(error) = self.resume(id).await {
            // This is not fatal: processes that cannot handle the signal are killed after the grace period.
            tracing::warn!(id, %error, "a container cannot receive the signal to stop");
        }
        // A hung shim does not report the exit, so the processes are polled instead.
        if stopping.is_shim_hung {
            return self.stop_hung(id, stopping.remaining).await;
        }
        if let Ok(ended) = timeout(stopping.remaining, self.wait(id)).await {
            return ended;
        }
        self.inner.record_kill(id)?;
        self.kill(id).await
    }

    /// Sends the stop signal and records the request. If the container was asked to stop before, the earlier
    /// of the two deadlines counts, and a signal is only sent if a user has chosen a different one.
    async fn request_stop(
        &self,
        id: &str,
        signal: StopSignal,
        grace: Duration,
    ) -> Result<StopProgress, RuntimeError> {
        // Two requests at the same time must not send two signals.
        let lock = self.inner.stop_lock(id);
        let _guard = lock.lock().await;
        let earlier_request = self.inner.read_stop(id)?;
        let (StopSignal::Own(number) | StopSignal::Chosen(number)) = signal;
        let sends_signal = match signal {
            StopSignal::Own(_) => earlier_request.is_none(),
            StopSignal::Chosen(_) => {
                earlier_request.as_ref().is_none_or(|earlier_request| earlier_request.signal != number)
            }
        };
        let is_shim_hung = if sends_signal {
            // If `id` is a command inside a container, this file tells its shim that the exit was requested.
            // An error is ignored, because a full disk must not prevent the signal; `write_stop` reports it
            // below.
            let _ = std::fs::File::create(self.inner.dir(id)?.join(STOPPING));
            let is_shim_responsive = self.send_signal(id, number).await?;
            !is_shim_responsive
        } else {
            matches!(self.probe(id).await, Err(RuntimeError::Hung(_)))
        };
        let now = to_nanos(SystemTime::now());
        let deadline = now.saturating_add(u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX));
        let record = match earlier_request {
            None => StopRecord {
                signal: number,
                requested_at_nanos: now,
                deadline_nanos: deadline,
                killed_at_nanos: None,
            },
            Some(earlier) => StopRecord {
                signal: if sends_signal { number } else { earlier.signal },
                deadline_nanos: earlier.deadline_nanos.min(deadline),
                ..earlier
            },
        };
        self.inner.write_stop(id, &record)?;
        // The result is limited to `grace`, because the clock may have been set back since the first request.
        let remaining = Duration::from_nanos(record.deadline_nanos.saturating_sub(now)).min(grace);
        Ok(StopProgress { remaining, is_shim_hung })
    }
}

impl ContainerManager {
    /// Returns the lock for requests to stop a container.
    fn stop_lock(&self, id: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.stop_locks.lock().unwrap_or_else(PoisonError::into_inner);
        // Only the map has a reference to a lock that nobody uses.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(id.to_owned()).or_default())
    }

    fn stop_path(&self, id: &str) -> Result<PathBuf, RuntimeError> {
        Ok(self.dir(id)?.join(STOP))
    }

    fn read_stop(&self, id: &str) -> Result<Option<StopRecord>, RuntimeError> {
        let path = self.stop_path(id)?;
        layout::read_json(&path).map_err(|error| io_error("cannot read", &path, error))
    }

    /// Stores a record. No sync is needed, because no container survives a power failure.
    fn write_stop(&self, id: &str, record: &StopRecord) -> Result<(), RuntimeError> {
        let path = self.stop_path(id)?;
        layout::write_json_atomically(&path, record, Durability::None)
            .map_err(|error| io_error("cannot write", &path, error))
    }

    /// Records that the container is killed now, because its grace period is over.
    fn record_kill(&self, id: &str) -> Result<(), RuntimeError> {
        let Some(record) = self.read_stop(id)? else { return Ok(()) };
        tracing::warn!(id, "killing a container that did not stop within its grace period");
        self.write_stop(id, &StopRecord { killed_at_nanos: Some(to_nanos(SystemTime::now())), ..record })
    }

    /// Returns how the container was asked to stop, if it was.
    pub(super) fn stop_request(&self, id: &str) -> Option<StopRequest> {
        // A record that cannot be read is treated as absent.
        self.read_stop(id).ok().flatten().as_ref().map(StopRequest::from)
    }
}

impl From<&StopRecord> for StopRequest {
    fn from(record: &StopRecord) -> Self {
        let killed_after = record
            .killed_at_nanos
            .map(|killed| Duration::from_nanos(killed.saturating_sub(record.requested_at_nanos)));
        StopRequest { signal: record.signal, killed_after }
    }
}
