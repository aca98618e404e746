//! Rejections that name a way on. Their commands are values, from which their text is made.
//!
//! Each has a kind, and a test follows the commands of each kind (`tests/behaviour/refusal_advice.rs`).
//! Commands that only show something need none.

use super::{Rejection, format_advice};
use thiserror::Error;
use wharf_model::level::Level;
use wharf_units::CommandLine;

macro_rules! define_kinds {
    ($($(#[$doc:meta])* $kind:ident,)*) => {
        /// Cause of a rejection that has remedies.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RejectionKind {
            $($(#[$doc])* $kind,)*
        }

        impl RejectionKind {
            /// All kinds.
            pub const ALL: &[RejectionKind] = &[$(RejectionKind::$kind,)*];
        }
    };
}

define_kinds! {
    /// A service cannot change between server and job, or with data between replicated and global.
    ModeChange,
    /// A run has the name already.
    ExistingRun,
    /// A run cannot be changed.
    ChangedRun,
    /// A job with parameters cannot be restarted.
    RestartWithParameters,
    /// A job without parameters has no queue.
    NoParameters,
    /// A parameter of a job has no value.
    MissingValue,
    /// A job has too many waiting executions.
    FullQueue,
    /// A suspended or stopped job cannot be started.
    SuspendedJob,
    /// An agent would ignore the limits of a port.
    OldAgent,
    /// A slot's directories cannot get another node while its task runs.
    DirectoriesInUse,
    /// An external secret or config does not exist.
    MissingExternalFile,
    /// An external network does not exist.
    MissingExternalNetwork,
    /// A service uses a network that does not exist.
    UndeclaredNetwork,
    /// A task is to join a network that does not exist.
    UnknownNetwork,
    /// An external volume does not exist.
    MissingExternalVolume,
    /// A volume exists with another driver.
    OtherDriver,
    /// A volume exists with other options of its driver.
    OtherOptions,
    /// A volume exists with other settings for its CSI driver.
    OtherClusterSpec,
    /// A volume cannot get or lose a size limit.
    ChangedSizeLimit,
    /// The CSI driver of a volume needs a secret that does not exist.
    MissingDriverSecret,
    /// The backups of a volume need a secret that does not exist.
    MissingBackupSecret,
    /// The backups of a volume have no repository.
    NoRepository,
    /// A deleted volume cannot come back under a name that another one has.
    TakenVolumeName,
    /// The copy that is to be deleted is the data of the volume.
    LiveCopy,
    /// The copy that is to be deleted is the only one.
    OnlyCopy,
    /// The copy that is to be deleted may be the data of all nodes.
    CopyOfPlugin,
    /// A volume cannot start empty on a node while a task uses it on another one.
    UsedElsewhere,
    /// A task may still use the volume on a node that does not answer.
    UsedOnLostNode,
    /// A run that uses the volume would not start again.
    UsedByRun,
    /// A volume cannot be restored on a second node.
    RestoredElsewhere,
    /// A volume cannot change to a copy while its node does not answer.
    SwitchedFromLostNode,
    /// The successor of a node would start a volume empty, although there is a copy.
    EmptySuccessor,
    /// The chosen data is older than another copy.
    BetterCopy,
    /// The choice of a standby would lose the last writes of a healthy writer.
    NeedlessFailover,
    /// The data of a plugin cannot be copied.
    MovedPluginVolume,
    /// A directory that its node has had before cannot be copied.
    MovedDirectory,
    /// The target of a move has other data of the volume.
    OtherDataOnTarget,
    /// Several nodes have different data of the volume that is to move.
    SplitData,
    /// A volume needs its standby while its writer is lost.
    NeededStandbyKey,
    /// A volume would go on without the copy of its standby.
    WaitingCopy,
    /// The node that is to be removed may renew the lease of a writer.
    NeededArbiter,
    /// A restored cluster does not act on the outside world.
    SilentCluster,
    /// The console has no host name.
    NoConsoleHost,
    /// No rotation of the CA is running.
    NoRotation,
    /// An account names a group that does not exist.
    MissingGroup,
    /// Nodes need the settings of the cluster's own registry.
    ReplicatedRegistry,
    /// The cluster has settings for too many registries.
    TooManyRegistries,
    /// A source has the name already.
    ExistingSource,
    /// The cluster has too many sources.
    TooManySources,
    /// There are too many notification targets.
    TooManyTargets,
}

/// Rejection with its remedies.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{plain}")]
pub struct Advice {
    /// Cause of the rejection.
    pub kind: RejectionKind,
    /// Commands of the client, in the order in which the text names them.
    pub remedies: Vec<CommandLine>,
    /// The form that the state stores, and that clients get.
    pub plain: Rejection,
}

impl RejectionKind {
    /// Returns the rejection of a command that is not possible in the current state. Each of the `remedies`
    /// has the arguments for `wharf`. `describe` makes the message from their command lines.
    pub(crate) fn advise<const N: usize>(
        self,
        level: Level,
        remedies: [&[&str]; N],
        describe: impl FnOnce([String; N]) -> String,
    ) -> Rejection {
        self.advise_as(level, remedies, |commands| Rejection::Precondition(describe(commands)))
    }

    /// Like [`RejectionKind::advise`], for any variant of [`Rejection`].
    pub(crate) fn advise_as<const N: usize>(
        self,
        level: Level,
        remedies: [&[&str]; N],
        reject: impl FnOnce([String; N]) -> Rejection,
    ) -> Rejection {
        let remedies = remedies.map(|arguments| CommandLine::wharf(arguments.iter().copied()));
        let plain = reject(remedies.each_ref().map(|command| format_advice(level, command)));
        Rejection::Advised(Box::new(Advice { kind: self, remedies: remedies.into(), plain }))
    }
}
