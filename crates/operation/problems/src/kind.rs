//! Kinds, severities and ids of problems. The API carries them as text, so that a client can show kinds that
//! it does not know.

use std::time::Duration;

use wharf_proto::v1::Problem;

/// Kind of the notice about paused tasks.
pub const PAUSE_NOTICE: &str = "paused";
/// Kind of the notice that names all data without a backup.
pub const NO_BACKUP_NOTICE: &str = "no-backup";
/// Kind of the notice about tasks that have not returned since a boot.
pub const BOOT_NOTICE: &str = "starting-after-boot";
/// Kind of the notice about a node that is still drained for a reboot.
pub const OPEN_REBOOT_NOTICE: &str = "reboot-unfinished";

/// Defines the kinds, each with its name and the variant of [`Subject`] for its objects. Problems of the same
/// severity are displayed in the order of their kinds.
macro_rules! define_kinds {
    ($($variant:ident: $name:literal, $subject:ident;)*) => {
        /// Kind of a problem. The manual explains each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Kind] = &[$(Kind::$variant,)*];

            /// Returns the word in ids, JSON and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$variant => $name,)*
                }
            }

            fn make_subject(self, name: &str) -> Subject<'_> {
                match self {
                    $(Kind::$variant => Subject::$subject(name),)*
                }
            }
        }
    };
}

define_kinds! {
    NoLeader: "no-leader", Controller;
    QuorumLost: "quorum-lost", Controller;
    ClusterTimeWrong: "cluster-time-wrong", Controller;
    ClusterSilent: "cluster-silent", Controller;
    NoTrustedNode: "no-trusted-node", Controller;
    ControllerUnreachable: "controller-unreachable", Controller;
    ControllerTroubled: "controller-troubled", Controller;
    NodeLost: "node-lost", Node;
    NodeCopied: "node-copied", Node;
    NodeTroubled: "node-troubled", Node;
    PortTaken: "port-taken", Node;
    NodesUnreached: "nodes-unreached", Node;
    TrafficUnencrypted: "traffic-unencrypted", Node;
    NodeLimited: "node-limited", Node;
    DockerRevived: "docker-revived", Node;
    AdoptionStalled: "adoption-stalled", Node;
    AdoptionIncomplete: "adoption-incomplete", Node;
    NodeClockWrong: "node-clock-wrong", Node;
    DiskFilling: "disk-filling", Node;
    ProxyFailing: "proxy-failing", Node;
    NodeNeeded: "node-needed", Node;
    NodeRemoved: "node-removed", RemovedNode;
    RegistryUnreachable: "registry-unreachable", Registry;
    RegistryUnreplicated: "registry-unreplicated", Registry;
    RegistryDiverged: "registry-diverged", Registry;
    SourceFailing: "source-failing", Source;
    CommitFailed: "commit-failed", Source;
    CommitDelayed: "commit-delayed", Source;
    DataMissing: "data-missing", Volume;
    ImageUpdateFailing: "image-update-failing", Service;
    ServiceFailing: "service-failing", Service;
    NoNode: "no-node", Service;
    ServiceWaiting: "service-waiting", Service;
    SlowStart: "slow-start", Service;
    OutOfMemory: "out-of-memory", Service;
    UpdateStopped: "update-stopped", Service;
    UpdateRolledBack: "update-rolled-back", Service;
    SecretOutdated: "secret-outdated", Service;
    DatabaseOpen: "database-open", Service;
    RouteUnencrypted: "route-unencrypted", Service;
    JobFailed: "job-failed", Service;
    JobOverdue: "job-overdue", Service;
    ContainerFailing: "container-failing", Service;
    RouteUnusable: "route-unusable", Route;
    RouteDown: "route-down", Route;
    RouteErrors: "route-errors", Route;
    DnsFailing: "dns-failing", Host;
    CertificateFailing: "certificate-failing", Certificate;
    BackupFailing: "backup-failing", Volume;
    BackupOverdue: "backup-overdue", Volume;
    NotSaved: "not-saved", Volume;
    StandbyBehind: "standby-behind", Volume;
    StandbyLimited: "standby-limited", Volume;
    FailedOver: "failed-over", Volume;
    FailoverWaiting: "failover-waiting", Volume;
    StateBackupFailing: "state-backup-failing", Controller;
    NightlyBackupsOff: "nightly-backups-off", Controller;
    RepositoryUnusable: "repository-unusable", Node;
    DataSplit: "data-split", Volume;
    FileConflict: "file-conflict", Volume;
    PathSplit: "path-split", Service;
    NetworkSplit: "network-split", Service;
    PortsSplit: "ports-split", Service;
    TargetFailing: "target-failing", Target;
}

/// Object that has a problem, with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A controller, or all of them.
    Controller(&'a str),
    /// A node.
    Node(&'a str),
    /// A node that is no longer in the cluster.
    RemovedNode(&'a str),
    /// A registry: `HOST:PORT`.
    Registry(&'a str),
    /// A service or a standalone container: `STACK/NAME`.
    Service(&'a str),
    /// A route: `STACK/NAME`.
    Route(&'a str),
    /// A host name of a route.
    Host(&'a str),
    /// A certificate that a stack needs: `STACK/HOST`.
    Certificate(&'a str),
    /// A volume.
    Volume(&'a str),
    /// An absolute path on a node.
    Path(&'a str),
    /// A stack that is deployed from a Git repository.
    Source(&'a str),
    /// A notification channel.
    Target(&'a str),
}

impl Kind {
    /// Returns the kind with this name, or `None` if only a newer version knows it.
    #[must_use]
    pub fn parse(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Returns the id of this kind's problem of an object.
    pub(crate) fn create_id(self, name: &str) -> String {
        format!("{}:{name}", self.name())
    }

    /// Returns how long the condition must last before it is listed as a problem. Ordinary operation causes
    /// these conditions briefly, as the comments below explain.
    pub(crate) fn delay(self) -> Duration {
        match self {
            Kind::NoNode => Duration::from_secs(3),
            // The node of a new task has yet to report its directories.
            Kind::NotSaved => Duration::from_secs(3),
            Kind::ControllerUnreachable | Kind::NodesUnreached | Kind::ProxyFailing | Kind::CommitDelayed => {
                Duration::from_secs(10)
            }
            // Nodes need a few seconds to exchange their keys, and to try their tunnels.
            Kind::TrafficUnencrypted => Duration::from_secs(20),
            // The leader repeats a failed request after a few seconds.
            Kind::DnsFailing => Duration::from_secs(10),
            // The nodes of a new cluster join one after the other.
            Kind::StandbyBehind => Duration::from_secs(10),
            // An update on the standby needs additional capacity for a while.
            Kind::StandbyLimited => Duration::from_secs(5),
            // Services that change their node move one after the other.
            Kind::PortsSplit => Duration::from_secs(10),
            // A rolling update needs additional capacity for a while.
            Kind::NodeNeeded => Duration::from_secs(10),
            // This is longer than the leader remembers one connection attempt, so an agent that is stopped
            // right after its removal is not listed.
            Kind::NodeRemoved => Duration::from_secs(30),
            // A single report of the node's time can be wrong because it has waited in a queue.
            Kind::NodeClockWrong => Duration::from_secs(20),
            // The loss of a node causes a burst of errors, which stays in the route's short statistics window
            // for 15 seconds.
            Kind::RouteErrors => Duration::from_secs(25),
            Kind::BackupOverdue | Kind::SourceFailing | Kind::TargetFailing => Duration::from_secs(30),
            // A restart or an upgrade of the registry takes seconds.
            Kind::RegistryUnreachable | Kind::RegistryUnreplicated | Kind::RegistryDiverged => {
                Duration::from_secs(30)
            }
            // A new leader first makes the backup that was missed.
            Kind::StateBackupFailing => Duration::from_secs(30),
            // This is longer than the minute after which a slow start is listed, so that the slow start
            // appears as the cause.
            Kind::RouteDown => Duration::from_secs(75),
            _ => Duration::ZERO,
        }
    }

    /// Returns whether the problem follows from measurements, which a new leader does not have yet.
    pub(crate) fn is_measured(self) -> bool {
        matches!(
            self,
            Kind::DiskFilling
                | Kind::RouteErrors
                | Kind::NodeNeeded
                | Kind::NodeClockWrong
                | Kind::NodeRemoved
                | Kind::RepositoryUnusable
                | Kind::RegistryUnreachable
                | Kind::RegistryUnreplicated
                | Kind::RegistryDiverged
        )
    }
}

/// Severity of a problem. The worse severity compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It still works, but needs a person.
    Warning,
    /// Something does not work.
    Critical,
}

impl Severity {
    /// Returns the word in JSON and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// Id of a problem: `KIND:NAME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProblemId<'a> {
    /// Kind of the problem.
    pub kind: Kind,
    /// Name of the object.
    pub name: &'a str,
}

impl<'a> ProblemId<'a> {
    /// Returns `None` if the text is not an id, or if only a newer version knows its kind.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        Some(ProblemId { kind: Kind::parse(kind)?, name })
    }

    /// Returns the object that has the problem.
    #[must_use]
    pub fn subject(self) -> Subject<'a> {
        // The name of a failover is `VOLUME/SNAPSHOT`, because a volume can have several failovers.
        if self.kind == Kind::FailedOver
            && let Some((volume, _snapshot)) = self.name.split_once('/')
        {
            return self.kind.make_subject(volume);
        }
        if matches!(self.kind, Kind::DataMissing | Kind::NotSaved) && self.name.starts_with('/') {
            return Subject::Path(self.name);
        }
        self.kind.make_subject(self.name)
    }
}

/// Typed access to the fields of a problem that the API carries as text.
pub trait TypedProblem {
    /// Returns the kind, or `None` if only a newer version knows it.
    fn kind(&self) -> Option<Kind>;
    /// Returns the severity. An unknown word is a warning.
    fn severity(&self) -> Severity;
    /// Returns the id of the problem of which this problem is a consequence.
    fn cause(&self) -> Option<ProblemId<'_>>;
}

impl TypedProblem for Problem {
    fn kind(&self) -> Option<Kind> {
        Kind::parse(&self.kind)
    }

    fn severity(&self) -> Severity {
        if self.severity == Severity::Critical.name() { Severity::Critical } else { Severity::Warning }
    }

    fn cause(&self) -> Option<ProblemId<'_>> {
        ProblemId::parse(&self.cause)
    }
}

/// Returns the object of a problem, or `None` if only a newer version knows its kind.
#[must_use]
pub fn find_subject(problem: &Problem) -> Option<Subject<'_>> {
    ProblemId::parse(&problem.id).map(ProblemId::subject)
}
