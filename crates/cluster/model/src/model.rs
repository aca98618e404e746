//! Data types of the cluster: nodes, stacks, services, tasks and what they use. Plain data, with methods that
//! only read a value's own fields.
//!
//! Most modules are named after their type. The less obvious ones:
//!
//! * `template`: the settings of a service's tasks, which include `container` and `placement`
//! * `isolation`, `kernel_settings`, `hooks`, `shared_namespaces`: parts of a container's settings
//! * `standalone_container`: containers of `docker run`
//! * `allocation`: the devices and namespaces that a task got on its node
//! * `data`: where the data of a volume or an absolute path is, and who has written it
//! * `directory`: the node that has the data of a slot's bind mount
//! * `file`: secrets and configs
//! * `access`, `provider`: accounts, their rights, and the identity providers through which they log in

mod access;
mod adoption;
mod affinity;
mod allocation;
mod allowed_sources;
mod audit;
mod authority;
mod backup;
mod backup_record;
mod balance;
mod branch_preview;
mod canary;
mod certificate;
mod change_record;
mod cluster_socket;
mod console_session;
mod container;
mod controller;
mod csi;
mod data;
mod database_image;
mod default_restart;
mod delegate;
mod deleted_volume;
mod dependency;
mod deployment_message;
mod device;
mod directory;
mod drain;
mod encrypted_values;
pub mod expand;
pub mod fencing;
mod file;
mod former_copy;
mod grants;
mod hooks;
mod image_updates;
mod image_volume;
mod isolation;
mod kernel_settings;
pub mod keywords;
mod known_secrets;
mod levels;
pub mod local_name;
mod log_driver;
mod network;
mod node;
pub mod note;
mod notice;
mod notify;
mod one_off;
mod owners;
mod parameters;
mod peer_path;
mod placement;
mod project;
mod project_directory;
mod provider;
mod proxy;
mod published_port;
mod registry;
mod release;
mod restart_delay;
mod restore_point;
mod rollout;
mod scaling;
mod schedule;
mod service;
mod shared_namespaces;
mod source;
mod stack;
mod standalone_container;
mod standby;
mod stop;
mod subnet;
mod task;
mod template;
mod token;
mod trust;
pub mod update_stage;
mod volume;
mod volume_copy;
mod volume_limit;
mod volume_passwords;

pub use access::{
    AccessKind, AccessRecord, AccessRole, AccessValue, Account, AccountKind, AccountSecret, Grant, Group,
    Permit, Quota, RemovedAccount, StackPattern,
};
pub use adoption::{Adoption, AdoptionStage};
pub use affinity::{Affinity, Distance, MAX_AFFINITIES};
pub use allocation::Allocation;
pub use allowed_sources::{ALLOW_LABEL, AddressRange, AllowedSources, SourceRule};
pub use audit::{AuditEntry, AuditRecord, AuditResult, AuditServer, MAX_DETAIL_BYTES, list_names};
pub use authority::{Author, Principal};
pub use backup::{
    BackupHistory, BackupPolicy, BackupResult, BackupWarnings, ClusterRepository, CopyMode, DefaultBackups,
    REPOSITORY_SECRETS, RETENTION_RULES, RepositoryCheck, UnfinishedRestore, UnfinishedWork, can_copy_volume,
    find_pattern_policy,
};
pub use balance::{BalanceSettings, MAX_MEASURED_TASKS, MOVE_TIMEOUT, RebalanceGoal, RebalanceMove};
pub use branch_preview::{PREVIEW_MARK, find_preview_label, format_host_prefix};
pub use canary::{Canary, CanaryVerdict};
pub use certificate::{CertificateHolder, HolderRole, NewAuthority, Rotation};
pub use change_record::{ChangeRecord, FinishedChange};
pub use cluster_socket::{ROLE_LABEL, mounts_socket};
pub use console_session::ConsoleSession;
pub use container::{
    ContainerSpec, Dns, HealthCheck, HealthTest, LogConfig, Mount, MountKind, NetworkMode, Port, PortMode,
    PortRange, Propagation, Protocol, PullPolicy, Submounts, Ulimit, choose_hostname,
};
pub use controller::{ClusterInfo, Controller};
pub use csi::{
    CSI_DIR, CSI_SOCKET, CsiAttachment, CsiCopy, CsiCopyState, CsiDriver, CsiHandle, CsiObject, CsiOrigin,
    CsiPlugin, CsiRefusal, CsiRole, CsiScope, CsiSharing, CsiSpec, CsiVolume, Topology,
};
pub use data::{DataFinding, DataId, DataMount, DataObservation, DataRecord, DataWriter, MAX_DATA_WRITERS};
pub use database_image::{Numbering, find_numbering, is_database};
pub use default_restart::RestartOrigin;
pub use delegate::Delegate;
pub use deleted_volume::{
    Custody, DELETED_VOLUME_TIME, DeletedVolume, DeletedVolumeReport, DeletionNews, DeletionOrder,
};
pub use dependency::{Condition, Dependency};
pub use deployment_message::DeploymentMessage;
pub use device::{DeviceRequest, NodeDevice, WHOLE_DEVICE, choose_devices};
pub use directory::{
    DirectoryEvidence, DirectoryKey, SlotDirectory, is_program_directory, is_system_directory,
};
pub use drain::{Drain, STOP_OVERHEAD};
pub use encrypted_values::{
    ENVIRONMENT_TARGET, decode_marked_values, encode_marked_values, format_mark, insert_marked_values,
    replace_marks,
};
pub use file::{Blob, FileKind, FileSpec, FileUse, FileVersion, StoredFile};
pub use former_copy::{find_former_epoch, format_replaced_snapshot_name, format_standby_snapshot_name};
pub use hooks::{Hook, Hooks, refers_to_image};
pub use image_updates::{
    ExcludedImage, Exclusion, ImageCandidate, ImageCheckResult, ImageFindings, ImageHistory, ImageLabels,
    ImageParts, ImagePolicy, ImageSetback, ImageVariant, InstalledImage, find_program, has_same_digest,
};
pub use image_volume::{
    ImageMount, ImageVolumeScope, MAX_IMAGE_VOLUMES, find_image_volume_name, format_slot_volume_name,
    parse_slot_volume_path,
};
pub use isolation::{
    APPARMOR_DEFAULT, APPARMOR_UNCONFINED, CgroupNamespace, DeviceNode, Devices, IpcMode, Isolation,
    MASKED_PATHS, READONLY_PATHS, Seccomp, Terminal,
};
pub use kernel_settings::{BlockIo, DeviceRate, DeviceWeight, KernelSettings};
pub use known_secrets::KnownSecrets;
pub use log_driver::LogDriver;
pub use network::{
    INGRESS_NETWORK, MAX_NETWORK_PREFIX, MTU_OPTION, NETWORK_PROBLEM, Network, NetworkDriver, NetworkSpec,
    NetworkUse, parse_mtu,
};
pub use node::{
    Availability, CgroupMode, ClosedPorts, FIREWALL_TOPIC, Node, NodeDescription, NodeState, NodeStatus,
    Platform, REBOOT_LABEL, REBOOT_TOPIC, RefusedCopy, RemovedNode, SSH_LABEL, TroubleCause,
};
pub use notice::{NoticeId, NoticeKind};
pub use notify::{
    ChangeSubject, MAX_SENT_MESSAGES, MAX_WAITING_MESSAGES, Message, MessageKind, NotifyChange, NotifyTarget,
    ReportedProblem, SentMessage, Silence, TargetSpec, TargetUpdate,
};
pub use owners::{
    STACK_LABEL, STACK_LABELS, find_file_owner, find_labelled_stack, find_network_owner, find_owner,
    find_service_owner, find_volume_owner,
};
pub use parameters::{KEPT_PARAMETER_RUNS, MAX_WAITING_RUNS, Values, check_parameter_name, check_values};
pub use peer_path::PeerPath;
pub use placement::{
    Comparison, Constraint, MAX_PRIORITY, NodeProperty, PRIORITY_LABEL, Placement, Preference, Strategy,
    parse_priority,
};
pub use project::{ProjectContent, ProjectRecord};
pub use project_directory::{Binding, DirectoryMount, DirectorySpec};
pub use provider::{GITHUB_ISSUER, JOB_OWNER_CLAIMS, LoginRule, Provider};
pub use proxy::{
    AcmeSettings, ChallengeKind, DnsApi, DnsProvider, ExternalAccount, HostRecords, IssuedCertificate,
    Issuer, IssuerKey, LETS_ENCRYPT, LETS_ENCRYPT_STAGING, ProxyRecord, ProxySettings, RecordOwner,
    RecordStatus, SiteCertificate,
};
pub use published_port::{PortBinding, PublishedPort};
pub use registry::{
    DOCKER_HUB, PROBED_REPOSITORY, Registry, RegistryLogin, RegistryReplica, RegistryRoles, ReplicaReport,
    RoleGuards, WRITES_PER_EPOCH, count_writes_before, explicit_registry, image_registry, qualify_image_name,
    strip_registry,
};
pub use release::{
    Acceptance, Baseline, Progress, Release, ReleaseOrigin, ReleaseOutcome, RollbackHints, ServiceChange,
};
pub use restart_delay::{MAX_COUNTED_RESTARTS, STABLE_RUN_TIME, calculate_restart_delay};
pub use restore_point::{
    Gap, HeldService, MAX_OPTIONAL_BYTES, POINT_LIFETIME, PointData, PointStep, RESTORE_POINT_LABEL,
    RUN_IMAGE_LABEL, RestorePoint, RestoredPoint, ReturnObstacle,
};
pub use rollout::{
    FailureAction, NO_EARLIER_VERSION, Order, RollbackCause, Rollout, RolloutState, UpdateConfig,
};
pub use scaling::{Activity, ScalePolicy, ScalingChange, ScalingHistory, ScalingObstacle, count_replicas};
pub use schedule::{Execution, ExecutionState, KEPT_EXECUTIONS, Overlap, Schedule};
pub use service::{
    CONTAINER_NAME_LABEL, EndpointMode, Mode, RUN_STACK, Run, Service, ServiceName, ServiceSpec,
    TemplateVersion, TrafficPolicy, is_declared,
};
pub use shared_namespaces::SharedNamespaces;
pub use source::{
    Commit, Deployment, DeploymentState, FORGES, FormerPreview, Revision, ServiceSpecs, Source, SourceError,
    SourceSecret, SourceSpec, SourceStack, Trial, TrialPhase,
};
pub use stack::{FailedBuild, Stack, StackSpec};
pub use standalone_container::{
    ContainerHealth, ContainerPhase, ContainerRestart, ContainerState, Lifecycle,
};
pub use standby::{
    DelayCause, Failover, KEPT_PREFIX, KnownRound, LeftData, Standby, StandbyArbiter, StandbyChange,
    StandbyDelay, StandbyHistory, StandbyOrder, StandbyPhase, StandbyPolicy, StandbyStep, count_lost_seconds,
    format_kept_snapshot_name,
};
pub use stop::{Stop, Switch};
pub use subnet::{IPV6_PREFIX_LENGTH, Subnet, SubnetError, ipv6_of};
pub use task::{
    Connections, DesiredState, Exit, Hindrances, Slot, StopReason, Task, TaskMove, TaskState, TaskStatus,
};
pub use template::{Reservation, Resources, RestartCondition, RestartPolicy, TaskTemplate};
pub use token::{JoinRole, Token};
pub use trust::{TRUST_LABEL, is_labelled_trusted, is_trusted};
pub use volume::{LOCAL_DRIVER, NodeVolumes, PluginScope, Volume, VolumeMove, VolumeSpec};
pub use volume_copy::{CopyRole, VolumeCopy};
pub use volume_limit::{SIZE_OPTION, check_size_option, find_size_limit, is_directory_volume};
pub use volume_passwords::{
    MASK, has_secret_word, mask_mount_flags, mask_mount_options, mask_volume_options,
};
pub use wharf_units::strip_digest;

/// Returns whether a field has its default value. Such fields are not serialized, so that versions that do
/// not know them read the same data.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
