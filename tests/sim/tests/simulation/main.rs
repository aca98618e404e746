//! Simulates the control plane with faults, once for each seed.

mod features;
mod keys;
mod registries;
mod seeds;
mod standbys;

use seeds::{Share, list_seeds};
use std::num::NonZero;
use wharf_sim::{
    run::{run_seed, run_seed_with_trace},
    scenario::{
        automation::{Automation, run_automation_scenario},
        distance::DistantCluster,
        planned::run_planned_changes,
        points::run_point_scenario,
        sources::run_source_scenario,
        upgrade::run_upgrade_scenario,
    },
    stats::Stats,
    time::MILLI,
    trace::TraceMode,
};

/// Number of seeds of the control plane that the core of the tests runs.
const SHORT_RUN: usize = 2;

#[test]
fn the_control_plane_survives_faults() {
    run_control_plane(&list_seeds(18, Share::All)[..SHORT_RUN]);
}

#[test]
fn the_control_plane_survives_the_faults_of_more_seeds() {
    run_control_plane(&list_seeds(18, Share::All)[SHORT_RUN..]);
}

/// Simulates these seeds, with a thread for each processor.
fn run_control_plane(seeds: &[u64]) {
    let workers = std::thread::available_parallelism().map_or(1, NonZero::get);
    let run_seeds = |worker: usize| {
        let (mut stats, mut failures) = (Stats::default(), Vec::new());
        for seed in seeds.iter().copied().skip(worker).step_by(workers) {
            let outcome = run_seed(seed);
            stats.add(&outcome.stats);
            failures.extend(outcome.failure.as_ref().map(ToString::to_string));
        }
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
        stats
    };
    let mut stats = Stats::default();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|worker| scope.spawn(move || run_seeds(worker))).collect();
        for worker in workers {
            // The worker has already printed its panic message.
            stats.add(&worker.join().expect("no seed fails"));
        }
    });
    println!("{stats}");
}

#[test]
fn faults_repeat_no_deployment_of_a_source_and_lose_none() {
    let mut deployed = 0;
    let mut rolled_back = 0;
    let mut takeovers = 0;
    for seed in list_seeds(8, Share::Third) {
        let results =
            run_source_scenario(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        deployed += results.deployed;
        rolled_back += results.rolled_back;
        takeovers += results.takeovers;
    }
    println!(
        "{deployed} commits deployed, {rolled_back} rolled back, {takeovers} taken over by another leader"
    );
    assert!(deployed > 0 && rolled_back > 0 && takeovers > 0);
}

#[test]
fn scaling_rebalancing_and_displacing_come_to_rest() {
    let none = Automation::default();
    let mut scalings = 0;
    let mut moves = 0;
    let mut reliefs = 0;
    let mut preemptions = 0;
    for seed in list_seeds(6, Share::Third) {
        let automation = match seed % 6 {
            1 => Automation { scales: true, ..none },
            3 => Automation { rebalances: true, ..none },
            5 => Automation { preempts: true, ..none },
            _ => Automation::ALL,
        };
        let changes = run_automation_scenario(seed, automation)
            .unwrap_or_else(|violation| panic!("seed {seed}, {automation:?}: {violation:?}"));
        scalings += changes.scalings;
        moves += changes.moves;
        reliefs += changes.reliefs;
        preemptions += changes.preemptions;
    }
    println!("{scalings} scalings, {moves} moves ({reliefs} for memory), {preemptions} preempted tasks");
    assert!(scalings > 0 && moves > 0 && preemptions > 0);
}

#[test]
fn planned_changes_keep_their_budgets_and_drains_end() {
    let failures = Vec::from_iter(list_seeds(24, Share::All).into_iter().filter_map(|seed| {
        let violation = run_planned_changes(seed).err()?;
        Some(format!("seed {seed}: {}: {}", violation.check, violation.detail))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn upgrades_encrypt_each_pair_and_neither_close_nor_open_a_port() {
    let failures = Vec::from_iter(list_seeds(12, Share::Third).into_iter().filter_map(|seed| {
        let violation = run_upgrade_scenario(seed).err()?;
        Some(format!("seed {seed}: {}: {}", violation.check, violation.detail))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn returns_lose_no_confirmed_write_and_mix_no_versions() {
    let mut failures = Vec::new();
    let (mut automatic, mut requested, mut failed, mut reused, mut shared) = (0, 0, 0, 0, 0);
    for seed in list_seeds(16, Share::All) {
        match run_point_scenario(seed) {
            Ok(results) => {
                automatic += results.automatic_returns;
                requested += results.requested_returns;
                failed += results.failed_steps;
                reused += results.reused_names;
                shared += results.shared_paths;
            }
            Err(violation) => {
                failures.push(format!("seed {seed}: {}: {}", violation.check, violation.detail));
            }
        }
    }
    println!("{automatic} automatic returns, {requested} requested ones, {failed} failed steps");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(automatic > 0 && requested > 0 && failed > 0 && reused > 0 && shared > 0);
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let all_lines = TraceMode::Last(usize::MAX);
    // This seed causes hundreds of faults of all kinds, and installs snapshots.
    let run = || run_seed_with_trace(17, all_lines);
    let first = run();
    let second = run();
    assert_eq!(first.stats, second.stats);
    let difference = first.lines.iter().zip(&second.lines).find(|(first, second)| first != second);
    assert_eq!(difference, None);
    assert_eq!(first.lines.len(), second.lines.len());
}

#[test]
fn between_distant_controllers_a_read_takes_a_round_trip_or_two() {
    for round_trip in [130 * MILLI, 400 * MILLI] {
        let mut cluster = DistantCluster::start(round_trip);
        for (at_leader, round_trips) in [(true, 1), (false, 2)] {
            let time = cluster.measure_read(at_leader);
            // A read waits up to one tick for its round.
            assert!(
                time < round_trips * round_trip + 70 * MILLI,
                "{time} µs with a round trip of {round_trip}"
            );
        }
    }
}

#[test]
fn distant_controllers_need_one_election_to_replace_their_leader() {
    let round_trip = 400 * MILLI;
    let mut cluster = DistantCluster::start(round_trip);
    let times: Vec<_> = (0..6).map(|_| cluster.measure_election()).collect();
    // Half a round trip for the end of the connections, and one each for pre-votes, votes and the first
    // entry.
    assert!(times.iter().all(|time| *time < 4 * round_trip), "{times:?}");
    assert_eq!(cluster.count_false_alarms(), 0);
}
