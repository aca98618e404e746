//! Events: the effects of commands. Applying an event cannot fail and needs no decision.
//!
//! In the comments, a *source* is a Git repository from which the cluster deploys a stack, and an *execution*
//! is one start of a job that has a schedule or parameters.

use crate::command::TaskReport;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};
use wharf_model::{
    AccessKind, AccessRecord, Allocation, AuditEntry, AuditServer, Availability, BackupResult, Blob,
    CertificateHolder, ClusterInfo, Controller, CsiVolume, DesiredState, DirectoryEvidence, DirectoryKey,
    Execution, FileKind, Issuer, JoinRole, NetworkSpec, Node, NodeDescription, NodeState, ProxyRecord,
    Registry, Rollout, Rotation, ServiceName, ServiceSpec, Slot, Subnet, TaskMove, Token, VolumeMove,
    VolumeSpec,
    ids::{ControllerId, NodeId, ServiceId, TaskId, Timestamp},
    level::Level,
};

/// Change of the state. An event contains everything that is needed to apply it, except the time, which is
/// the command's. Controllers store and exchange only commands, and each one creates the same events from
/// them.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the fields are named after what they hold")]
pub enum Event {
    /// The cluster was created.
    ClusterInitialized { info: ClusterInfo },
    /// A role has a new join token.
    TokenRotated { role: JoinRole, token: Token },
    /// The feature level of the cluster was raised.
    LevelRaised { level: Level },
    /// The cluster's time was set back.
    TimeSetBack { from: Timestamp, to: Timestamp },
    /// A restored cluster may act on the outside world from now on.
    ClusterActivated,
    /// A controller was added, or its address or right to vote changed.
    ControllerRecorded { controller: Controller },
    /// A controller was removed.
    ControllerRemoved { controller: ControllerId },

    /// An account, a group, a permit, a quota or a provider was created or changed.
    AccessStored { record: Arc<AccessRecord> },
    /// Such a record was removed. `is_direct` is false for a login that ends with a change of its provider.
    AccessRemoved { kind: AccessKind, name: Arc<str>, is_direct: bool },

    /// An entry that belongs to no command was added to the audit log.
    AuditRecorded { entry: Box<AuditEntry> },
    /// The server for the audit log was changed, or has accepted more entries.
    AuditServerSet { server: Option<Arc<AuditServer>> },
    /// A notification channel was added, or its settings or queued notifications have changed.
    TargetRecorded { target: Arc<wharf_model::NotifyTarget> },
    /// A notification channel was removed.
    TargetRemoved { name: Arc<str> },
    /// The silences have changed. These are all that have not ended.
    SilencesSet { silences: Vec<Arc<wharf_model::Silence>> },
    /// The settings, a certificate or a key of the proxies were stored.
    ProxyRecordStored { record: ProxyRecord },
    /// A certificate for host names was removed.
    SiteCertificateRemoved { issuer: Issuer, name: Arc<str> },
    /// The record of an identity that holds a certificate was created or changed.
    HolderRecorded { holder: Arc<CertificateHolder> },
    /// A rotation of the certificate authority began.
    RotationStarted { rotation: Box<Rotation> },
    /// The new authority has replaced the old one.
    RotationFinished,

    /// A source was added, or anything in it has changed.
    SourceRecorded { source: Arc<wharf_model::Source> },
    /// A source was removed.
    SourceRemoved { name: Arc<str> },
    /// A deployment of a source has another state. The `SourceRecorded` before this event contains it.
    DeploymentChanged { source: Arc<str>, stack: Arc<str>, deployment: Arc<wharf_model::Deployment> },

    /// A stack was created or changed.
    StackUpdated { stack: Arc<str>, volumes: BTreeMap<String, VolumeSpec> },
    /// A stack was removed.
    StackRemoved { stack: Arc<str> },
    /// A change of a stack began. The events of its services follow.
    ReleaseBegan { stack: Arc<str>, release: Arc<wharf_model::Release> },
    /// Services have made progress in releases, whose outcomes follow from that.
    ReleaseProgressed { stack: Arc<str>, reports: Vec<crate::command::ProgressReport> },
    /// A release has failed, or was taken back.
    ReleaseEnded { stack: Arc<str>, number: u64, outcome: wharf_model::ReleaseOutcome, reason: String },
    /// A user has accepted a rollback that removed a failed new service.
    ReleaseAccepted { stack: Arc<str>, number: u64 },
    /// A release has got a restore point, or that has changed.
    PointChanged { stack: Arc<str>, number: u64, point: Arc<wharf_model::RestorePoint> },
    /// A service was created.
    ServiceCreated { id: ServiceId, name: ServiceName, spec: Arc<ServiceSpec> },
    /// The spec of a service changed. Its tasks should run `template_version`. If that is another version
    /// than before, `rollout` contains the reason.
    ServiceUpdated {
        id: ServiceId,
        spec: Arc<ServiceSpec>,
        template_version: u64,
        rollout: Option<NewRollout>,
    },
    /// A standalone container was renamed. `spec` has the new name in place of the old one.
    ServiceRenamed { id: ServiceId, name: ServiceName, spec: Arc<ServiceSpec> },
    /// The removal of a service started. It ends when its tasks have ended. `volumes` is true if its
    /// anonymous volumes are removed then.
    ServiceRemoving { id: ServiceId, volumes: bool },
    /// A person has stopped a service, or has started it (`None`).
    ServiceSwitched { id: ServiceId, stop: Option<wharf_model::Stop> },
    /// A service was removed.
    ServiceRemoved { id: ServiceId },
    /// The state of a rollout changed.
    RolloutChanged { id: ServiceId, rollout: Rollout },
    /// A job is not to run, because a rollback has only restored it. An earlier event of the same command has
    /// created or updated the job.
    RunSkipped { id: ServiceId },
    /// A user's undo has restored the current template of a service, so that user is its author now.
    TemplateCredited { id: ServiceId, author: wharf_model::Author },
    /// A stack was applied with the version to which an automatic rollback has returned this service.
    RollbackAccepted { id: ServiceId },
    /// The file of a service has lost its `failure_action` (`is_default`), or has got one.
    DefaultRollbackSet { id: ServiceId, is_default: bool },
    /// The file of a service has begun or ceased to name the digest of its image.
    ImagePinSet { id: ServiceId, is_pinned: bool },
    /// A client has applied a service without telling whether its file names the digest.
    ImagePinHidden { service: ServiceName },
    /// An execution of a job has started, has ended or was skipped.
    ExecutionRecorded { id: ServiceId, execution: Execution },
    /// The reason why tasks of a template version have no node changed. `is_wait` is true if they only wait
    /// for a dependency.
    UnplacedExplained { id: ServiceId, template_version: u64, reason: Option<Arc<str>>, is_wait: bool },

    /// The cluster has changed the number of a service's tasks because of its load.
    ServiceScaled { id: ServiceId, replicas: u32, reason: Arc<str> },
    /// The reason why this number does not follow the load, or why the service is awake, has changed.
    ScalingExplained { id: ServiceId, obstacle: Option<wharf_model::ScalingObstacle>, awake_reason: String },

    /// A check for new images, or an update by the cluster, was recorded.
    ImageHistoryChanged { id: ServiceId, history: Arc<wharf_model::ImageHistory> },
    /// An admin has chosen which labels make services follow new images.
    ImageLabelsSet { labels: Option<Arc<wharf_model::ImageLabels>> },

    /// A new task is the successor of a task that a rebalancing moves to another node.
    TaskRebalancing { id: TaskId, step: wharf_model::RebalanceMove },
    /// An admin has chosen what the cluster does by itself about the load of its nodes.
    BalanceSet { settings: wharf_model::BalanceSettings },

    /// An admin has begun to take a project over from Docker, or has moved on to another stage.
    AdoptionRecorded { adoption: Arc<wharf_model::Adoption> },
    /// An adoption is finished or undone, or its node was removed.
    AdoptionEnded { node: NodeId, project: String },

    /// A browser has logged in to the console, or a link for that was created.
    ConsoleSessionOpened { session: Arc<wharf_model::ConsoleSession> },
    /// Such a login or link has ended.
    ConsoleSessionEnded { hash: String },

    /// A node joined.
    NodeRegistered { node: Node },
    /// A node was removed.
    NodeRemoved { node: NodeId },
    /// A node was renamed.
    NodeRenamed { node: NodeId, name: String },
    /// The refused copies of a node's machine changed.
    NodeCopiesSet { node: NodeId, copies: Vec<wharf_model::RefusedCopy> },
    /// A node's agent sent a new description.
    NodeDescribed { node: NodeId, description: Arc<NodeDescription> },
    /// The connection state of a node, or its message, changed.
    NodeStateChanged { node: NodeId, state: NodeState, message: String },
    /// The availability of a node changed, or its drain is no longer paced.
    AvailabilityChanged { node: NodeId, availability: Availability, is_paced: bool },
    /// The labels of a node changed.
    NodeLabelled { node: NodeId, labels: BTreeMap<String, String> },

    /// The content or labels of a secret or config were stored. `data` is `None` if the state already has
    /// this version.
    FileStored {
        kind: FileKind,
        name: Arc<str>,
        stack: Option<Arc<str>>,
        labels: BTreeMap<String, String>,
        version: Arc<str>,
        data: Option<Blob>,
        size: u64,
    },
    /// A version of the content of a secret or config was deleted, because nothing uses this version.
    FilePruned { kind: FileKind, name: Arc<str>, version: Arc<str> },
    /// A secret or config was removed.
    FileRemoved { kind: FileKind, name: Arc<str> },
    /// A stack got new chunks and listings of files.
    ProjectContentsStored { stack: Arc<str>, contents: Vec<(Arc<str>, Arc<wharf_model::ProjectContent>)> },
    /// A stack was applied from this version of its project, or without a project if it is empty.
    ProjectApplied { stack: Arc<str>, version: String },
    /// The id of the key that encrypts secrets was set.
    VaultSet { id: Arc<str> },
    /// The range for the subnets of new networks was changed.
    SubnetPoolSet { pool: wharf_model::Subnet },
    /// The addresses of the nodes whose network is private were changed.
    PrivateRangesSet { ranges: Vec<wharf_model::AddressRange> },
    /// A node keeps its plain tunnels to these nodes until the encrypted ones work.
    PlainPeersAdded { node: NodeId, peers: Vec<NodeId> },
    /// The encrypted tunnels between a node and these nodes have worked.
    PlainPeersRemoved { node: NodeId, peers: Vec<NodeId> },

    /// A volume was created, or its declared settings changed.
    VolumeRecorded { name: Arc<str>, stack: Option<Arc<str>>, spec: VolumeSpec },
    /// A volume is now on a node.
    VolumePlaced { name: Arc<str>, node: NodeId },
    /// A volume is on a node because a task was placed there. No task has started with it yet.
    VolumeReserved { name: Arc<str>, node: NodeId },
    /// The first task has started with a volume on a node.
    VolumeUsed { name: Arc<str>, node: NodeId },
    /// The data of a volume has vanished on its node, or is back.
    VolumeMissing { name: Arc<str>, node: NodeId, is_missing: bool },
    /// The removal of a volume started. It ends when its nodes have deleted the data.
    VolumeRemoving { name: Arc<str> },
    /// A node deleted its data of a volume that is being removed, or another node has replaced it and has the
    /// data.
    VolumeDeletedOnNode { name: Arc<str>, node: NodeId },
    /// A volume was removed.
    VolumeRemoved { name: Arc<str> },
    /// The record of a deleted volume is new or has changed. Without nodes, it ends.
    DeletedVolumeChanged { record: Arc<wharf_model::DeletedVolume>, news: Option<wharf_model::DeletionNews> },
    /// A deleted volume is a volume again.
    VolumeUndeleted { volume: Arc<wharf_model::Volume> },
    /// The agent of a node has turned out to keep deleted volumes, or to erase them at once.
    DeletionSupportChanged { node: NodeId, keeps_deleted: bool },
    /// A node reported the volumes that it has data of. `held` is `None` if its agent does not report them.
    VolumesReported { node: NodeId, held: Option<Arc<BTreeSet<Arc<str>>>> },
    /// A node reported data of an unknown volume.
    VolumeFound { name: Arc<str>, node: NodeId },
    /// A volume is no longer on a node. Its data may still be there.
    VolumeUnplaced { name: Arc<str>, node: NodeId },
    /// A node has to delete its data under a volume's name, or only the data that the move with the number
    /// `copied_by_move` copied.
    VolumeDeletionRequested { name: Arc<str>, node: NodeId, copied_by_move: Option<u64> },
    /// A node deleted its data under a volume's name.
    VolumeDeletionConfirmed { name: Arc<str>, node: NodeId },
    /// A node reported the files of a volume that both the project and a container have changed. `paths`
    /// replaces the node's earlier list.
    VolumeConflictsChanged { name: Arc<str>, node: NodeId, paths: Vec<String> },
    /// A volume became the image volume of a slot, its mount changed, or it ceased to be an image volume.
    ImageMountChanged { name: Arc<str>, mount: Option<Arc<wharf_model::ImageMount>> },
    /// The move of a volume started or ended.
    VolumeMoving { name: Arc<str>, moving: Option<VolumeMove> },
    /// A hold, during which no task may use the volume, started or ended.
    VolumeHeld { name: Arc<str>, hold: Option<u64> },
    /// A volume has joined or left a unit (volumes that are copied to a standby node together), or the record
    /// of its unit has changed.
    StandbyChanged { name: Arc<str>, standby: Option<Arc<wharf_model::Standby>> },
    /// The standby node of a volume has taken over from the node `from`. `failover` is `None` if no data was
    /// lost.
    StandbyPromoted { name: Arc<str>, from: NodeId, failover: Option<Arc<wharf_model::Failover>> },
    /// A node has reported other copies of a volume than before.
    VolumeCopiesReported { name: Arc<str>, node: NodeId, copies: Vec<wharf_model::VolumeCopy> },
    /// A volume of a CSI driver has got its first task, or its record has changed.
    CsiVolumeChanged { name: Arc<str>, csi: Arc<CsiVolume> },
    /// A backup of a volume was made, or has failed.
    BackupRecorded { name: Arc<str>, due: Option<Timestamp>, result: BackupResult },
    /// The default backups of a volume outlast the admin's service that has had it.
    AdminBackupsKept { name: Arc<str> },
    /// A volume that an earlier event has recorded stands in for its host path.
    StandInCreated { name: Arc<str> },
    /// A node has found why the default backups leave out a host path, or no such reason.
    PathMeasured { path: Arc<str>, node: NodeId, omission: String },
    /// Work with a volume that outlives a leader has begun or ended.
    UnfinishedWorkChanged { name: Arc<str>, work: Option<Arc<wharf_model::UnfinishedWork>> },
    /// A repository has got a backup of a volume.
    RepositoryUsed { name: Arc<str>, location: String },
    /// The repository of a volume was checked.
    RepositoryChecked { name: Arc<str>, check: wharf_model::RepositoryCheck },
    /// The report of a task has news about its data on a node.
    DataObserved { data: wharf_model::DataId, node: NodeId, observation: wharf_model::DataObservation },
    /// A person has accepted what a node has in place of missing data.
    DataAccepted { data: wharf_model::DataId, node: NodeId, number: u64 },
    /// A person has dismissed a notice.
    NoticeDismissed { id: wharf_model::NoticeId },
    /// The builds of a client for a stack have ended.
    BuildReported { stack: Arc<str>, failure: Option<Arc<wharf_model::FailedBuild>> },
    /// The backups of a volume were paused, or go on.
    BackupsPaused { name: Arc<str>, paused: bool },
    /// The directory of a bind mount on a node now belongs to a slot, or the evidence for this has changed.
    DirectoryAssigned { key: DirectoryKey, node: NodeId, evidence: DirectoryEvidence },
    /// A directory belongs to a slot no longer. Its data stays.
    DirectoryReleased { key: DirectoryKey },

    /// A network was created, or its declared settings changed.
    NetworkRecorded { name: Arc<str>, stack: Option<Arc<str>>, spec: NetworkSpec, vni: u32, subnet: Subnet },
    /// A node got a subnet of a network.
    NodeSubnetAssigned { name: Arc<str>, node: NodeId, subnet: Subnet },
    /// A node lost its subnet of a network.
    NodeSubnetReleased { name: Arc<str>, node: NodeId },
    /// A service got an address in a network.
    NetworkJoined { name: Arc<str>, service: ServiceId, address: Ipv4Addr },
    /// A service left a network.
    NetworkLeft { name: Arc<str>, service: ServiceId },
    /// A network will be removed together with its last service.
    NetworkRemoving { name: Arc<str> },
    /// A network was removed.
    NetworkRemoved { name: Arc<str> },
    /// The settings or credentials of a registry changed.
    RegistryRecorded { registry: Arc<Registry> },
    /// All settings of a registry were deleted.
    RegistryRemoved { host: Arc<str> },
    /// The cluster has got another repository for backups, or none.
    ClusterRepositorySet { repository: Option<Arc<wharf_model::ClusterRepository>> },
    /// A backup of the state has ended. `node` has stored a good one.
    StateBackupRecorded { due: Option<Timestamp>, result: BackupResult, node: Option<NodeId> },

    /// A task was created. It starts at `hold_until` at the earliest.
    TaskCreated {
        id: TaskId,
        service: ServiceId,
        slot: Slot,
        template_version: u64,
        desired: DesiredState,
        hold_until: Option<Timestamp>,
    },
    /// The scheduler found no node for a task.
    TaskPending { id: TaskId },
    /// A task was assigned to a node.
    TaskPlaced { id: TaskId, node: NodeId, allocation: Option<Arc<Allocation>> },
    /// The move of a task to another node started, or ended without success.
    TaskMoving { id: TaskId, moving: Option<Arc<TaskMove>> },
    /// A running task is on another node now.
    TaskMoved { id: TaskId, node: NodeId },
    /// The desired state of a task changed.
    TaskDesired { id: TaskId, desired: DesiredState },
    /// A task was asked to stop because the service `by` has a higher priority.
    TaskPreempted { id: TaskId, by: ServiceId },
    /// Other tasks stop on a node to free capacity for this task.
    CapacityClaimed { id: TaskId, node: NodeId },
    /// A task lost its slot together with its node, or got it back.
    TaskLost { id: TaskId, lost: bool },
    /// An agent reported the state of a task.
    TaskReported { report: TaskReport },
    /// A task ended without a report of its agent: its node has left or is down (`orphaned`), or the task
    /// never had a node.
    TaskEnded { id: TaskId, orphaned: bool, message: Arc<str> },
    /// A running task joined a network. `names` are the names that only this task has there, and `address` is
    /// its fixed address.
    TaskConnected { id: TaskId, network: Arc<str>, names: Vec<String>, address: Option<Ipv4Addr> },
    /// A running task left a network.
    TaskDisconnected { id: TaskId, network: Arc<str> },
    /// The record of a task was deleted.
    TaskRemoved { id: TaskId },
}

/// Reason why a service's tasks should run another template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewRollout {
    /// A user changed or restarted the service, or a service that it depends on.
    Update,
    /// An update failed, or a user undid it.
    Rollback,
}
