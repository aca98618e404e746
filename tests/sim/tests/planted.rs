//! Checks that the simulation finds planted bugs, within a limited number of seeds and with a suitable check.
//! `wharf_cluster::planted_bugs` describes the bugs. They exist only with a feature: `cargo test -p wharf-sim
//! --features planted-bugs --test planted`
#![cfg(feature = "planted-bugs")]

use wharf_cluster::planted_bugs::{Bug, activate};
use wharf_sim::{
    checks::{Check, Violation},
    features::{Variant, run_features},
    options::Options,
    run::{choose_options, run_seed_with_options},
    scenario::{
        automation::{Automation, run_automation_scenario},
        copies::{STORY_KINDS, run_copy_scenario},
        registries::run_registry_scenario,
        run_database_update_scenario, run_deposed_leader_scenario, run_restarted_loops_scenario,
        run_task_move_scenario,
        sources::run_source_scenario,
        standbys::run_standby_scenario,
    },
    trace::TraceMode,
};

/// Number of seeds within which a bug must be found.
const MAX_SEEDS: u64 = 400;

/// Returns the checks that can find the bug.
fn suitable_checks(bug: Bug) -> &'static [Check] {
    match bug {
        Bug::SentBeforeDurable => {
            // An assertion in Raft may fail first.
            &[Check::LogLost, Check::AcknowledgedLost, Check::ReplicasDiffer, Check::TwoLeaders, Check::Panic]
        }
        Bug::VoteForgotten => &[Check::TwoLeaders, Check::AcknowledgedLost, Check::ReplicasDiffer],
        Bug::RequestsForgotten => &[Check::AppliedTwice, Check::RegisteredTwice],
        Bug::LocalTime => &[Check::ReplicasDiffer],
        Bug::SnapshotWithoutRequests => &[Check::ReplicasDiffer, Check::AppliedTwice],
        Bug::ReadUnconfirmed => &[Check::StaleRead, Check::FalselyRemoved],
        Bug::PlacementUnchecked => &[Check::BadPlacement, Check::EmptyDirectory],
        Bug::ReportsGoBack => &[Check::TaskRegressed],
        Bug::SlotShared => &[Check::SlotHeldTwice, Check::TwoWriters],
        Bug::NoGrace => &[Check::DeclaredDownTooSoon],
        Bug::HoldingsForgotten => &[Check::WantedTaskStopped],
        Bug::SessionNumbersReused => &[Check::StaleAssignment],
        Bug::NodeLossIgnored => &[Check::NotConverged, Check::StoppedWithoutReplacement],
        Bug::RemovedUnconfirmed => &[Check::FalselyRemoved],
        Bug::WritersOverlap => &[Check::TwoWriters],
        Bug::StoppedWithoutReplacement => &[Check::StoppedWithoutReplacement],
        Bug::MonitorIgnored => &[Check::BatchTooEarly],
        Bug::RebalancingNeverRests => &[Check::NoRest],
        Bug::FailedVersionRestored => &[Check::FailedVersionRestored],
        Bug::DirectoriesIgnored => &[Check::EmptyDirectory],
        Bug::LostRunRepeated => &[Check::RunRepeated],
        Bug::ArrivalUnmarked => {
            // If the move is given up first, the new node stops its container of a task that is still wanted.
            &[Check::SlotHeldTwice, Check::TwoWriters, Check::DataLost, Check::WantedTaskStopped]
        }
        Bug::DeploymentRepeated => &[Check::DeploymentRepeated],
        Bug::StandbyKeepsConfirming => &[Check::TwoWriters],
        Bug::RegistryLineageKept | Bug::VolumeNodeIgnored => &[Check::DataLost],
        Bug::SuccessorUnchecked
        | Bug::OlderDiskUnnoticed
        | Bug::MergedWithoutData
        | Bug::FormerCopyIgnored
        | Bug::FormerCopyDiscarded
        | Bug::MissedFailoverIgnored => &[Check::DataLost],
        Bug::VictimsNotSpared => &[Check::PreemptedInVain],
        Bug::LateRunsDropped => &[Check::RunLost],
        Bug::MovingVolumeUsed => &[Check::DataLost, Check::TwoWriters],
    }
}

/// Returns the seed with which the search starts. After changes of the simulation, another seed may find the
/// bug sooner. `WHARF_SIM_FIRST` replaces this seed, to look for a better one.
fn first_seed(bug: Bug) -> u64 {
    match bug {
        Bug::StoppedWithoutReplacement | Bug::RequestsForgotten => 4,
        Bug::MonitorIgnored | Bug::FailedVersionRestored => 10,
        Bug::ReadUnconfirmed => 12,
        Bug::PlacementUnchecked | Bug::LateRunsDropped => 19,
        Bug::SentBeforeDurable => 30,
        Bug::LostRunRepeated | Bug::ReportsGoBack => 66,
        Bug::VoteForgotten => 39,
        Bug::NodeLossIgnored => 41,
        _ => 1,
    }
}

/// Simulates seeds until one fails because of the bug, which is active only on the thread of this test.
fn assert_found(bug: Bug) {
    activate(Some(bug));
    let first = std::env::var("WHARF_SIM_FIRST").ok().and_then(|seed| seed.parse().ok());
    let first = first.unwrap_or_else(|| first_seed(bug));
    let mut seeds = first..first + MAX_SEEDS;
    // Each bug is looked for with the workload that finds it sooner.
    let has_schedules_and_moves =
        matches!(bug, Bug::LostRunRepeated | Bug::LateRunsDropped | Bug::MovingVolumeUsed);
    let has_priorities = bug == Bug::VictimsNotSpared;
    let found = seeds.find_map(|seed| {
        let options = Some(choose_options(seed))
            .filter(|options| options.has_priorities || !has_priorities)
            .filter(|options| options.has_schedules_and_moves || !has_schedules_and_moves)?;
        let undoes_twice = bug == Bug::FailedVersionRestored;
        run_seed_with_options(
            seed,
            Options { has_schedules_and_moves, has_priorities, undoes_twice, ..options },
            TraceMode::Off,
        )
        .failure
    });
    activate(None);
    let failure = found.unwrap_or_else(|| panic!("{MAX_SEEDS} seeds did not find {bug:?}"));
    println!(
        "{bug:?}: seed {}, step {}: {}: {}",
        failure.seed, failure.step, failure.violation.check, failure.violation.detail
    );
    assert!(
        suitable_checks(bug).contains(&failure.violation.check),
        "{bug:?} was found by an unsuitable check: {failure}"
    );
}

macro_rules! test_bugs {
    ($($test:ident: $bug:ident,)*) => {
        $(#[test]
        fn $test() {
            assert_found(Bug::$bug);
        })*

        #[test]
        fn every_bug_has_a_test() {
            let mut tested = vec![$(Bug::$bug,)*];
            // These have separate tests.
            tested.extend([Bug::RemovedUnconfirmed, Bug::SessionNumbersReused, Bug::WritersOverlap]);
            tested.extend([Bug::DeploymentRepeated, Bug::RebalancingNeverRests, Bug::ArrivalUnmarked]);
            tested.push(Bug::StandbyKeepsConfirming);
            tested.extend([Bug::SuccessorUnchecked, Bug::OlderDiskUnnoticed, Bug::MergedWithoutData]);
            tested.extend([Bug::FormerCopyIgnored, Bug::FormerCopyDiscarded, Bug::MissedFailoverIgnored]);
            tested.extend([Bug::RegistryLineageKept, Bug::VolumeNodeIgnored]);
            tested.sort();
            assert_eq!(tested, Bug::ALL);
        }
    };
}

test_bugs! {
    a_message_before_the_write_is_durable_is_found: SentBeforeDurable,
    a_forgotten_vote_is_found: VoteForgotten,
    a_request_applied_twice_is_found: RequestsForgotten,
    a_replica_with_a_local_clock_is_found: LocalTime,
    an_incomplete_snapshot_is_found: SnapshotWithoutRequests,
    an_unconfirmed_read_is_found: ReadUnconfirmed,
    a_needless_displacement_is_found: VictimsNotSpared,
    an_unchecked_placement_is_found: PlacementUnchecked,
    a_task_state_that_moves_back_is_found: ReportsGoBack,
    two_tasks_in_a_slot_are_found: SlotShared,
    a_node_declared_down_too_early_is_found: NoGrace,
    a_dispatcher_that_forgets_tasks_is_found: HoldingsForgotten,
    an_ignored_node_loss_is_found: NodeLossIgnored,
    a_task_stopped_without_a_replacement_is_found: StoppedWithoutReplacement,
    a_batch_that_starts_too_early_is_found: MonitorIgnored,
    a_failed_version_that_comes_back_is_found: FailedVersionRestored,
    a_task_without_the_data_of_its_bind_mount_is_found: DirectoriesIgnored,
    a_run_that_starts_twice_is_found: LostRunRepeated,
    a_lost_run_is_found: LateRunsDropped,
    a_write_that_a_move_leaves_behind_is_found: MovingVolumeUsed,
}

/// Runs a scenario that provokes a bug which few random seeds find.
fn assert_provoked(bug: Bug, scenario: fn() -> Option<Violation>) {
    activate(Some(bug));
    let found = scenario();
    activate(None);
    let check = found.expect("the scenario triggers the bug").check;
    assert!(suitable_checks(bug).contains(&check), "{check}");
}

#[test]
fn a_removal_reported_by_a_previous_leader_is_found() {
    assert_provoked(Bug::RemovedUnconfirmed, run_deposed_leader_scenario);
}

#[test]
fn reused_session_numbers_are_found() {
    assert_provoked(Bug::SessionNumbersReused, run_restarted_loops_scenario);
}

#[test]
fn two_writers_of_a_volume_are_found() {
    assert_provoked(Bug::WritersOverlap, run_database_update_scenario);
}

#[test]
fn a_moved_task_that_runs_on_both_nodes_is_found() {
    assert_provoked(Bug::ArrivalUnmarked, run_task_move_scenario);
    let violation = run_task_move_scenario();
    assert!(violation.is_none(), "the scenario also fails without the bug: {violation:?}");
}

#[test]
fn a_standby_that_confirms_during_its_takeover_is_found() {
    assert_provoked(Bug::StandbyKeepsConfirming, || {
        (1..MAX_SEEDS).find_map(|seed| run_standby_scenario(seed).err())
    });
}

/// Checks that two seeds which begin with this kind of story fail with `symptom`, and only because of the
/// bug.
fn assert_loses_data(bug: Bug, story: u64, symptom: &str) {
    let finds_bug = |seed: &u64| {
        activate(Some(bug));
        let found = run_copy_scenario(*seed).err();
        activate(None);
        found.is_some_and(|found| {
            suitable_checks(bug).contains(&found.check) && found.detail.contains(symptom)
        }) && run_copy_scenario(*seed).is_ok()
    };
    let seeds = (0..60).map(|round| round * STORY_KINDS + story);
    let seeds = Vec::from_iter(seeds.filter(finds_bug).take(2));
    assert!(seeds.len() == 2, "only the seeds {seeds:?} have found {bug:?}");
}

#[test]
fn a_replacement_that_starts_empty_is_found() {
    assert_loses_data(Bug::SuccessorUnchecked, 1, "runs without the writes");
}

#[test]
fn a_start_on_an_older_disk_is_found() {
    assert_loses_data(Bug::OlderDiskUnnoticed, 2, "runs without the writes");
}

#[test]
fn a_merged_volume_that_starts_empty_is_found() {
    assert_loses_data(Bug::MergedWithoutData, 4, "runs without the writes");
}

#[test]
fn an_ignored_copy_of_a_cordoned_standby_is_found() {
    assert_loses_data(Bug::FormerCopyIgnored, 5, "runs without the writes");
}

#[test]
fn a_deleted_last_copy_is_found() {
    assert_loses_data(Bug::FormerCopyDiscarded, 3, "are in no copy");
}

#[test]
fn old_data_after_a_restored_cluster_is_found() {
    assert_loses_data(Bug::MissedFailoverIgnored, 8, "runs without the writes");
}

#[test]
fn a_task_without_its_data_is_found_among_all_features() {
    assert_provoked(Bug::VolumeNodeIgnored, || {
        let mut found =
            (1..=18).flat_map(|seed| run_features(seed, Variant::Quick, TraceMode::Off).violations);
        found.find(|violation| violation.detail.contains("without the write of task"))
    });
}

#[test]
fn a_start_on_an_older_disk_is_found_among_all_features() {
    assert_provoked(Bug::OlderDiskUnnoticed, || {
        let seeds = (0..60).map(|round| round * STORY_KINDS + 2);
        let mut found = seeds.flat_map(|seed| run_features(seed, Variant::Disks, TraceMode::Off).violations);
        found.find(|violation| violation.detail.contains("runs without the writes"))
    });
}

#[test]
fn a_registry_that_overwrites_a_newer_standby_is_found() {
    assert_provoked(Bug::RegistryLineageKept, || {
        (1..MAX_SEEDS).find_map(|seed| run_registry_scenario(seed).err())
    });
}

#[test]
fn a_commit_that_is_applied_twice_is_found() {
    activate(Some(Bug::DeploymentRepeated));
    let found = (1..MAX_SEEDS).find_map(|seed| run_source_scenario(seed).err());
    activate(None);
    let check = found.expect("a seed triggers the bug").check;
    assert!(suitable_checks(Bug::DeploymentRepeated).contains(&check), "{check}");
}

#[test]
fn tasks_that_move_back_and_forth_are_found() {
    activate(Some(Bug::RebalancingNeverRests));
    let automation = Automation { rebalances: true, ..Automation::default() };
    let mut checks =
        (1..20).filter_map(|seed| run_automation_scenario(seed, automation).err()).map(|found| found.check);
    let is_found = checks.any(|check| suitable_checks(Bug::RebalancingNeverRests).contains(&check));
    activate(None);
    assert!(is_found);
}
