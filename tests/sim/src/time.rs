//! Simulated time: the exact time of the simulation, and the inexact clocks of each machine.

use wharf_model::ids::Timestamp;

/// Time since the start of the simulation, or a duration, in microseconds.
pub type Micros = u64;

/// Microseconds per millisecond.
pub const MILLI: Micros = 1_000;
/// Microseconds per second.
pub const SECOND: Micros = 1_000_000;

/// Time of day at the start of the simulation, in milliseconds since the epoch.
const EPOCH_MILLIS: u64 = 1_800_000_000_000;

/// Clocks of a machine. Both run slightly fast or slow, and the time of day has an offset.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Error of the time of day in milliseconds.
    pub offset_millis: i64,
    /// Clock drift in parts per million. A clock with a positive value is fast.
    pub drift_ppm: i64,
}

impl Clock {
    /// Returns the time since the start of the simulation on the machine's monotonic clock.
    #[must_use]
    pub fn local_time(self, now: Micros) -> Micros {
        scale(now, 1_000_000 + self.drift_ppm, 1_000_000)
    }

    /// Converts a duration on the machine's clock to simulated time.
    #[must_use]
    pub fn real_duration(self, local: Micros) -> Micros {
        scale(local, 1_000_000, 1_000_000 + self.drift_ppm)
    }

    /// Returns the time of day on the machine.
    #[must_use]
    pub fn wall_time(self, now: Micros) -> Timestamp {
        let millis = EPOCH_MILLIS + self.local_time(now) / MILLI;
        Timestamp(millis.saturating_add_signed(self.offset_millis))
    }
}

/// Returns `value * numerator / denominator`.
fn scale(value: u64, numerator: i64, denominator: i64) -> u64 {
    let scaled = i128::from(value) * i128::from(numerator) / i128::from(denominator);
    u64::try_from(scaled).unwrap_or(0)
}

/// Returns the seconds from the start of the simulation to a time of day.
#[must_use]
pub fn count_seconds(time: Timestamp) -> u64 {
    time.0.saturating_sub(EPOCH_MILLIS) / 1_000
}
