//! All features at once. `cargo run -p wharf-sim -- --features KIND --seed N --trace` repeats a run.

use super::read_number;
use std::collections::BTreeMap;
use wharf_sim::{
    features::{Variant, run_features},
    trace::TraceMode,
};

/// Runs some seeds, and returns the numbers of the things that have happened.
fn run_seeds(variant: Variant, count: u64) -> BTreeMap<&'static str, u64> {
    let first = read_number("WHARF_SIM_FIRST").unwrap_or(1);
    let mut counts = BTreeMap::new();
    for seed in first..first + count {
        let findings = run_features(seed, variant, TraceMode::Off);
        if let Some(violation) = findings.violations.first() {
            panic!("seed {seed}, {variant:?}: {}: {}", violation.check, violation.detail);
        }
        for (kind, count) in findings.counts {
            *counts.entry(kind).or_default() += count;
        }
    }
    println!("{counts:#?}");
    counts
}

#[test]
fn features_work_together() {
    let counts = run_seeds(Variant::Quick, read_number("WHARF_SIM_SEEDS").unwrap_or(0).max(18));
    let kinds = [
        "approved plans",
        "backups",
        "deployed commits",
        "deployed previews",
        "failed commits",
        "image updates",
        "passed canaries",
        "plans without a node",
        "services put to sleep",
    ];
    let missing = Vec::from_iter(kinds.into_iter().filter(|kind| !counts.contains_key(kind)));
    assert!(missing.is_empty(), "no seed has {missing:?}");
}

#[test]
fn features_work_together_with_raft_and_agents() {
    run_seeds(Variant::Full, 1);
}

#[test]
fn a_healthy_cluster_gets_no_message_for_two_days() {
    run_seeds(Variant::Healthy(48), 1);
}
