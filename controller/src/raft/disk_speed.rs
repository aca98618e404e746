//! Decides whether the disk is fast enough for the replica's main thread to write to the Raft log itself.
//! Passing a write to the separate writer thread takes about as long as a fast write.
//!
//! The main thread sends and receives nothing while it writes. It therefore only writes itself after a series
//! of fast writes, and leaves writing to the writer thread after the first slow one.

use std::time::Duration;

/// Longest duration of a fast write. It is a small part of the heartbeat interval.
const MAX_FAST_WRITE: Duration = Duration::from_millis(2);
/// Number of consecutive fast writes after which the disk counts as fast.
const REQUIRED_FAST_WRITES: u32 = 64;

/// Latency of recent writes.
#[derive(Debug)]
pub(super) struct DiskSpeed {
    /// Number of fast writes until the disk counts as fast.
    missing_fast_writes: u32,
}

impl Default for DiskSpeed {
    fn default() -> Self {
        Self { missing_fast_writes: REQUIRED_FAST_WRITES }
    }
}

impl DiskSpeed {
    /// Records the duration of a write.
    pub(super) fn record_write(&mut self, duration: Duration) {
        self.missing_fast_writes = if duration > MAX_FAST_WRITE {
            REQUIRED_FAST_WRITES
        } else {
            self.missing_fast_writes.saturating_sub(1)
        };
    }

    /// Restarts the measurement, because other data than the log is being written, which can delay the next
    /// writes.
    pub(super) fn reset(&mut self) {
        self.missing_fast_writes = REQUIRED_FAST_WRITES;
    }

    /// Returns whether the disk is fast enough.
    pub(super) fn is_fast(&self) -> bool {
        self.missing_fast_writes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_resets_the_count_of_fast_writes() {
        let mut disk_speed = DiskSpeed::default();
        let fast = MAX_FAST_WRITE / 10;
        for _ in 0..REQUIRED_FAST_WRITES {
            assert!(!disk_speed.is_fast());
            disk_speed.record_write(fast);
        }
        assert!(disk_speed.is_fast());
        disk_speed.record_write(MAX_FAST_WRITE * 2);
        assert!(!disk_speed.is_fast());
        (0..REQUIRED_FAST_WRITES).for_each(|_| disk_speed.record_write(fast));
        assert!(disk_speed.is_fast());
        disk_speed.reset();
        assert!(!disk_speed.is_fast());
    }
}
