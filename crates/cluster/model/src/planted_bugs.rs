//! Deliberate bugs, which prove that the checks of the simulation find such bugs. They exist only with the
//! feature `planted-bugs`, which released programs do not enable, and only while a test has activated one.

/// Bug that a test can activate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bug {
    /// Raft messages are sent before the data that they confirm is durable.
    SentBeforeDurable,
    /// A replica loses its vote.
    VoteForgotten,
    /// A retried request is applied again.
    RequestsForgotten,
    /// The time of a command also depends on how the replica groups commands into batches, instead of the log
    /// alone.
    LocalTime,
    /// Snapshots do not contain the responses to requests.
    SnapshotWithoutRequests,
    /// Reads are answered without confirmation by a quorum.
    ReadUnconfirmed,
    /// Placements are not checked when they are applied.
    PlacementUnchecked,
    /// Reports can move a task back to an earlier state.
    ReportsGoBack,
    /// A waiting task may run while the previous task of its slot still runs.
    SlotShared,
    /// A new leader gives nodes no time to reconnect.
    NoGrace,
    /// A new leader ignores tasks that nodes already run, unless it placed them itself.
    HoldingsForgotten,
    /// Session numbers start again when the leader's loops restart.
    SessionNumbersReused,
    /// The orchestrators ignore that a node was lost.
    NodeLossIgnored,
    /// A leader that may have been deposed tells agents that their nodes were removed.
    RemovedUnconfirmed,
    /// An update starts new tasks first although both tasks write to the same data.
    WritersOverlap,
    /// A running task is stopped before its successor has a node.
    StoppedWithoutReplacement,
    /// The next batch of an update does not wait for the monitoring time that a user has chosen.
    MonitorIgnored,
    /// A drain stops all tasks of its node at once, although nobody has told it to hurry.
    DrainTakesAll,
    /// Tasks whose node has lost a label are all replaced at once.
    LabelTakesAll,
    /// A successor that does not start holds a drain beyond its deadline.
    DrainNeverEnds,
    /// Rebalancing moves tasks between nodes whose numbers of tasks differ by one.
    RebalancingNeverRests,
    /// Undoing an update that was rolled back automatically starts the failed version again.
    FailedVersionRestored,
    /// Tasks may run on nodes without the data of their bind mounts.
    DirectoriesIgnored,
    /// A run of a job starts again after its node was lost, although the job has no restart policy.
    LostRunRepeated,
    /// The orchestrator only sees due times that have just come.
    LateRunsDropped,
    /// Tasks may use a volume while its last changes are copied to another node.
    MovingVolumeUsed,
    /// The new node of a task that is being moved gets it like any other task.
    ArrivalUnmarked,
    /// All tasks with a lower priority on a node are preempted, even those whose capacity is not needed.
    VictimsNotSpared,
    /// The standby of a volume still renews the lease of the writer while it takes over.
    StandbyKeepsConfirming,
    /// A node that replaces another gets its volumes, although only a standby has their data.
    SuccessorUnchecked,
    /// A writer goes on with an older disk, although its standby has later data.
    OlderDiskUnnoticed,
    /// A volume joins another unit while its writer lacks the data, and is created empty.
    MergedWithoutData,
    /// The copy that a dismissed standby has kept is not listed.
    FormerCopyIgnored,
    /// The leader tells a dismissed standby to delete its copy.
    FormerCopyDiscarded,
    /// A former writer gives its volumes up without a snapshot, as if it had handed them over.
    FormerWriterNotSaved,
    /// A writer whose unit has ended deletes its store without moving the volumes out.
    OwnVolumeDeleted,
    /// A standby replaces its copy by a round that does not build on it.
    ReplacedRoundDropped,
    /// A dismissed standby deletes its last round with the unit.
    LeftoverRoundDropped,
    /// A node deletes a former copy from which the volume's data does not descend.
    FormerCopySuperseded,
    /// A restored cluster goes on with a former writer, although a copy of a later epoch is known.
    MissedFailoverIgnored,
    /// The primary of a registry continues its lineage after a start, although its disk may be an old copy.
    RegistryLineageKept,
    /// A leader takes a commit that is applied already for one that it has to prepare.
    DeploymentRepeated,
    /// A task may run on another node than its volume.
    VolumeNodeIgnored,
    /// A standby waits for ever for the end of the lost writer's lease.
    TakeoverNeverEnds,
    /// A proposal gets the result of the entry with which another leader has replaced it.
    ReplacedEntryAcknowledged,
    /// A replica decodes only the commands of the first feature level.
    NewCommandsUnreadable,
    /// A lost task is missing from the index of lost tasks.
    LostTaskUnindexed,
    /// The orchestrator panics when it finds a task on a lost node.
    LostNodePanics,
    /// Nodes that fail together are declared down like single ones.
    MassLossIgnored,
    /// A task on a returning node always gives way to its successor.
    ReturnedTaskStopped,
    /// Rebalancing stops a task before its successor can take over.
    MoveStopsEarly,
    /// The timeout of a commit passes as soon as the commit is applied.
    CommitGetsNoTime,
    /// A service that was scaled to zero gets no task again.
    SleeperNeverWakes,
    /// A service sleeps although a running service needs it.
    NeededServiceSleeps,
    /// A new version starts without waiting for the updates of its dependencies.
    DependencyUpdateIgnored,
    /// A rollback restores the service that has failed, but not the others of its release.
    OnlyFailedServiceReturns,
    /// A rollback restores an earlier image, although a later one may have converted the data.
    ConversionIgnored,
    /// The baseline of a job does not say that the job had completed.
    CompletionForgotten,
    /// A job runs again when a rollback restores its earlier version.
    RestoredJobRuns,
    /// A new version starts before the restore point of its release is taken.
    StartedBeforePoint,
    /// Workers go on writing during a quiet point.
    WritersGoOn,
    /// Clients reach the new version before their admission is recorded.
    ClientsAdmittedEarly,
    /// The data returns by itself although clients have been admitted.
    OpenPointReturns,
    /// The earlier version starts before its data is back.
    StartedBeforeReturn,
    /// The clients of a quiet point are never admitted.
    ClientsHeldForEver,
    /// A dependency never meets its condition.
    DependencyAwaitedInVain,
    /// A dependency that exists counts as missing.
    ServiceAwaitedInVain,
    /// Tasks wait for a rollback that nobody has begun.
    ReplacementAwaitedInVain,
    /// Tasks wait for a service to wake that is awake.
    SleeperAwaitedInVain,
    /// Tasks wait for a neighbour that has a node.
    NeighbourAwaitedInVain,
    /// Tasks wait for steps of `pre_start` that are not needed.
    PreStartAwaitedInVain,
    /// A task waits for the end of a task that has ended.
    TaskAwaitedInVain,
    /// A prepared task waits for a restore point that nobody takes.
    PointAwaitedInVain,
    /// Tasks wait for a report about a host path that no node looks at.
    PathAwaitedInVain,
    /// Tasks wait for resources although they fit.
    RoomAwaitedInVain,
    /// Tasks wait for the return of a node that is there.
    PortNodeAwaitedInVain,
    /// Every service seems to swap its data with another one.
    CycleInvented,
    /// A volume that has a backup is never due again.
    BackupMadeOnce,
    /// The errors of a canary are not counted.
    CanaryErrorsIgnored,
    /// A plan calls a service unchanged whose tasks are replaced.
    UpdateUnplanned,
    /// The events of a service do not cause a new search for its problems.
    ServiceEventsIgnored,
    /// The last problem of an object stays in the list when its cause is gone.
    ProblemsKept,
    /// Only one node of a pair records that their traffic is still plain.
    PlainPeerOneSided,
    /// A pair is plain if one of its nodes is in a private range.
    OnePrivateEndSuffices,
    /// A pair switches to its encrypted tunnel when one direction has worked.
    OneDirectionSuffices,
    /// A pair stays plain although its encrypted tunnel works.
    PairNeverSwitches,
    /// An upgrade closes the published ports of databases.
    OpenPortsForgotten,
    /// A new database is as open as one from before the upgrade.
    NewPortsInherited,
    /// An agent with an older disk gets the session of its node.
    DiskStampIgnored,
}

#[cfg(feature = "planted-bugs")]
mod active {
    use super::Bug;
    use std::cell::Cell;

    thread_local! {
        static ACTIVE: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Returns whether `bug` is active on this thread.
    #[must_use]
    pub fn is_active(bug: Bug) -> bool {
        ACTIVE.get() == Some(bug)
    }

    /// Activates a bug for this thread, or none.
    pub fn activate(bug: Option<Bug>) {
        ACTIVE.set(bug);
    }
}

#[cfg(feature = "planted-bugs")]
pub use active::{activate, is_active};

/// Returns `false`: no bug is compiled in.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
pub const fn is_active(_bug: Bug) -> bool {
    false
}
