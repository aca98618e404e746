//! Seeds of the tests. Each test has fixed seeds, which cause all the events that it expects.
//! `WHARF_SIM_SEEDS` adds this number of new seeds, which start at `WHARF_SIM_FIRST` or at a random number.

use std::hash::{BuildHasher, RandomState};

/// Part of the new seeds that a test runs.
#[derive(Clone, Copy)]
pub enum Share {
    All,
    /// For a scenario with few features, which leaves the time to the others.
    Third,
}

/// Returns the seeds from 1 to `fixed`, followed by the new ones.
pub fn list_seeds(fixed: u64, share: Share) -> Vec<u64> {
    let total = read_number("WHARF_SIM_SEEDS").unwrap_or(0);
    let count = match share {
        Share::All => total,
        Share::Third => total.div_ceil(3),
    };
    let first = read_number("WHARF_SIM_FIRST").unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
    if count > 0 {
        // A failed test shows what it has printed.
        println!("to repeat the new seeds: WHARF_SIM_FIRST={first} WHARF_SIM_SEEDS={total}");
    }
    (1..=fixed).chain(first..first + count).collect()
}

fn read_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("the value is a number"))
}
