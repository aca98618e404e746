//! Snapshots: the state as a sequence of items, so that neither writing nor reading needs a second copy in
//! memory.

use super::{
    State,
    access::{self, AccessRecords},
    audit::{self, AuditLog},
    cluster, cluster_repository,
    history::Record,
    nodes, notify, projects, proxy,
    redaction::{self, redact_blob},
    registries,
    requests::Outcome,
    services, sources, tasks, volumes,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use wharf_model::{
    AccessRecord, AuditRecord, AuditServer, CertificateHolder, ClusterInfo, Controller, FileKind,
    FileVersion, INGRESS_NETWORK, JoinRole, Network, NetworkSpec, Node, ProjectContent, ProjectRecord,
    ProxyRecord, Registry, RemovedAccount, RemovedNode, Service, SlotDirectory, Stack, StoredFile, Task,
    Token, Volume,
    ids::{RequestId, Timestamp},
    level::Level,
    planted_bugs::{self, Bug},
};

/// Item of a snapshot. [`State::restore_item`] restores the items one by one, in the order of
/// [`State::snapshot_items`]. Items and fields that are added later must be optional.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SnapshotItem {
    /// Counters, time and level.
    Counters {
        /// Next id.
        next_id: u64,
        /// Latest time of all commands.
        now: Timestamp,
        /// Feature level.
        #[serde(default)]
        level: Level,
        /// Highest id that a volume has got.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_volume_id: Option<wharf_model::ids::VolumeId>,
    },
    /// Data that exists once in a cluster.
    Cluster(ClusterInfo),
    /// Join token.
    Token(JoinRole, Token),
    /// Record of one controller.
    Controller(Controller),
    /// Record of one node.
    Node(Arc<Node>),
    /// Node that was removed.
    RemovedNode(Arc<RemovedNode>),
    /// Record of one stack.
    Stack(Arc<Stack>),
    /// Record of a removed stack whose data has stayed.
    RemovedStack(Arc<Stack>),
    /// Record of one service.
    Service(Arc<Service>),
    /// Record of one task.
    Task(Arc<Task>),
    /// Secret or config.
    File(Arc<StoredFile>),
    /// Version of the content of a secret or config: kind, name, version and content.
    FileVersion(FileKind, Arc<str>, Arc<str>, Arc<FileVersion>),
    /// Record of the files of a stack's project.
    Project(Arc<str>, ProjectRecord),
    /// Chunk or listing of these files: stack, id and content.
    ProjectContent(Arc<str>, Arc<str>, Arc<ProjectContent>),
    /// Record of one volume.
    Volume(Arc<Volume>),
    /// Deleted volume that nodes still keep.
    DeletedVolume(Arc<wharf_model::DeletedVolume>),
    /// Directory of a node that belongs to a slot.
    Directory(Arc<SlotDirectory>),
    /// Record of an absolute path.
    Path(Arc<str>, Arc<wharf_model::DataRecord>),
    /// Record of one network.
    Network(Arc<Network>),
    /// Registry settings.
    Registry(Arc<Registry>),
    /// Open adoption from Docker.
    Adoption(Arc<wharf_model::Adoption>),
    /// Repository of the cluster for backups.
    ClusterRepository(Arc<wharf_model::ClusterRepository>),
    /// Git repository from which stacks are deployed.
    Source(Arc<wharf_model::Source>),
    /// Account, group, permit, quota or provider.
    Access(Arc<AccessRecord>),
    /// Account that was removed.
    RemovedAccount(Arc<RemovedAccount>),
    /// Entry of the audit log.
    Audit(Arc<AuditRecord>),
    /// Server for the audit log.
    AuditServer(Arc<AuditServer>),
    /// Channel that gets notifications.
    Target(Arc<wharf_model::NotifyTarget>),
    /// Silence of problems.
    Silence(Arc<wharf_model::Silence>),
    /// Login of a browser.
    ConsoleSession(Arc<wharf_model::ConsoleSession>),
    /// Holder of certificates.
    Holder(Arc<CertificateHolder>),
    /// Settings, certificate or key of the proxies.
    Proxy(ProxyRecord),
    /// History record.
    Record(Record),
    /// Response to a client's request.
    // Stored under this name, so that other versions can read the item.
    #[serde(rename = "Answer")]
    Response(RequestId, Timestamp, Outcome),
}

impl SnapshotItem {
    /// Returns the kind of the item as users know it, in the plural, to tell them which data a state
    /// contains. Returns `None` for data that they would not miss, because every cluster has it, and for
    /// parts of other items.
    #[must_use]
    pub fn describe_user_data(&self) -> Option<&'static str> {
        Some(match self {
            SnapshotItem::Node(_) => "nodes",
            SnapshotItem::Stack(_) => "stacks",
            SnapshotItem::Service(_) => "services",
            SnapshotItem::File(_) => "secrets and configs",
            SnapshotItem::Volume(_) => "volumes",
            SnapshotItem::Source(_) => "sources",
            SnapshotItem::Adoption(_) => "adoptions from Docker",
            SnapshotItem::ClusterRepository(_) => "settings for backups",
            // The cluster creates this network by itself for the first port that is published on every node,
            // and keeps it.
            SnapshotItem::Network(network)
                if *network.name == *INGRESS_NETWORK && network.spec == NetworkSpec::default() =>
            {
                return None;
            }
            SnapshotItem::Network(_) => "networks",
            SnapshotItem::Target(_) => "targets of messages",
            SnapshotItem::Access(_) => "users, tokens or other settings for access",
            SnapshotItem::Registry(_) => "registries with settings or a login",
            // Every cluster has a first controller, and an item does not tell whether it is the first. So
            // controllers do not count.
            SnapshotItem::Controller(_)
            | SnapshotItem::Counters { .. }
            | SnapshotItem::Cluster(_)
            | SnapshotItem::Token(..)
            | SnapshotItem::Task(_)
            | SnapshotItem::Directory(_)
            | SnapshotItem::Path(..)
            | SnapshotItem::DeletedVolume(_)
            | SnapshotItem::FileVersion(..)
            | SnapshotItem::Project(..)
            | SnapshotItem::ProjectContent(..)
            | SnapshotItem::RemovedAccount(_)
            | SnapshotItem::RemovedNode(_)
            | SnapshotItem::RemovedStack(_)
            | SnapshotItem::Audit(_)
            | SnapshotItem::AuditServer(_)
            | SnapshotItem::Silence(_)
            | SnapshotItem::ConsoleSession(_)
            | SnapshotItem::Proxy(_)
            | SnapshotItem::Holder(_)
            | SnapshotItem::Record(_)
            | SnapshotItem::Response(..) => return None,
        })
    }

    /// Removes keys, tokens, passwords, and the contents of secrets and configs, so that the item can be
    /// printed.
    pub fn remove_secrets(&mut self) {
        match self {
            SnapshotItem::Cluster(info) => cluster::redact_cluster(info),
            SnapshotItem::Token(_, token) => cluster::redact_token(token),
            SnapshotItem::Stack(stack) | SnapshotItem::RemovedStack(stack) => {
                let stack = Arc::make_mut(stack);
                stack.volumes.values_mut().for_each(volumes::redact_volume);
                for release in stack.releases.iter_mut().map(Arc::make_mut) {
                    release.dropped_volumes.values_mut().for_each(volumes::redact_volume);
                    release.earlier_volumes.values_mut().flatten().for_each(volumes::redact_volume);
                }
            }
            SnapshotItem::FileVersion(.., version) => redact_blob(&mut Arc::make_mut(version).data),
            SnapshotItem::ProjectContent(.., content) => projects::redact_content(content),
            SnapshotItem::Volume(volume) => volumes::redact_volume(&mut Arc::make_mut(volume).spec),
            SnapshotItem::DeletedVolume(record) => {
                volumes::redact_volume(&mut Arc::make_mut(&mut Arc::make_mut(record).volume).spec);
            }
            SnapshotItem::Registry(registry) => registries::redact_registry(Arc::make_mut(registry)),
            SnapshotItem::ClusterRepository(repository) => cluster_repository::redact_repository(repository),
            SnapshotItem::Adoption(adoption) => redact_blob(&mut Arc::make_mut(adoption).intent),
            SnapshotItem::Source(source) => sources::redact_source(Arc::make_mut(source)),
            SnapshotItem::Access(record) => access::redact_access(&mut Arc::make_mut(record).value),
            SnapshotItem::RemovedAccount(account) => access::redact_removed_account(Arc::make_mut(account)),
            SnapshotItem::ConsoleSession(session) => redaction::redact_text(&mut Arc::make_mut(session).hash),
            SnapshotItem::AuditServer(server) => audit::redact_audit_server(Arc::make_mut(server)),
            SnapshotItem::Target(target) => notify::redact_target(&mut Arc::make_mut(target).spec),
            SnapshotItem::Proxy(record) => proxy::redact_proxy_record(record),
            SnapshotItem::Counters { .. }
            | SnapshotItem::Controller(_)
            | SnapshotItem::Node(_)
            | SnapshotItem::RemovedNode(_)
            | SnapshotItem::Service(_)
            | SnapshotItem::Task(_)
            | SnapshotItem::File(_)
            | SnapshotItem::Project(..)
            | SnapshotItem::Directory(_)
            | SnapshotItem::Path(..)
            | SnapshotItem::Network(_)
            | SnapshotItem::Audit(_)
            | SnapshotItem::Silence(_)
            | SnapshotItem::Holder(_)
            | SnapshotItem::Record(_)
            | SnapshotItem::Response(..) => {}
        }
    }
}

impl State {
    /// Returns the items of a snapshot, services before their tasks. Large items share their data with the
    /// state.
    #[deny(unused_variables)]
    pub fn snapshot_items(&self) -> impl Iterator<Item = SnapshotItem> {
        // Without `..`, a new part of the state does not compile until it has items or is listed as an index.
        let State {
            level,
            cluster,
            tokens,
            controllers,
            nodes,
            removed_nodes,
            stacks,
            removed_stacks,
            services,
            tasks,
            files,
            file_versions,
            projects,
            project_contents,
            volumes,
            deleted_volumes,
            directories,
            paths,
            networks,
            registries,
            adoptions,
            sources,
            cluster_repository,
            access: AccessRecords { records: access_records, removed: removed_accounts, accounts: _ },
            audit: AuditLog { records: audit_records, server: audit_server, bytes: _ },
            targets,
            silences,
            proxy,
            console_sessions,
            holders,
            history,
            responses,
            next_id,
            last_volume_id,
            now,
            // Indexes, which `restore_item` rebuilds.
            node_names: _,
            socket_nodes: _,
            trusted_nodes: _,
            wireguard_keys: _,
            service_names: _,
            removing_services: _,
            remounted_services: _,
            slots: _,
            loads: _,
            device_needs: _,
            volume_holders: _,
            returning_volumes: _,
            written_data: _,
            image_volume_names: _,
            path_directories: _,
            node_directories: _,
            published_ports: _,
            dependents: _,
            affinity_owners: _,
            priorities: _,
            lost_tasks: _,
            unplaced_tasks: _,
        } = self;
        let (next_id, now, level, last_volume_id) = (*next_id, *now, *level, *last_volume_id);
        std::iter::once(SnapshotItem::Counters { next_id, now, level, last_volume_id })
            .chain(cluster.iter().cloned().map(SnapshotItem::Cluster))
            .chain(tokens.iter().map(|(role, token)| SnapshotItem::Token(*role, token.clone())))
            .chain(controllers.values().cloned().map(SnapshotItem::Controller))
            .chain(nodes.values().cloned().map(SnapshotItem::Node))
            .chain(removed_nodes.iter().cloned().map(SnapshotItem::RemovedNode))
            .chain(stacks.values().cloned().map(SnapshotItem::Stack))
            .chain(removed_stacks.values().cloned().map(SnapshotItem::RemovedStack))
            .chain(services.values().cloned().map(SnapshotItem::Service))
            .chain(tasks.values().cloned().map(SnapshotItem::Task))
            .chain(files.values().cloned().map(SnapshotItem::File))
            .chain(file_versions.iter().map(|((kind, name, version), content)| {
                SnapshotItem::FileVersion(*kind, name.clone(), version.clone(), content.clone())
            }))
            .chain(
                projects.iter().map(|(stack, record)| SnapshotItem::Project(stack.clone(), record.clone())),
            )
            .chain(project_contents.iter().flat_map(|(stack, contents)| {
                contents.iter().map(move |(id, content)| {
                    SnapshotItem::ProjectContent(stack.clone(), id.clone(), content.clone())
                })
            }))
            .chain(volumes.values().cloned().map(SnapshotItem::Volume))
            .chain(deleted_volumes.values().cloned().map(SnapshotItem::DeletedVolume))
            .chain(directories.values().cloned().map(SnapshotItem::Directory))
            .chain(paths.iter().map(|(path, record)| SnapshotItem::Path(path.clone(), record.clone())))
            .chain(networks.values().cloned().map(SnapshotItem::Network))
            .chain(registries.values().cloned().map(SnapshotItem::Registry))
            .chain(adoptions.values().cloned().map(SnapshotItem::Adoption))
            .chain(cluster_repository.clone().map(SnapshotItem::ClusterRepository))
            .chain(sources.values().cloned().map(SnapshotItem::Source))
            .chain(access_records.values().cloned().map(SnapshotItem::Access))
            .chain(removed_accounts.iter().cloned().map(SnapshotItem::RemovedAccount))
            .chain(audit_records.iter().cloned().map(SnapshotItem::Audit))
            .chain(audit_server.clone().map(SnapshotItem::AuditServer))
            .chain(targets.values().cloned().map(SnapshotItem::Target))
            .chain(silences.iter().cloned().map(SnapshotItem::Silence))
            .chain(console_sessions.values().cloned().map(SnapshotItem::ConsoleSession))
            .chain(holders.values().flat_map(OrdMap::values).cloned().map(SnapshotItem::Holder))
            .chain(proxy.list().map(SnapshotItem::Proxy))
            .chain(history.records().iter().map(|record| SnapshotItem::Record(Record::clone(record))))
            .chain(responses.iter().map(|(id, at, outcome)| SnapshotItem::Response(id, at, outcome.clone())))
    }

    /// Returns the number of items of [`State::snapshot_items`].
    #[must_use]
    pub fn snapshot_item_count(&self) -> usize {
        self.snapshot_items().count()
    }

    /// Adds an item of a snapshot to this state. To restore a snapshot, call this on an empty state for each
    /// item in order.
    pub fn restore_item(&mut self, item: SnapshotItem) {
        match item {
            SnapshotItem::Counters { next_id, now, level, last_volume_id } => {
                self.last_volume_id = last_volume_id;
                self.next_id = next_id;
                self.now = now;
                self.level = level;
            }
            SnapshotItem::Cluster(cluster) => self.cluster = Some(cluster),
            SnapshotItem::Token(role, token) => drop(self.tokens.insert(role, token)),
            SnapshotItem::Controller(controller) => drop(self.controllers.insert(controller.id, controller)),
            SnapshotItem::Node(node) => nodes::restore(self, node),
            SnapshotItem::RemovedNode(node) => self.removed_nodes.push_back(node),
            SnapshotItem::Stack(stack) => drop(self.stacks.insert(stack.name.as_str().into(), stack)),
            SnapshotItem::RemovedStack(stack) => {
                self.removed_stacks.insert(stack.name.as_str().into(), stack);
            }
            SnapshotItem::Service(service) => services::restore(self, service),
            SnapshotItem::Task(task) => tasks::restore(self, task),
            SnapshotItem::File(file) => drop(self.files.insert((file.kind, file.name.clone()), file)),
            SnapshotItem::FileVersion(kind, name, version, content) => {
                self.file_versions.insert((kind, name, version), content);
            }
            SnapshotItem::Project(stack, record) => drop(self.projects.insert(stack, record)),
            SnapshotItem::ProjectContent(stack, id, content) => {
                self.project_contents.entry(stack).or_default().insert(id, content);
            }
            SnapshotItem::Volume(volume) => self.restore_volume(volume),
            SnapshotItem::DeletedVolume(record) => self.store_deleted_volume(record),
            SnapshotItem::Directory(directory) => self.restore_directory(directory),
            SnapshotItem::Path(path, record) => {
                self.paths.insert(path.clone(), record);
                self.index_writers(&wharf_model::DataId::Path(path));
            }
            SnapshotItem::Network(network) => drop(self.networks.insert(network.name.clone(), network)),
            SnapshotItem::Registry(registry) => drop(self.registries.insert(registry.host.clone(), registry)),
            SnapshotItem::ClusterRepository(repository) => self.cluster_repository = Some(repository),
            SnapshotItem::Adoption(adoption) => self.store_adoption(adoption),
            SnapshotItem::Source(source) => drop(self.sources.insert(source.name.clone(), source)),
            SnapshotItem::Access(record) => self.access.insert(record),
            SnapshotItem::RemovedAccount(account) => self.access.removed.push_back(account),
            SnapshotItem::Audit(record) => self.audit.restore(record),
            SnapshotItem::AuditServer(server) => self.audit.server = Some(server),
            SnapshotItem::Target(target) => drop(self.targets.insert(target.spec.name.clone(), target)),
            SnapshotItem::Silence(silence) => self.silences.push_back(silence),
            SnapshotItem::ConsoleSession(session) => {
                self.console_sessions.insert(session.hash.clone(), session);
            }
            SnapshotItem::Holder(holder) => self.insert_holder(holder),
            SnapshotItem::Proxy(record) => self.proxy.insert(record),
            SnapshotItem::Record(record) => self.history.restore(record),
            // Deliberate bug, which only tests activate.
            SnapshotItem::Response(..) if planted_bugs::is_active(Bug::SnapshotWithoutRequests) => {}
            SnapshotItem::Response(request, at, outcome) => self.responses.restore(request, at, outcome),
        }
    }
}
