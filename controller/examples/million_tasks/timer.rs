//! Wraps the real state machine of the controllers and measures how long snapshots and their restoration
//! take.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use wharf_controller::{
    raft::{ApplyError, ConfState, MemberChange, SnapshotDecoder, SnapshotEncoder, StateMachine},
    replica::Replica,
};
use wharf_replicated::state::Outcome;

/// Operation that is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Capturing the state for a snapshot, on the replica's thread.
    Captured,
    /// Decoding a snapshot.
    Decoded,
    /// Replacing the state with a decoded one, on the replica's thread.
    Restored,
}

/// Measured durations.
#[derive(Default)]
pub struct Timer {
    durations: Mutex<Vec<(Operation, Duration)>>,
    /// Size of the newest snapshot in bytes.
    snapshot_bytes: AtomicU64,
}

impl Timer {
    fn measure<T>(&self, operation: Operation, work: impl FnOnce() -> T) -> T {
        let started_at = Instant::now();
        let result = work();
        self.durations.lock().push((operation, started_at.elapsed()));
        result
    }

    pub fn count(&self, operation: Operation) -> usize {
        self.durations.lock().iter().filter(|(other, _)| *other == operation).count()
    }

    /// Returns the duration of the last operation of this kind.
    pub fn last(&self, operation: Operation) -> Duration {
        let durations = self.durations.lock();
        let last = durations.iter().rev().find(|(other, _)| *other == operation);
        last.map(|(_, duration)| *duration).unwrap_or_default()
    }

    /// Returns the size of the newest snapshot in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }
}

pub fn measure(work: impl FnOnce()) -> Duration {
    let started_at = Instant::now();
    work();
    started_at.elapsed()
}

pub struct TimedReplica {
    pub replica: Replica,
    pub timer: Arc<Timer>,
}

impl StateMachine for TimedReplica {
    type Output = Outcome;
    type Restored = <Replica as StateMachine>::Restored;

    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<Outcome, ApplyError> {
        self.replica.apply(index, term, command)
    }

    fn is_batch_full(&self) -> bool {
        self.replica.is_batch_full()
    }

    fn applied_batch(&mut self, applied: u64) {
        self.replica.applied_batch(applied);
    }

    fn membership_changed(&mut self, index: u64, members: &ConfState, changed: &[MemberChange]) {
        self.replica.membership_changed(index, members, changed);
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let encode = self.timer.measure(Operation::Captured, || self.replica.snapshot());
        let timer = self.timer.clone();
        Box::new(move |to| {
            let mut counted = CountingWriter { to, bytes: 0 };
            encode(&mut counted)?;
            timer.snapshot_bytes.store(counted.bytes, Ordering::Relaxed);
            Ok(())
        })
    }

    fn decoder(&self) -> SnapshotDecoder<Self::Restored> {
        let decode = self.replica.decoder();
        let timer = self.timer.clone();
        Box::new(move |from| timer.measure(Operation::Decoded, || decode(from)))
    }

    fn restore(&mut self, index: u64, state: Self::Restored) {
        self.timer.measure(Operation::Restored, || self.replica.restore(index, state));
    }
}

/// Writer that counts the written bytes.
struct CountingWriter<'a> {
    to: &'a mut dyn Write,
    bytes: u64,
}

impl Write for CountingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
