//! The clock of leases. `Instant` stands still while the machine is suspended, so a lease on it would outlast
//! the time for which other machines wait.

use std::time::Duration;

use nix::libc;

/// Returns the time since the machine booted, including the time for which it was suspended. Unlike the wall
/// clock, this clock cannot be set.
#[must_use]
pub fn read_clock() -> Duration {
    // SAFETY: the structure has only numbers.
    let mut time: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: `time` is valid for writes. The call cannot fail with this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::new(time.tv_sec.try_into().unwrap_or_default(), time.tv_nsec.try_into().unwrap_or_default())
}
