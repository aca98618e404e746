//! Checks that each check of the simulation finds a planted bug, and that each planted bug is found.
//! `wharf_model::planted_bugs` describes the bugs. They exist only with a feature: `cargo test -p wharf-sim
//! --features planted-bugs --test planted`
#![cfg(feature = "planted-bugs")]

mod scripts;

use scripts::{
    CRASHING_UPDATE, DATABASE, GLOBAL_SERVICE, MONITORED_UPDATE, NEEDS, PREEMPTION, SCHEDULED_JOB,
    STARTS_DURING_MOVES,
};
use wharf_model::{
    FailureAction, StackSpec,
    planted_bugs::{Bug, activate},
};
use wharf_sim::{
    checks::{Check, Violation},
    faults::FaultKind::{self, *},
    features::{Variant, release::Defect, run_features, run_single_release, stacks::Role},
    options::Options,
    run::{Script, choose_options, run_seed_with_options},
    scenario::{
        automation::{Automation, run_automation_scenario},
        copies::{STORY_KINDS, run_copy_scenario},
        planned::run_planned_changes,
        points::run_point_scenario,
        registries::run_registry_scenario,
        run_database_update_scenario, run_deposed_leader_scenario, run_restarted_loops_scenario,
        run_task_move_scenario,
        sources::run_source_scenario,
        standbys::run_standby_scenario,
        upgrade::run_upgrade_scenario,
    },
    time::{MILLI, SECOND},
    trace::TraceMode,
};

/// Number of seeds within which a bug must be found. If a change of the simulation hides a bug, choose
/// faults and options with which it shows more often.
const MAX_SEEDS: u64 = 40;

/// Simulates seeds until one violates `check` with `symptom` in its detail. That seed has to pass without the
/// bug, which is active only on the thread of this test.
fn assert_found<V: IntoIterator<Item = Violation>>(
    bug: Bug,
    check: Check,
    symptom: &str,
    simulate: impl Fn(u64) -> V,
) {
    activate(Some(bug));
    let found = (1..=MAX_SEEDS).find(|seed| {
        simulate(*seed).into_iter().any(|violation| {
            let summary = violation.detail.lines().next().unwrap_or_default();
            println!("seed {seed}: {}: {summary}", violation.check);
            violation.check == check && summary.contains(symptom)
        })
    });
    activate(None);
    let seed = found.unwrap_or_else(|| panic!("in {MAX_SEEDS} seeds, {check:?} does not find {bug:?}"));
    let violations = Vec::from_iter(simulate(seed));
    assert!(violations.is_empty(), "seed {seed} also fails without the bug: {violations:#?}");
}

/// Returns the options of a short run with only these `faults`.
fn choose_short_run(seed: u64, faults: &'static [FaultKind]) -> Options {
    Options {
        controllers: 3,
        nodes: 4,
        clients: 2,
        fault_time: 30 * SECOND,
        fault_interval: 2 * SECOND,
        fault_kinds: Some(faults),
        think_time: 500 * MILLI,
        tick: 150 * MILLI,
        snapshot_entries: 5_000,
        message_bytes: 256_000,
        cache_bytes: 4 << 20,
        has_schedules_and_moves: false,
        has_priorities: false,
        ..choose_options(seed)
    }
}

fn choose_scripted_run(seed: u64, faults: &'static [FaultKind]) -> Options {
    Options {
        nodes: 2,
        clients: 0,
        fault_time: 60 * SECOND,
        recovery_time: 120 * SECOND,
        has_schedules_and_moves: true,
        ..choose_short_run(seed, faults)
    }
}

fn find_violation(seed: u64, options: Options, script: Script) -> Option<Violation> {
    run_seed_with_options(seed, options, script, TraceMode::Off).failure.map(|failure| failure.violation)
}

/// Returns a simulation of the control plane with random commands. `adjust` changes its options.
fn run_faults_with(
    faults: &'static [FaultKind],
    adjust: fn(Options) -> Options,
) -> impl Fn(u64) -> Option<Violation> {
    move |seed| find_violation(seed, adjust(choose_short_run(seed, faults)), /* script */ &[])
}

fn run_faults(faults: &'static [FaultKind]) -> impl Fn(u64) -> Option<Violation> {
    run_faults_with(faults, |base| base)
}

/// Returns a simulation of the control plane in which only `script` gives commands.
fn run_script(script: Script, faults: &'static [FaultKind]) -> impl Fn(u64) -> Option<Violation> {
    move |seed| find_violation(seed, choose_scripted_run(seed, faults), script)
}

/// Gives the commands so quickly that a task is due while its volume is being copied.
fn run_starts_during_moves(seed: u64) -> Option<Violation> {
    let options =
        Options { fault_time: 15 * SECOND, pull_time: 50 * MILLI, ..choose_scripted_run(seed, &[]) };
    find_violation(seed, options, STARTS_DURING_MOVES)
}

/// Returns a simulation of copies whose seeds all begin with this kind of story.
fn run_story(kind: u64) -> impl Fn(u64) -> Option<Violation> {
    move |round| run_copy_scenario((round - 1) * STORY_KINDS + kind).err()
}

fn run_release(defect: Defect, suits: fn(&StackSpec) -> bool) -> impl Fn(u64) -> Vec<Violation> {
    move |seed| run_single_release(seed, defect, suits).violations
}

fn has_sleeping_site(stack: &StackSpec) -> bool {
    stack.services["web"].can_sleep()
}

fn needs_sleeping_service(stack: &StackSpec) -> bool {
    stack.services["web"].depends_on.keys().any(|name| stack.services[name].can_sleep())
}

fn has_migration(stack: &StackSpec) -> bool {
    let web = &stack.services["web"];
    web.depends_on.get("migrate").is_some_and(|dependency| dependency.required)
        && web.update.failure_action == FailureAction::Rollback
}

fn has_api(stack: &StackSpec) -> bool {
    stack.services["web"].depends_on.get("api").is_some_and(|dependency| dependency.required)
}

fn has_canary(stack: &StackSpec) -> bool {
    stack.services["web"].canary.is_some_and(|canary| canary.auto_promote)
}

fn has_backups(stack: &StackSpec) -> bool {
    stack.services.contains_key("db") && stack.volumes.values().any(|volume| volume.backup.is_some())
}

fn has_fixed_replicas(stack: &StackSpec) -> bool {
    stack.services["web"].scale.is_none()
}

fn run_rebalancing(seed: u64) -> Option<Violation> {
    run_automation_scenario(seed, Automation { rebalances: true, ..Automation::default() }).err()
}

fn run_points(seed: u64) -> Option<Violation> {
    run_point_scenario(seed).err()
}

fn run_upgrade(seed: u64) -> Option<Violation> {
    run_upgrade_scenario(seed).err()
}

/// Defines a test for each `name: Bug => Check "symptom", simulation;`. The symptom is optional, and tells
/// the rules of one check apart.
macro_rules! test_bugs {
    ($($test:ident: $bug:ident => $check:ident $($symptom:literal)?, $simulate:expr;)*) => {
        $(#[test]
        fn $test() {
            assert_found(Bug::$bug, Check::$check, concat!($($symptom)?), $simulate);
        })*

        // These tests do not compile if a bug has no test, or a check has no planted bug.
        #[expect(unreachable_patterns, reason = "a bug or a check can have several tests")]
        const _: fn(Bug, Check) = |bug, check| {
            let ($(Bug::$bug)|*) = bug;
            let ($(Check::$check)|*) = check;
        };
    };
}

test_bugs! {
    // Raft and the replicated state
    a_message_before_the_write_is_durable_is_found: SentBeforeDurable => LogLost,
        run_faults_with(&[CrashController], |base| Options { disk_delay: 100 * MILLI, ..base });
    a_forgotten_vote_is_found: VoteForgotten => TwoLeaders,
        run_faults_with(&[IsolateLeader, CrashAllControllers], |base| {
            Options { controllers: 5, clients: 0, election_jitter: 0, disk_delay: 30 * MILLI, ..base }
        });
    an_acknowledgement_of_a_replaced_entry_is_found: ReplacedEntryAcknowledged => AcknowledgedLost,
        run_faults_with(&[IsolateLeader], |base| Options { clients: 4, nodes: 1, tick: 50 * MILLI, ..base });
    a_request_applied_twice_is_found: RequestsForgotten => AppliedTwice,
        run_faults_with(&[CrashLeader, BadNetwork], |base| {
            Options { nodes: 1, disk_delay: 100 * MILLI, ..base }
        });
    a_machine_registered_twice_is_found: RequestsForgotten => RegisteredTwice,
        run_faults_with(&[CrashJoiningNode], |base| {
            Options { nodes: 8, clients: 0, disk_delay: 100 * MILLI, ..base }
        });
    a_replica_with_a_local_clock_is_found: LocalTime => ReplicasDiffer, run_script(DATABASE, &[]);
    an_incomplete_snapshot_is_found: SnapshotWithoutRequests => ReplicasDiffer,
        run_faults_with(&[CrashController], |base| Options { nodes: 1, snapshot_entries: 40, ..base });
    an_unconfirmed_read_is_found: ReadUnconfirmed => StaleRead,
        run_faults_with(&[IsolateLeader, SlowDisk], |base| Options { clients: 4, nodes: 1, ..base });
    a_replica_that_stops_is_found: NewCommandsUnreadable => ReplicaStopped, run_script(DATABASE, &[]);
    a_wrong_index_is_found: LostTaskUnindexed => StateInconsistent, run_faults(&[Reboot]);
    a_panic_is_found: LostNodePanics => Panic "the node of a task is lost", run_script(DATABASE, &[Reboot]);

    // Nodes and their sessions
    a_node_declared_down_too_early_is_found: NoGrace => DeclaredDownTooSoon,
        run_script(DATABASE, &[CrashLeader]);
    an_ignored_mass_loss_is_found: MassLossIgnored => MassLossDeclaredDown,
        run_faults_with(&[FailManyNodes], |base| Options { clients: 0, ..base });
    a_dispatcher_that_forgets_tasks_is_found: HoldingsForgotten => WantedTaskStopped,
        run_script(DATABASE, &[CrashLeader]);
    an_ignored_node_loss_is_found: NodeLossIgnored => NotConverged,
        run_script(GLOBAL_SERVICE, &[IsolateNode, Reboot]);
    a_task_stopped_on_a_returning_node_is_found: ReturnedTaskStopped => HealthyTaskStopped,
        run_script(DATABASE, &[IsolateNode]);
    a_removal_reported_by_a_previous_leader_is_found: RemovedUnconfirmed => FalselyRemoved,
        |_| run_deposed_leader_scenario();
    reused_session_numbers_are_found: SessionNumbersReused => StaleAssignment,
        |_| run_restarted_loops_scenario();

    // Tasks and their places
    an_unchecked_placement_is_found: PlacementUnchecked => BadPlacement,
        run_faults_with(&[], |base| {
            Options { clients: 4, nodes: 2, think_time: 100 * MILLI, disk_delay: 400 * MILLI, ..base }
        });
    a_task_state_that_moves_back_is_found: ReportsGoBack => TaskRegressed,
        run_faults(&[CrashAgent, Reboot, CrashLeader]);
    two_tasks_in_a_slot_are_found: SlotShared => SlotHeldTwice, run_faults(&[]);
    a_moved_task_that_runs_on_both_nodes_is_found: ArrivalUnmarked => SlotHeldTwice,
        |_| run_task_move_scenario();
    a_needless_displacement_is_found: VictimsNotSpared => PreemptedInVain, run_script(PREEMPTION, &[]);
    tasks_that_move_back_and_forth_are_found: RebalancingNeverRests => NoRest, run_rebalancing;
    a_move_that_stops_a_task_too_early_is_found: MoveStopsEarly => MovedInVain, run_rebalancing;
    a_run_that_starts_twice_is_found: LostRunRepeated => RunRepeated,
        run_script(SCHEDULED_JOB, &[IsolateNode, Reboot]);
    a_lost_run_is_found: LateRunsDropped => RunLost, run_script(SCHEDULED_JOB, &[CrashAllControllers]);
    a_service_that_never_wakes_is_found: SleeperNeverWakes => RequestUnanswered,
        run_release(Defect::None, has_sleeping_site);
    a_needed_service_that_sleeps_is_found: NeededServiceSleeps => NeedAsleep,
        run_release(Defect::None, needs_sleeping_service);

    // Updates and rollbacks
    a_task_stopped_without_a_replacement_is_found: StoppedWithoutReplacement => StoppedWithoutReplacement,
        run_faults(&[]);
    a_batch_that_starts_too_early_is_found: MonitorIgnored => BatchTooEarly,
        run_script(MONITORED_UPDATE, &[]);
    a_failed_version_that_comes_back_is_found: FailedVersionRestored => FailedVersionRestored,
        run_faults_with(&[KillContainer], |base| Options { undoes_twice: true, ..base });
    an_earlier_image_on_converted_data_is_found: ConversionIgnored => DataLost "on converted data",
        run_script(CRASHING_UPDATE, &[]);
    an_incomplete_rollback_is_found: OnlyFailedServiceReturns => WrongVersion "after release",
        run_release(Defect::Breaks(Role::Web), has_migration);
    a_start_before_its_dependency_is_found: DependencyUpdateIgnored => WrongVersion "starts release",
        run_release(Defect::None, has_api);
    a_wrong_baseline_is_found: CompletionForgotten => WrongVersion "the baseline of",
        run_release(Defect::None, has_migration);
    a_repeated_migration_is_found: RestoredJobRuns => MigrationRepeated,
        run_release(Defect::Breaks(Role::Web), has_migration);
    a_canary_that_passes_with_errors_is_found: CanaryErrorsIgnored => CanaryUnproven,
        run_release(Defect::Errors, has_canary);
    a_commit_that_is_applied_twice_is_found: DeploymentRepeated => DeploymentRepeated,
        |seed| run_source_scenario(seed).err();
    a_working_commit_that_fails_is_found: CommitGetsNoTime => DeploymentLost,
        |seed| run_source_scenario(seed).err();

    // Waits without a cause
    a_needless_wait_for_a_dependency_is_found: DependencyAwaitedInVain => NotConverged,
        run_script(NEEDS, &[]);
    a_needless_wait_for_a_service_is_found: ServiceAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_a_rollback_is_found: ReplacementAwaitedInVain => NotConverged,
        run_script(NEEDS, &[]);
    a_needless_wait_for_a_sleeper_is_found: SleeperAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_a_neighbour_is_found: NeighbourAwaitedInVain => NotConverged,
        run_script(NEEDS, &[]);
    a_needless_wait_for_pre_start_is_found: PreStartAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_a_path_is_found: PathAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_room_is_found: RoomAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_a_node_is_found: PortNodeAwaitedInVain => NotConverged, run_script(NEEDS, &[]);
    a_needless_wait_for_a_task_is_found: TaskAwaitedInVain => NotConverged,
        run_script(MONITORED_UPDATE, &[]);
    a_needless_wait_for_a_point_is_found: PointAwaitedInVain => NotConverged,
        run_script(MONITORED_UPDATE, &[]);
    an_invented_cycle_is_found: CycleInvented => BatchTooEarly, run_script(MONITORED_UPDATE, &[]);

    // Planned changes
    a_drain_that_takes_all_replicas_is_found: DrainTakesAll => BudgetExceeded "NodeDrained",
        |seed| run_planned_changes(seed).err();
    a_label_that_takes_all_replicas_is_found: LabelTakesAll => BudgetExceeded "Misplaced",
        |seed| run_planned_changes(seed).err();
    a_drain_that_never_ends_is_found: DrainNeverEnds => DrainUnfinished,
        |seed| run_planned_changes(seed).err();

    // Encryption, ports and stamps across an upgrade
    a_pair_that_disagrees_is_found: PlainPeerOneSided => WrongProtection "disagree", run_upgrade;
    a_plain_pair_outside_of_the_ranges_is_found: OnePrivateEndSuffices => WrongProtection "outside of",
        run_upgrade;
    a_switch_to_an_untried_tunnel_is_found: OneDirectionSuffices => WrongProtection "switch before",
        run_upgrade;
    a_pair_that_stays_plain_is_found: PairNeverSwitches => NotConverged "never switch", run_upgrade;
    a_port_that_an_upgrade_closes_is_found: OpenPortsForgotten => WrongExposure "was closed", run_upgrade;
    a_new_open_database_is_found: NewPortsInherited => WrongExposure "was opened", run_upgrade;
    an_admitted_older_copy_is_found: DiskStampIgnored => DataLost "an older copy", run_upgrade;

    // What users are told
    a_wrong_plan_is_found: UpdateUnplanned => PlanWrong, run_release(Defect::None, has_fixed_replicas);
    a_missing_problem_is_found: ServiceEventsIgnored => ProblemMissed,
        run_release(Defect::Breaks(Role::Web), has_fixed_replicas);
    a_problem_that_never_ends_is_found: ProblemsKept => FalseAlarm,
        run_release(Defect::Breaks(Role::Web), has_fixed_replicas);

    // Data
    two_writers_of_a_volume_are_found: WritersOverlap => TwoWriters, |_| run_database_update_scenario();
    a_task_without_the_data_of_its_bind_mount_is_found: DirectoriesIgnored => EmptyDirectory, run_faults(&[]);
    a_write_that_a_move_leaves_behind_is_found: MovingVolumeUsed => DataLost, run_starts_during_moves;
    a_task_without_its_volume_is_found: VolumeNodeIgnored => DataLost "without the write of task",
        |seed| run_features(seed, Variant::Quick, TraceMode::Off).violations;
    a_missing_backup_is_found: BackupMadeOnce => BackupLost, run_release(Defect::None, has_backups);
    a_registry_that_overwrites_a_newer_standby_is_found: RegistryLineageKept => DataLost,
        |seed| run_registry_scenario(seed).err();

    // Restore points
    a_start_before_the_point_is_found: StartedBeforePoint => WrongVersion "without a point",
        run_points;
    a_worker_that_writes_during_a_quiet_point_is_found: WritersGoOn => DataLost "automatic return",
        run_points;
    clients_that_are_admitted_too_early_are_found: ClientsAdmittedEarly => DataLost "automatic return",
        run_points;
    a_return_after_the_admission_is_found: OpenPointReturns => DataLost "automatic return",
        run_points;
    a_start_before_the_data_is_back_is_found: StartedBeforeReturn => WrongVersion "runs on the data of",
        run_points;
    a_stack_that_stays_held_is_found: ClientsHeldForEver => NotConverged,
        run_points;

    // Standbys and copies
    a_standby_that_confirms_during_its_takeover_is_found: StandbyKeepsConfirming => TwoWriters,
        |seed| run_standby_scenario(seed).err();
    a_takeover_that_waits_for_ever_is_found: TakeoverNeverEnds => NotConverged, run_story(1);
    a_replacement_that_starts_empty_is_found: SuccessorUnchecked => DataLost "runs without the writes",
        run_story(1);
    a_start_on_an_older_disk_is_found: OlderDiskUnnoticed => DataLost "runs without the writes", run_story(2);
    an_older_disk_is_found_among_all_features: OlderDiskUnnoticed => DataLost "runs without the writes",
        |round| run_features((round - 1) * STORY_KINDS + 2, Variant::Disks, TraceMode::Off).violations;
    a_deleted_last_copy_is_found: FormerCopyDiscarded => DataLost "are in no copy", run_story(3);
    an_unsaved_former_writer_is_found: FormerWriterNotSaved => DataLost "are in no copy", run_story(18);
    a_volume_that_goes_with_its_store_is_found: OwnVolumeDeleted => DataLost "are in no copy", run_story(13);
    a_copy_that_a_worse_round_replaces_is_found: ReplacedRoundDropped => DataLost "are in no copy",
        run_story(4);
    a_round_that_goes_with_its_unit_is_found: LeftoverRoundDropped => DataLost "are in no copy", run_story(3);
    a_former_copy_that_goes_too_soon_is_found: FormerCopySuperseded => DataLost "are in no copy",
        run_story(3);
    a_merged_volume_that_starts_empty_is_found: MergedWithoutData => DataLost "runs without the writes",
        run_story(4);
    an_ignored_copy_of_a_cordoned_standby_is_found: FormerCopyIgnored => DataLost "runs without the writes",
        run_story(5);
    old_data_after_a_restored_cluster_is_found: MissedFailoverIgnored => DataLost "runs without the writes",
        run_story(8);
}
