//! Replicated state, made of persistent maps: a copy is a few pointers, so readers and snapshots never block
//! changes. The fields are private to this module, so [`crate::handlers`] can change them only through
//! events.
//!
//! Each kind of object has a module with its queries and its `Domain`, which applies its events. The other
//! modules:
//!
//! * `domain`: applies an event; `reconcile_queue`: the services that events concern
//! * `snapshot`: writes and restores the state; `invariants`: what holds after every command
//! * `recovery`: repairs states; `time_reset`: sets the time back
//! * `silent_cluster`: a restored cluster whose original may still run
//! * `history`: events as text for users; `requests`: stored responses, which make requests idempotent
//! * `load`, `device_needs`, `dependents`: indexes
//! * `eligibility`: nodes that could run a task; `affinities`: services that are near or far from others
//! * `slot_claims`, `replaced_writers`: tasks of a slot, or with the same data, that must not run at the same
//!   time
//! * `own_files`: tasks that continue with the root filesystem of an earlier task
//! * `default_restart`: services without a restart policy that run once
//! * `stops`: services that must have no tasks for now
//! * `waits`: what a task or a service waits for; [`dependency`]: unmet conditions of `depends_on`; `needs`:
//!   services that another one needs

pub mod access;
mod activity;
mod adoptions;
mod affinities;
pub(crate) mod audit;
mod auto_traits;
mod balance;
mod certificates;
mod cluster;
pub(crate) mod cluster_repository;
mod console_sessions;
pub(crate) mod csi;
mod data;
mod default_restart;
pub mod dependency;
mod dependents;
mod device_needs;
mod directories;
pub(crate) mod domain;
pub mod eligibility;
mod files;
mod former_previews;
pub(crate) mod history;
pub mod host_paths;
mod invariants;
mod level1_snapshot;
mod load;
pub mod needs;
pub(crate) mod networks;
mod node_trust;
pub(crate) mod nodes;
pub(crate) mod notify;
mod one_off;
mod own_files;
mod own_nodes;
mod points;
mod pre_start;
mod priorities;
mod private_ports;
pub(crate) mod projects;
pub(crate) mod proxy;
mod queries;
mod reconcile_queue;
mod recovery;
pub(crate) mod redaction;
mod registries;
mod rejection;
pub(crate) mod release_limit;
mod releases;
mod remedies;
mod removed_stacks;
mod replaced_files;
mod replaced_writers;
mod requests;
mod return_scope;
pub mod route_labels;
pub mod services;
mod silent_cluster;
mod single_attempts;
mod slot_claims;
mod snapshot;
pub(crate) mod sources;
pub mod stack_specs;
mod stop_reason;
mod stops;
pub(crate) mod tasks;
mod time_reset;
pub mod volumes;
mod waits;

pub(crate) use crate::replay::wording::{
    advise_client_upgrade, advise_force, complete_advice, format_advice,
};
pub use audit::MAX_AUDIT_BYTES;
pub use certificates::KnownIdentity;
pub use csi::CsiUsers;
pub use device_needs::DeviceNeed;
pub use domain::apply;
pub use eligibility::{
    Candidate, DirectoryElsewhere, Reason, check_eligibility, check_placement_rules, find_eligible_slots,
    get_property,
};
pub(crate) use former_previews::list_unrecorded_previews;
pub use former_previews::{Cleanup, find_cleanup};
pub use history::Record;
pub use invariants::BrokenInvariant;
pub use load::NodeLoad;
pub use networks::bridges::SplitNetwork;
pub use projects::reject_missing_files;
pub use reconcile_queue::{ReconcileQueue, Scope};
pub use recovery::RecoveryController;
pub use rejection::{Absence, Rejection};
pub use remedies::{Advice, RejectionKind};
pub use requests::{Outcome, Reply};
pub use return_scope::ReturnScope;
pub use route_labels::{list_declaring_services, read_declarations, select_route_labels};
pub use silent_cluster::{ACTIVATE_COMMAND, OUTSIDE_LABEL, describe_shared_writer, parse_outside_label};
pub use slot_claims::SlotClaim;
pub use snapshot::SnapshotItem;
pub use volumes::{copies::KnownCopy, deleted::KeepObstacle, events::describe_pause, users::VolumeUsers};
pub use waits::{NodeAbsence, Obstacle, StrandedVolume, Unmet, Wait};

use crate::{
    command::{Command, Envelope},
    event::Event,
};
use access::AccessRecords;
use audit::AuditLog;
use history::History;
use imbl::{OrdMap, OrdSet};
use proxy::ProxyRecords;
use requests::StoredResponses;
use std::sync::Arc;
use wharf_model::{
    CertificateHolder, ClusterInfo, Controller, DirectoryKey, FileKind, FileVersion, HolderRole, JoinRole,
    Network, Node, ProjectContent, ProjectRecord, Protocol, Registry, RemovedNode, Service, ServiceName,
    Slot, SlotDirectory, Stack, StoredFile, Task, Token, Volume,
    ids::{ControllerId, NodeId, ServiceId, TaskId, Timestamp, VolumeId},
    level::Level,
    planted_bugs::{self, Bug},
};

/// Replicated state of the cluster, with indexes for queries.
///
/// Snapshots do not contain the indexes. They are rebuilt on reading, so that they always match their data.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(crate) level: Level,
    pub(crate) cluster: Option<ClusterInfo>,
    tokens: OrdMap<JoinRole, Token>,
    controllers: OrdMap<ControllerId, Controller>,
    pub(crate) nodes: OrdMap<NodeId, Arc<Node>>,
    /// The oldest removal first.
    pub(crate) removed_nodes: imbl::Vector<Arc<RemovedNode>>,
    pub(crate) stacks: OrdMap<Arc<str>, Arc<Stack>>,
    /// Removed stacks whose data has stayed, with their releases.
    removed_stacks: OrdMap<Arc<str>, Arc<Stack>>,
    pub(crate) services: OrdMap<ServiceId, Arc<Service>>,
    pub(crate) tasks: OrdMap<TaskId, Arc<Task>>,
    files: OrdMap<(FileKind, Arc<str>), Arc<StoredFile>>,
    /// Contents by kind, name and version.
    file_versions: OrdMap<(FileKind, Arc<str>, Arc<str>), Arc<FileVersion>>,
    /// Stacks for which files of their Compose projects have been uploaded.
    projects: OrdMap<Arc<str>, ProjectRecord>,
    /// Chunks and listings of these files, by stack and id. No inner map is empty.
    project_contents: OrdMap<Arc<str>, OrdMap<Arc<str>, Arc<ProjectContent>>>,
    pub(crate) volumes: OrdMap<Arc<str>, Arc<Volume>>,
    /// Deleted volumes that nodes still keep, by id.
    pub(crate) deleted_volumes: OrdMap<u64, Arc<wharf_model::DeletedVolume>>,
    /// Bind-mounted directories with data, each of which ties a slot to a node.
    pub(crate) directories: OrdMap<DirectoryKey, Arc<SlotDirectory>>,
    /// Records of the absolute paths that bind mounts write to.
    pub(crate) paths: OrdMap<Arc<str>, Arc<wharf_model::DataRecord>>,
    networks: OrdMap<Arc<str>, Arc<Network>>,
    pub(crate) registries: OrdMap<Arc<str>, Arc<Registry>>,
    /// Open adoptions from Docker, by node and project.
    adoptions: OrdMap<(NodeId, String), Arc<wharf_model::Adoption>>,
    /// Git repositories from which stacks are deployed.
    pub(crate) sources: OrdMap<Arc<str>, Arc<wharf_model::Source>>,
    /// Repository for the backups of the replicated state.
    pub(crate) cluster_repository: Option<Arc<wharf_model::ClusterRepository>>,
    pub(crate) access: AccessRecords,
    audit: AuditLog,
    /// Channels that get notifications.
    targets: OrdMap<Arc<str>, Arc<wharf_model::NotifyTarget>>,
    silences: imbl::Vector<Arc<wharf_model::Silence>>,
    proxy: ProxyRecords,
    /// Logins of browsers, by their hashes.
    console_sessions: OrdMap<String, Arc<wharf_model::ConsoleSession>>,
    /// Holders of certificates by role and id.
    holders: OrdMap<HolderRole, OrdMap<String, Arc<CertificateHolder>>>,
    history: History,
    pub(crate) responses: StoredResponses,
    /// Next id. Ids are never reused.
    pub(crate) next_id: u64,
    /// Highest id that a volume has got.
    pub(crate) last_volume_id: Option<VolumeId>,
    /// Latest time of all commands.
    pub(crate) now: Timestamp,

    // The indexes.
    node_names: OrdMap<Arc<str>, NodeId>,
    /// Nodes on which an admin allows the socket of the cluster's endpoint.
    socket_nodes: OrdSet<NodeId>,
    /// Nodes that an admin has explicitly trusted.
    trusted_nodes: OrdSet<NodeId>,
    /// Public keys of WireGuard, each with its node.
    wireguard_keys: OrdSet<(Arc<str>, NodeId)>,
    service_names: OrdMap<ServiceName, ServiceId>,
    /// Services that are being removed. New services may already have their names.
    removing_services: OrdSet<(ServiceName, ServiceId)>,
    /// Services with a template that has other mounts than their spec, by stack.
    remounted_services: OrdSet<(Arc<str>, ServiceId)>,
    /// Tasks by slot. One set for all slots, because most slots have one task, and a set for each would need
    /// more memory than the task.
    slots: OrdSet<(ServiceId, Slot, TaskId)>,
    loads: OrdMap<NodeId, NodeLoad>,
    /// Numbers of the tasks in `loads` that use devices, by what they need.
    device_needs: OrdMap<DeviceNeed, u64>,
    /// Pairs of a volume and a node that reported data of it.
    volume_holders: OrdSet<(Arc<str>, NodeId)>,
    /// Pairs of a volume and a deleted volume whose data it is to get. Usually empty.
    returning_volumes: OrdSet<(Arc<str>, u64)>,
    /// Pairs of a stack and data that one of its services has written.
    written_data: OrdSet<(Arc<str>, wharf_model::DataId)>,
    /// Pairs of a service, which need not exist, and one of its image volumes.
    image_volume_names: OrdSet<(ServiceName, Arc<str>)>,
    /// Directories in `directories`, by their normalized path.
    path_directories: OrdSet<(Arc<str>, DirectoryKey)>,
    /// Directories in `directories`, by their node.
    node_directories: OrdSet<(NodeId, DirectoryKey)>,
    /// Ports that are published on every node now, with their services.
    published_ports: OrdSet<(u16, Protocol, ServiceId)>,
    /// Pairs of a service and another service that depends on it.
    dependents: OrdSet<(ServiceName, ServiceName)>,
    /// Services that have an affinity, by the name of the service that it is about. Usually empty.
    affinity_owners: OrdMap<ServiceName, OrdSet<ServiceId>>,
    /// Services whose priority is not 0, with the priority. Usually empty.
    priorities: OrdSet<(i32, ServiceId)>,
    /// Tasks that lost their slots with their nodes. Usually empty.
    lost_tasks: OrdSet<TaskId>,
    /// Wanted tasks without a node, by service and template version. The scheduler decides for each group at
    /// once.
    unplaced_tasks: OrdMap<(ServiceId, u64), OrdSet<TaskId>>,
}

impl State {
    /// Advances the time, applies the events that `handle` derives from the command, and records the outcome.
    pub(crate) fn execute_with(
        &mut self,
        envelope: &Envelope,
        handle: fn(&State, &Command) -> Result<Vec<Event>, Rejection>,
    ) -> (Outcome, Vec<Event>) {
        self.now = self.now.max(envelope.at);
        // A repeated request gets its stored outcome, and is not applied again.
        if let Some(request) = envelope.request
            && let Some(outcome) = self.responses.outcome(request)
            // Tests activate this bug to prove that the simulation detects it.
            && !planted_bugs::is_active(Bug::RequestsForgotten)
        {
            return (outcome.clone(), Vec::new());
        }
        let (outcome, events) = match handle(self, &envelope.command) {
            Ok(events) => {
                for event in &events {
                    apply(self, event);
                }
                (Ok(Reply::of(self, &envelope.command, &events)), events)
            }
            Err(rejected) => (Err(rejected), Vec::new()),
        };
        if let Some(entry) = &envelope.audit {
            let completed = self.name_releases(entry, &events);
            self.audit.push_outcome(self.now, &completed, &outcome);
            releases::record_author(self, &events, &entry.user);
        }
        if let Some(request) = envelope.request {
            let stored = outcome.as_ref().copied().map_err(|rejection| rejection.plain().clone());
            self.responses.record(request, self.now, stored);
            crate::replay::applied_events::expire_more_responses(self);
        }
        (outcome, events)
    }
}
