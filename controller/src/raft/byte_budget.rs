//! Limits the number of bytes in a queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Number of bytes that a queue may hold. Each queued item holds a reservation. Clones share the budget.
#[derive(Debug, Clone)]
pub(crate) struct ByteBudget {
    reserved: Arc<AtomicUsize>,
    limit: usize,
}

/// Reserved part of a budget. Released when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    reserved: Arc<AtomicUsize>,
    bytes: usize,
}

impl ByteBudget {
    pub(crate) fn new(limit: usize) -> Self {
        Self { reserved: Arc::default(), limit }
    }

    /// Reserves bytes if enough are free. A size beyond the limit reserves the whole budget, so that a single
    /// large item can still be queued.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let bytes = bytes.min(self.limit);
        let add_if_it_fits = |reserved: usize| {
            let sum = reserved + bytes;
            (sum <= self.limit).then_some(sum)
        };
        self.reserved.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add_if_it_fits).ok()?;
        Some(Reservation { reserved: self.reserved.clone(), bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_limited_and_released() {
        let budget = ByteBudget::new(100);
        let first = budget.reserve(60).unwrap();
        assert!(budget.reserve(41).is_none());
        let second = budget.reserve(40).unwrap();
        assert!(budget.clone().reserve(1).is_none());
        drop((first, second));
        let all = budget.reserve(1000).unwrap();
        assert!(budget.reserve(1).is_none());
        drop(all);
        assert!(budget.reserve(1).is_some());
    }
}
