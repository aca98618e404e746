//! The rules of the failover of volumes, under faults.

use super::seeds::{Share, list_seeds};
use std::time::Duration;
use wharf_sim::scenario::{
    copies::{STORY_KINDS, run_copy_scenario},
    standbys::{
        Outage,
        leases::{Renewer, Trouble, count_kills},
        measure_standby_failover,
        requests::run_request_scenario,
        run_standby_outage, run_standby_scenario,
    },
};

/// Seeds in which a writer loses its store, and then its standby: during the takeover (250 and 471), or while
/// it has older data outside of the store (420).
const LOST_STORE_SEEDS: [u64; 3] = [250, 420, 471];
/// Seeds in which a recovered volume loses its store (1094 and 1149), or is moved while it is on no node.
const EMPTY_START_SEEDS: [u64; 3] = [1094, 1149, 1182];

#[test]
fn a_volume_never_has_two_writers_and_loses_only_what_is_reported() {
    let mut failovers = 0;
    let mut handovers = 0;
    for seed in list_seeds(18, Share::All) {
        let switches =
            run_standby_scenario(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        failovers += switches.failovers;
        handovers += switches.handovers;
    }
    println!("{failovers} failovers and {handovers} handovers");
    assert!(failovers > 0 && handovers > 0, "{failovers} failovers and {handovers} handovers");
}

#[test]
fn the_loss_of_all_controllers_or_of_the_standby_stops_no_writer() {
    run_standby_outage(Outage::Controllers).unwrap();
    run_standby_outage(Outage::Standby).unwrap();
}

#[test]
fn the_choice_of_the_standby_at_any_time_allows_no_second_writer() {
    let mut failovers = 0;
    for seed in list_seeds(18, Share::All) {
        let switches =
            run_request_scenario(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        failovers += switches.failovers;
    }
    assert!(failovers > 0);
}

#[test]
fn the_wait_for_the_lease_overlaps_the_detection_of_a_power_cut() {
    for seed in 1..=6 {
        let outage = measure_standby_failover(seed).unwrap();
        assert!(outage < Duration::from_millis(19_500), "seed {seed}: {outage:?}");
    }
}

#[test]
fn a_short_lease_kills_more_healthy_writers_even_with_an_ideal_renewer() {
    for trouble in [Trouble::LinkIsCut, Trouble::MachineFreezes, Trouble::LeaderAndStandbyAreAway] {
        let [.., present] = count_kills(0..20, trouble, Renewer::Agent).unwrap();
        let [short, ..] = count_kills(0..20, trouble, Renewer::Ideal).unwrap();
        assert!(short > present, "{trouble:?}: {short} against {present}");
    }
    assert_eq!(count_kills(0..5, Trouble::AgentStalls, Renewer::Ideal).unwrap(), [0; 4]);
}

#[test]
fn no_confirmed_write_is_lost_or_left_behind_silently() {
    let (mut failovers, mut refusals, mut faults, mut undeletions) = (0, 0, 0, 0);
    let mut failures = Vec::new();
    for seed in
        list_seeds(5 * STORY_KINDS, Share::All).into_iter().chain(LOST_STORE_SEEDS).chain(EMPTY_START_SEEDS)
    {
        match run_copy_scenario(seed) {
            Ok(coverage) => {
                failovers += coverage.failovers;
                refusals += coverage.refusals;
                faults += coverage.damaged_disks;
                undeletions += coverage.undeletions;
            }
            Err(violation) => failures.push(violation.detail),
        }
    }
    // The shortest histories are the easiest to read.
    failures.sort_by_key(String::len);
    let summaries = Vec::from_iter(failures.iter().filter_map(|detail| detail.lines().next())).join("\n");
    assert!(failures.is_empty(), "{summaries}\n\n{}", failures.join("\n\n"));
    let summary =
        format!("{failovers} failovers, {refusals} refusals, {faults} faults, {undeletions} undeletions");
    println!("{summary}");
    assert!(failovers > 0 && refusals > 0 && faults > 0 && undeletions > 0, "{summary}");
}
