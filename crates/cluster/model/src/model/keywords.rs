//! Keywords that stand for the values of enums in messages, in Compose files and in output.

use super::{
    AccessKind, AccessRole, AccountKind, Activity, AuditResult, Availability, CgroupMode, CgroupNamespace,
    Condition, ContainerHealth, ContainerPhase, ContainerRestart, CopyMode, CsiRole, CsiScope, CsiSharing,
    DeploymentState, DesiredState, Distance, EndpointMode, ExecutionState, FailureAction, FileKind,
    HolderRole, IpcMode, JoinRole, LogDriver, MessageKind, NetworkDriver, NetworkMode, NodeState, Order,
    Overlap, PeerPath, PluginScope, PortMode, Propagation, Protocol, PullPolicy, RebalanceGoal,
    RestartCondition, RestartOrigin, RolloutState, Strategy, Submounts, TaskState, TrafficPolicy,
    TroubleCause,
};
use std::fmt;

/// Enum whose values have keywords. They are also its format for `Display`.
pub trait Keyword: Sized + Clone + PartialEq + 'static {
    /// Value of an empty text; `None` if the text must not be empty.
    const DEFAULT: Option<Self>;
    /// All keywords with their values.
    const KEYWORDS: &'static [(&'static str, Self)];

    /// Returns the keyword of this value.
    fn keyword(&self) -> &'static str {
        Self::KEYWORDS.iter().find(|(_, value)| value == self).map_or("", |(keyword, _)| keyword)
    }

    /// Returns the value of a keyword, or `None` if this version does not know the keyword.
    #[must_use]
    fn from_keyword(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Self::DEFAULT;
        }
        Self::KEYWORDS.iter().find(|(keyword, _)| *keyword == text).map(|(_, value)| value.clone())
    }
}

/// Implements `Keyword` and `Display` for an enum. The arguments are the type, the value of an empty text,
/// and each value with its keyword.
macro_rules! keywords {
    ($type:ty, $default:expr, $($value:expr => $keyword:literal),+ $(,)?) => {
        impl Keyword for $type {
            const DEFAULT: Option<Self> = $default;
            const KEYWORDS: &'static [(&'static str, Self)] = &[$(($keyword, $value)),+];
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.keyword())
            }
        }
    };
}

keywords!(
    AuditResult, None,
    AuditResult::Done => "done", AuditResult::Allowed => "allowed", AuditResult::Refused => "refused",
    AuditResult::NotFound => "not-found", AuditResult::Conflict => "conflict", AuditResult::Failed => "failed",
);
keywords!(
    Activity, None,
    Activity::Stopped => "stopped", Activity::Asleep => "asleep", Activity::Waking => "waking",
    Activity::Running => "running",
);
keywords!(Distance, None, Distance::Near => "near", Distance::Far => "far");
keywords!(
    RebalanceGoal, None,
    RebalanceGoal::Memory => "memory", RebalanceGoal::Spread => "spread", RebalanceGoal::Load => "load",
);
keywords!(
    HolderRole, None,
    HolderRole::Controller => "controller", HolderRole::Agent => "agent", HolderRole::Registry => "registry",
    HolderRole::Admin => "admin", HolderRole::User => "user",
);
keywords!(
    MessageKind, None,
    MessageKind::Critical => "critical", MessageKind::Warning => "warning", MessageKind::Resolved => "resolved",
    MessageKind::Deployment => "deployment", MessageKind::Test => "test",
);
keywords!(Protocol, Some(Protocol::Tcp), Protocol::Tcp => "tcp", Protocol::Udp => "udp");
keywords!(
    NetworkMode, Some(NetworkMode::Bridge),
    NetworkMode::Bridge => "bridge", NetworkMode::Host => "host", NetworkMode::None => "none",
);
keywords!(
    NetworkDriver, Some(NetworkDriver::Overlay),
    NetworkDriver::Overlay => "overlay", NetworkDriver::Bridge => "bridge", NetworkDriver::Cni => "cni",
);
keywords!(
    PeerPath, Some(PeerPath::Plain),
    PeerPath::Plain => "plain", PeerPath::Direct => "direct", PeerPath::Outward => "outward", PeerPath::Inward => "inward",
    PeerPath::Relayed => "relayed", PeerPath::Relay => "relay", PeerPath::Client => "client",
);
keywords!(CopyMode, None, CopyMode::Pause => "pause", CopyMode::Stop => "stop", CopyMode::Run => "run");
keywords!(
    CsiRole, Some(CsiRole::All),
    CsiRole::All => "all", CsiRole::Node => "node", CsiRole::Controller => "controller",
);
keywords!(CsiScope, Some(CsiScope::Single), CsiScope::Single => "single", CsiScope::Multi => "multi");
keywords!(
    CsiSharing, Some(CsiSharing::All),
    CsiSharing::All => "all", CsiSharing::None => "none", CsiSharing::ReadOnly => "readonly",
    CsiSharing::OneWriter => "onewriter",
);
keywords!(PluginScope, Some(PluginScope::Local), PluginScope::Local => "local", PluginScope::Global => "global");
keywords!(
    Overlap, Some(Overlap::Skip),
    Overlap::Skip => "skip", Overlap::Wait => "wait", Overlap::Replace => "replace",
);
keywords!(
    ExecutionState, None,
    ExecutionState::Running => "running", ExecutionState::Complete => "complete", ExecutionState::Failed => "failed",
    ExecutionState::Replaced => "replaced", ExecutionState::Skipped => "skipped",
    ExecutionState::Waiting => "waiting", ExecutionState::Cancelled => "cancelled",
);
keywords!(
    DeploymentState, None,
    DeploymentState::Preparing => "preparing", DeploymentState::Waiting => "waiting",
    DeploymentState::Deploying => "deploying", DeploymentState::Deployed => "deployed",
    DeploymentState::Unchanged => "unchanged", DeploymentState::Failed => "failed",
    DeploymentState::RolledBack => "rolled-back", DeploymentState::Superseded => "superseded",
);
keywords!(PortMode, Some(PortMode::Host), PortMode::Host => "host", PortMode::Ingress => "ingress");
// The values of Compose's `bind.recursive`.
keywords!(
    Submounts, Some(Submounts::Included),
    Submounts::Included => "enabled", Submounts::Excluded => "disabled", Submounts::Writable => "writable",
    Submounts::ReadOnly => "readonly",
);
keywords!(
    IpcMode, Some(IpcMode::Private),
    IpcMode::Private => "private", IpcMode::Host => "host", IpcMode::None => "none",
);
keywords!(
    CgroupNamespace, Some(CgroupNamespace::Default),
    CgroupNamespace::Default => "", CgroupNamespace::Private => "private", CgroupNamespace::Host => "host",
);
keywords!(
    PullPolicy, Some(PullPolicy::Missing),
    PullPolicy::Missing => "missing", PullPolicy::Always => "always", PullPolicy::Never => "never",
);
keywords!(
    EndpointMode, Some(EndpointMode::Vip),
    EndpointMode::Vip => "vip", EndpointMode::Dnsrr => "dnsrr",
);
keywords!(
    TrafficPolicy, Some(TrafficPolicy::Cluster),
    TrafficPolicy::Cluster => "cluster", TrafficPolicy::Local => "local", TrafficPolicy::Near => "near",
);
keywords!(
    RestartCondition, Some(RestartCondition::Any),
    RestartCondition::None => "none", RestartCondition::OnFailure => "on-failure", RestartCondition::Any => "any",
);
keywords!(
    RestartOrigin, Some(RestartOrigin::Unknown),
    RestartOrigin::Unknown => "", RestartOrigin::File => "file", RestartOrigin::Default => "default",
);
keywords!(
    Condition, Some(Condition::Started),
    Condition::Started => "started", Condition::Healthy => "healthy", Condition::Completed => "completed",
);
// Restart policy of containers of `docker run`. Tasks of services have a `RestartCondition`.
keywords!(
    ContainerRestart, Some(ContainerRestart::No),
    ContainerRestart::No => "no", ContainerRestart::Always => "always",
    ContainerRestart::UnlessStopped => "unless-stopped", ContainerRestart::OnFailure => "on-failure",
);
keywords!(
    ContainerPhase, None,
    ContainerPhase::Created => "created", ContainerPhase::Running => "running",
    ContainerPhase::Restarting => "restarting", ContainerPhase::Exited => "exited",
);
keywords!(
    ContainerHealth, None,
    ContainerHealth::Starting => "starting", ContainerHealth::Healthy => "healthy",
    ContainerHealth::Unhealthy => "unhealthy",
);
keywords!(FileKind, None, FileKind::Secret => "secret", FileKind::Config => "config");
keywords!(
    Strategy, Some(Strategy::Spread),
    Strategy::Spread => "spread", Strategy::Binpack => "binpack",
);
keywords!(
    FailureAction, Some(FailureAction::Pause),
    FailureAction::Pause => "pause", FailureAction::Continue => "continue", FailureAction::Rollback => "rollback",
);
keywords!(
    Order, Some(Order::StopFirst),
    Order::StopFirst => "stop-first", Order::StartFirst => "start-first",
);
keywords!(
    CgroupMode, Some(CgroupMode::None),
    CgroupMode::None => "none", CgroupMode::V1 => "v1", CgroupMode::V2 => "v2", CgroupMode::Hybrid => "hybrid",
);
keywords!(
    Availability, None,
    Availability::Active => "active", Availability::Cordoned => "cordoned", Availability::Drained => "drained",
);
keywords!(
    TaskState, None,
    TaskState::New => "new", TaskState::Pending => "pending", TaskState::Assigned => "assigned",
    TaskState::Accepted => "accepted", TaskState::Preparing => "preparing", TaskState::Ready => "ready",
    TaskState::Starting => "starting", TaskState::Running => "running", TaskState::Complete => "complete",
    TaskState::Failed => "failed", TaskState::Rejected => "rejected", TaskState::Shutdown => "shutdown",
    TaskState::Orphaned => "orphaned",
);
keywords!(
    LogDriver, None,
    LogDriver::JsonFile => "json-file", LogDriver::Local => "local", LogDriver::Journald => "journald",
    LogDriver::Syslog => "syslog", LogDriver::Fluentd => "fluentd", LogDriver::Gelf => "gelf", LogDriver::Loki => "loki",
    LogDriver::None => "none",
);
keywords!(
    DesiredState, None,
    DesiredState::Ready => "ready", DesiredState::Running => "running",
    DesiredState::Shutdown => "shutdown", DesiredState::Remove => "remove",
);
keywords!(
    JoinRole, None,
    JoinRole::Agent => "agent", JoinRole::Controller => "controller", JoinRole::Registry => "registry",
);
keywords!(
    TroubleCause, None,
    TroubleCause::Disk => "disk", TroubleCause::Database => "database", TroubleCause::Network => "network",
);
keywords!(
    NodeState, None,
    NodeState::Unknown => "unknown", NodeState::Ready => "ready", NodeState::Down => "down",
);
keywords!(
    super::ReleaseOrigin, None,
    Self::Existing => "existing", Self::Apply => "apply", Self::Service => "service", Self::Restart => "restart",
    Self::Commit => "commit", Self::Image => "image", Self::Undo => "undo", Self::Rollback => "rollback",
    Self::Removal => "down",
);
keywords!(
    super::ReleaseOutcome, None,
    Self::Open => "open", Self::Good => "good", Self::Superseded => "superseded", Self::Failed => "failed",
    Self::RolledBack => "rolled back", Self::Undone => "undone",
);
keywords!(
    super::Progress, None,
    Self::Waiting => "waiting", Self::Started => "started", Self::Failed => "failed", Self::Done => "done",
);
keywords!(
    RolloutState, None,
    RolloutState::Updating => "updating", RolloutState::Paused => "paused", RolloutState::Completed => "completed",
    RolloutState::RollingBack => "rolling back", RolloutState::RollbackPaused => "rollback paused",
    RolloutState::RolledBack => "rolled back",
);
keywords!(
    Propagation, None,
    Propagation::Private => "private", Propagation::Rprivate => "rprivate", Propagation::Shared => "shared",
    Propagation::Rshared => "rshared", Propagation::Slave => "slave", Propagation::Rslave => "rslave",
);
keywords!(
    AccessRole, None,
    AccessRole::View => "view", AccessRole::Operate => "operate", AccessRole::Deploy => "deploy", AccessRole::Admin => "admin",
);
keywords!(
    AccessKind, None,
    AccessKind::Account => "account", AccessKind::Group => "group", AccessKind::Permit => "permit",
    AccessKind::Quota => "quota", AccessKind::Provider => "provider",
);
keywords!(AccountKind, None, AccountKind::User => "user", AccountKind::Token => "token", AccountKind::Login => "login");
