//! Decides when the pre-copy of a volume ends. The volume is copied in rounds while its containers run, and
//! each round copies the changes since the previous round. The containers are stopped only for the last
//! round.

use std::time::Duration;

use wharf_replicated::state::State;

/// A round that takes at most this long leaves few changes for the next one.
const SHORT_ROUND: Duration = Duration::from_millis(300);
const MAX_ROUNDS: u32 = 10;
/// Age up to which the start of a first round is so recent that the last one can follow. A round between them
/// would read all recently written files once more, and the last one would still have to.
const FRESH_ROUND: Duration = Duration::from_secs(2);

/// Returns whether the last round can follow a first one that has begun `age` ago.
pub(super) fn is_fresh(age: Duration) -> bool {
    age <= FRESH_ROUND
}

/// Returns whether tasks use a volume. Otherwise, there is no downtime that further rounds could shorten.
pub(super) fn is_in_use(state: &State, volume: &str) -> bool {
    state.tasks_using_volume(volume).next().is_some()
}

/// Rounds so far.
#[derive(Default)]
pub(super) struct Rounds {
    count: u32,
    last_duration: Option<Duration>,
}

impl Rounds {
    /// Records a round, and returns whether another round is likely to shorten the downtime. It returns false
    /// in these cases:
    ///
    /// * The round was short already.
    /// * The round was not 20 % shorter than the previous one. Then the containers write as fast as the copy,
    ///   or most of the time is spent on finding the changes.
    /// * `MAX_ROUNDS` is reached.
    pub(super) fn record(&mut self, duration: Duration) -> bool {
        self.count += 1;
        let is_shrinking = self.last_duration.is_none_or(|last| duration < last.mul_f64(0.8));
        self.last_duration = Some(duration);
        duration > SHORT_ROUND && is_shrinking && self.count < MAX_ROUNDS
    }

    /// Like [`Rounds::record`], and also returns false after a first round that [`is_fresh`].
    pub(super) fn record_unless_fresh(&mut self, duration: Duration) -> bool {
        self.record(duration) && !(self.count == 1 && is_fresh(duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_end_when_they_are_short_or_stop_shrinking() {
        let count = |millis: &[u64]| {
            let mut rounds = Rounds::default();
            millis
                .iter()
                .position(|millis| !rounds.record(Duration::from_millis(*millis)))
                .map(|last| last + 1)
        };
        assert_eq!(count(&[100]), Some(1));
        assert_eq!(count(&[60_000, 5_000, 400, 200, 100]), Some(4));
        assert_eq!(count(&[60_000, 30_000, 29_000, 100]), Some(3));
        assert_eq!(count(&(0..20).map(|round| 1 << (30 - round)).collect::<Vec<_>>()), Some(10));
    }

    #[test]
    fn only_a_first_round_counts_as_fresh() {
        let record = |millis: &[u64]| {
            let mut rounds = Rounds::default();
            Vec::from_iter(millis.iter().map(|own| rounds.record_unless_fresh(Duration::from_millis(*own))))
        };
        assert_eq!(record(&[2_000]), [false]);
        assert_eq!(record(&[2_001, 1_000, 100]), [true, true, false]);
    }
}
