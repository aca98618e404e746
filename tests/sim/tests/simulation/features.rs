//! All features at once. `cargo run -p wharf-sim -- --features KIND --seed N --trace` repeats a run.

use super::seeds::{Share, list_seeds};
use std::collections::BTreeMap;
use wharf_sim::{
    features::{Variant, run_features},
    scenario::copies::STORY_KINDS,
    trace::TraceMode,
};

/// Runs some seeds, and returns the numbers of the things that have happened.
fn run_seeds(variant: Variant, seeds: &[u64]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for &seed in seeds {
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

fn assert_happened(counts: &BTreeMap<&'static str, u64>, kinds: &[&'static str]) {
    let missing = Vec::from_iter(kinds.iter().filter(|kind| !counts.contains_key(**kind)));
    assert!(missing.is_empty(), "no seed has {missing:?}");
}

#[test]
fn features_work_together() {
    let counts = run_seeds(Variant::Quick, &list_seeds(18, Share::All));
    let kinds = [
        "approved plans",
        "backups",
        "deployed commits",
        "deployed previews",
        "failed commits",
        "image updates",
        "passed canaries",
        "plans of changes",
        "plans without a node",
        "services put to sleep",
        "one-offs",
        "steps of pre_start",
        "unhealthy starts",
        "writes to volumes",
        "written volumes of images",
    ];
    assert_happened(&counts, &kinds);
}

#[test]
fn room_for_waiting_tasks_costs_no_running_task_its_node() {
    run_seeds(Variant::Quick, &[36]);
}

#[test]
fn features_lose_no_write_with_standbys_and_faults_of_disks() {
    // One seed for each story, and some more, of which the last has a preview that writes.
    let counts = run_seeds(Variant::Disks, &list_seeds(STORY_KINDS + 3, Share::Third));
    let kinds = [
        "damaged disks",
        "deployed commits",
        "failovers",
        "recoveries",
        "refused choices of data",
        "services put to sleep",
        "services woken or scaled",
        "writing jobs",
        "writing previews",
        "writing scaled services",
        "writing updated services",
    ];
    assert_happened(&counts, &kinds);
}

#[test]
fn features_work_together_with_raft_and_agents() {
    run_seeds(Variant::Full, &[1]);
}

#[test]
fn more_seeds_work_with_raft_and_agents() {
    run_seeds(Variant::Full, &list_seeds(2, Share::Third)[1..]);
}

#[test]
fn a_healthy_cluster_gets_no_message_for_two_days() {
    let counts = run_seeds(Variant::Healthy(48), &[1]);
    assert_happened(&counts, &["services put to sleep", "writes to volumes"]);
}
