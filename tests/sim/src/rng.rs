//! Random number generator of the simulation. A run uses no other randomness, so its seed determines
//! everything.

use std::ops::RangeInclusive;

/// Random number generator with a seed.
#[derive(Clone, Debug)]
pub struct Rng(fastrand::Rng);

impl Rng {
    /// Creates the generator of a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Rng(fastrand::Rng::with_seed(seed))
    }

    /// Returns a uniformly distributed number in `range`.
    pub fn range(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.0.u64(range)
    }

    /// Returns a uniformly distributed signed number in `range`.
    pub fn signed_range(&mut self, range: RangeInclusive<i64>) -> i64 {
        self.0.i64(range)
    }

    /// Returns a random index of a list with `len` items. `len` must not be 0.
    pub fn index(&mut self, len: usize) -> usize {
        self.0.usize(0..len)
    }

    /// Returns true with this probability.
    pub fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.0.f64() < probability
    }

    /// Returns a random item, or `None` if the list is empty.
    pub fn choose<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.index(from.len())) }
    }

    /// Returns one of some values. Values that are listed several times are more likely.
    pub fn pick<T: Copy, const N: usize>(&mut self, values: [T; N]) -> T {
        values[self.index(N)]
    }

    /// Returns an exponentially distributed time with this mean, limited to eight times the mean.
    pub fn exponential(&mut self, mean: u64) -> u64 {
        // The logarithm of 0 would be infinite.
        let uniform = self.0.f64().max(1e-9);
        #[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let value = (-(uniform.ln()) * mean as f64) as u64;
        value.min(mean.saturating_mul(8))
    }

    /// Returns a number that is unique in practice.
    pub fn unique_id(&mut self) -> u128 {
        self.0.u128(..)
    }
}
