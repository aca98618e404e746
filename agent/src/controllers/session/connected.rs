//! Runs a connected session: applies the controller's messages to the worker, the proxy and the networks, and
//! sends changes of the node's state to the controller. `Exchange` handles the protocol below it: heartbeats,
//! task reports and the order of assignments.
//!
//! Each part of the node's state, such as its description or its volumes, is a `watch` channel. The session
//! sends the value whenever the channel is marked as changed. So a new session marks the channels whose value
//! the controller may not know.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tonic::transport::Channel;
use wharf_model::ids::TaskId;
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::{
    AgentMessage, DirectoryConflicts, Generation, HeldDeletedVolume, HeldDeletedVolumes, Hello,
    NetworkNewsFollowed, NodeDescription, ProxyStatus, RemoveVolumes, StringList, UsedDirectories,
    UsedDirectory, VolumesHeld, VolumesRemoved, agent_message, controller_message,
};

use super::commands::end_unauthorized_commands;
use super::exchange::{Exchange, create_client, send};
use super::next_leader::find_next_leader;
use super::{Session, SessionError};
use crate::controllers::streams::StreamClients;
use crate::worker::{AssignmentChange, Conflicts, TaskDirectories};

/// Interval at which the node's volumes are listed.
const VOLUMES_INTERVAL: Duration = Duration::from_secs(5);
/// Time until a request about deleted volumes that had to wait is tried again.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Smallest number of heartbeats between two messages with usage measurements. Heartbeats become rarer in
/// large clusters, so these messages do, too.
const HEARTBEATS_PER_USAGE: u32 = 4;

/// A session that the controller has accepted.
struct ConnectedSession<'a> {
    session: &'a Session,
    clients: StreamClients,
    /// Address of the controller.
    address: &'a str,
    /// Name of this node in the cluster.
    node: String,
    /// Description of the machine. Marked as changed if the controller does not have the current one.
    description: watch::Receiver<NodeDescription>,
    /// Volumes on this node, also empty ones. Marked as changed if the controller does not have the current
    /// list.
    volumes: watch::Receiver<BTreeSet<String>>,
    /// Deleted volumes that this node keeps. They are reported with `volumes`.
    deleted_volumes: watch::Receiver<Option<Vec<HeldDeletedVolume>>>,
    /// Part of the controller's last request that had to wait, with the time of its next attempt.
    postponed_removal: Option<(RemoveVolumes, Instant)>,
    /// Host paths that tasks use through bind mounts. Marked as changed if the controller does not have the
    /// current ones.
    directories: watch::Receiver<BTreeMap<TaskId, TaskDirectories>>,
    /// Files in project volumes that both the project and a container have changed. Marked as changed
    /// if the controller does not have the current list.
    conflicts: watch::Receiver<Conflicts>,
    /// Status of the proxy. Marked as changed if the controller does not have the current one.
    proxy_status: watch::Receiver<Option<ProxyStatus>>,
    to_controller: mpsc::Sender<AgentMessage>,
    /// Set once the controller has sent, in this session, the node's role in holding the floating address, an
    /// IP address that fails over between nodes.
    has_floating_role: bool,
    /// Services whose load the leader wants to know.
    load_query: watch::Sender<wharf_proto::v1::LoadQuery>,
}

impl Session {
    /// Starts a session with a controller, and runs it until it ends. Sets `was_connected` if the controller
    /// accepted the session.
    pub(super) async fn run_session(
        &self,
        mut client: AgentApiClient<Channel>,
        address: &str,
        channel: Channel,
        process_id: &str,
        was_connected: &mut bool,
    ) -> Result<Infallible, SessionError> {
        let transfers = create_client(self.dialer.create_transfer_channel(address)?);
        let generation = self.worker.generation();
        let mut description = self.description.clone();
        self.worker.refresh_volumes().await;
        let remembered = self.worker.list_written_directories().await;
        let mut volumes = self.worker.stored_volumes();
        let mut deleted_volumes = self.worker.watch_deleted_volumes();
        let held = build_volumes_held(&mut volumes, &mut deleted_volumes);
        let hello = Hello {
            description: Some(description.borrow_and_update().clone()),
            // The default generation means that this agent has never had an assignment.
            held: (generation != Generation::default()).then_some(generation),
            process: process_id.to_owned(),
            volumes: Some(VolumesHeld { directories: remembered, ..held }),
            takes_peer_changes: true,
            takes_packed_lists: true,
            level: wharf_model::level::Level::NEWEST.0.into(),
        };
        let mut exchange = Exchange::open(&mut client, hello, &self.reports).await?;
        *was_connected = true;
        self.store.set_refused_process(/* id */ None);
        self.seen_address.send_replace(exchange.seen_address);
        self.worker.set_connected(true);
        self.floating_address.set_connected(true);
        let welcome = &exchange.welcome;
        tracing::info!(
            term = welcome.term,
            session = welcome.session,
            node = welcome.node_name,
            "connected to the leading controller"
        );
        let node = welcome.node_name.clone();
        let mut directories = self.worker.used_directories();
        if !directories.borrow().is_empty() {
            directories.mark_changed();
        }
        // The controller may know conflicts that have ended meanwhile.
        let mut conflicts = self.worker.watch_conflicts();
        conflicts.mark_changed();
        let proxy_status = match &self.proxy {
            Some(proxy) => exchange.keep_alive_during(proxy.begin_session()).await,
            // Without a proxy, use a channel that has no sender, and so never reports a change.
            None => watch::channel(None).1,
        };
        // These futures run alongside the message loop, and end with the session.
        let command_checks = end_unauthorized_commands(&self.worker, client.clone());
        let (load_query, load_queries) = watch::channel(wharf_proto::v1::LoadQuery::default());
        let load_reports = super::load::report_load(
            &self.worker,
            self.proxy.as_deref(),
            load_queries,
            exchange.to_controller.clone(),
        );
        // Nodes can pull images from each other. For that, the node tells the leader which images it offers.
        let neighbours = self.worker.images().neighbours();
        let image_offers = OptionFuture::from(
            neighbours.map(|neighbours| neighbours.follow_session(channel, exchange.to_controller.clone())),
        );
        let connected = ConnectedSession {
            session: self,
            clients: StreamClients { shared: client, transfers },
            address,
            node,
            description,
            volumes,
            deleted_volumes,
            postponed_removal: None,
            directories,
            conflicts,
            proxy_status,
            to_controller: exchange.to_controller.clone(),
            has_floating_role: false,
            load_query,
        };
        tokio::select! {
            ended = connected.run(exchange) => ended,
            never = command_checks => match never {},
            never = Box::pin(load_reports) => match never {},
            Some(never) = image_offers => match never {},
        }
    }
}

fn build_volumes_held(
    volumes: &mut watch::Receiver<BTreeSet<String>>,
    deleted: &mut watch::Receiver<Option<Vec<HeldDeletedVolume>>>,
) -> VolumesHeld {
    // The deleted volumes are read first, so that one that comes back is in at least one of the lists.
    let deleted = deleted.borrow_and_update().clone().map(|volumes| HeldDeletedVolumes { volumes });
    let names = volumes.borrow_and_update().iter().cloned().collect();
    VolumesHeld { names, directories: Vec::new(), deleted }
}

fn build_used_directories(tasks: &BTreeMap<TaskId, TaskDirectories>) -> UsedDirectories {
    let directories = tasks.iter().flat_map(|(task, directories)| {
        directories.iter().map(|(path, is_local)| UsedDirectory {
            task: task.to_string(),
            path: path.clone(),
            local: *is_local,
        })
    });
    UsedDirectories { directories: directories.collect() }
}

impl ConnectedSession<'_> {
    /// Exchanges messages until the session ends. Returns the reason for the end.
    async fn run(mut self, mut exchange: Exchange<'_>) -> Result<Infallible, SessionError> {
        let mut volumes_interval = interval(VOLUMES_INTERVAL);
        volumes_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut history = self.session.streams.watch_history();
        let mut next_usage = Instant::now();
        // At most one search for another leader runs, and it ends with the session.
        let mut search: JoinSet<Option<String>> = JoinSet::new();
        loop {
            let late_time = exchange.find_late_time();
            let removal_retry =
                OptionFuture::from(self.postponed_removal.as_ref().map(|(_, time)| sleep_until(*time)));
            tokio::select! {
                event = exchange.wait() => {
                    let mut message = exchange.handle(event?).await?;
                    if let Some(controller_message::Message::NetworkNews(update)) = &mut message {
                        exchange.coalesce_network_updates(update);
                    }
                    if let Some(message) = message {
                        exchange.keep_alive_during(self.apply_message(message)).await?;
                    }
                }
                () = sleep_until(late_time), if search.is_empty() => {
                    let others = self.session.dialer.without(self.address);
                    search.spawn(find_next_leader(others, exchange.welcome.term));
                }
                // After a search without a result, the next one waits for another event, such as a heartbeat.
                Some(Ok(Some(leader))) = search.join_next() => {
                    tracing::info!(leader, "the leader is silent, and a new one was elected");
                    return Err(SessionError::Redirected(leader));
                }
                Ok(()) = self.description.changed() => {
                    let description = self.description.borrow_and_update().clone();
                    if description.address_lost {
                        return Err(SessionError::AddressLost);
                    }
                    send(&self.to_controller, agent_message::Message::Description(description)).await?;
                }
                Ok(()) = self.volumes.changed() => self.report_volumes().await?,
                Ok(()) = self.deleted_volumes.changed() => self.report_volumes().await?,
                Some(()) = removal_retry => {
                    if let Some((request, _)) = self.postponed_removal.take() {
                        exchange.keep_alive_during(self.remove_volumes(request)).await?;
                    }
                }
                Ok(()) = self.directories.changed() => {
                    let used = build_used_directories(&self.directories.borrow_and_update());
                    send(&self.to_controller, agent_message::Message::UsedDirectories(used)).await?;
                }
                Ok(()) = self.conflicts.changed() => {
                    let conflicts = self.conflicts.borrow_and_update().clone();
                    let volumes = conflicts.into_iter().map(|(name, items)| (name, StringList { items })).collect();
                    let message = agent_message::Message::DirectoryConflicts(DirectoryConflicts { volumes });
                    send(&self.to_controller, message).await?;
                }
                Ok(()) = self.proxy_status.changed() => {
                    let status = self.proxy_status.borrow_and_update().clone();
                    if let Some(status) = status {
                        send(&self.to_controller, agent_message::Message::ProxyStatus(status)).await?;
                    }
                }
                Ok(()) = history.usage.changed(), if Instant::now() >= next_usage => {
                    let usage = history.usage.borrow_and_update().clone();
                    if let Some(mut usage) = usage {
                        usage.clock = crate::tasks::task::now_millis();
                        next_usage = Instant::now() + exchange.get_period() * HEARTBEATS_PER_USAGE;
                        send(&self.to_controller, agent_message::Message::RecentUsage(usage)).await?;
                    }
                }
                // The names of which this node has measurements or logs, so that the leader knows whom to
                // ask.
                Ok(()) = history.names.changed() => {
                    let names = history.names.borrow_and_update().clone();
                    if let Some(names) = names {
                        send(&self.to_controller, agent_message::Message::StoredNames(names)).await?;
                    }
                }
                _ = volumes_interval.tick() => {
                    // The volumes are listed in a separate Tokio task, because the disk may be slow.
                    let worker = self.session.worker.clone();
                    drop(tokio::spawn(async move { worker.refresh_volumes().await }));
                }
            }
        }
    }

    /// Removes the volume of a plugin in the background, because the plugin may be slow or down. The removal
    /// is cancelled when the session ends, and the controller requests it again in the next session.
    fn start_plugin_removal(&self, name: String) {
        let worker = self.session.worker.clone();
        let to_controller = self.to_controller.clone();
        tokio::spawn(async move {
            tokio::select! {
                names = worker.remove_plugin_volume(name) => {
                    let _ = send(&to_controller, agent_message::Message::VolumesRemoved(VolumesRemoved { names })).await;
                }
                () = to_controller.closed() => {}
            }
        });
    }

    async fn report_volumes(&mut self) -> Result<(), SessionError> {
        let held = build_volumes_held(&mut self.volumes, &mut self.deleted_volumes);
        send(&self.to_controller, agent_message::Message::VolumesHeld(held)).await
    }

    /// Follows a request about volumes and deleted volumes, and postpones what has to wait.
    async fn remove_volumes(&mut self, mut request: RemoveVolumes) -> Result<(), SessionError> {
        self.postponed_removal = None;
        if request.keep.is_empty() && request.erase.is_empty() && request.undelete.is_empty() {
            return self.erase_volumes(request).await;
        }
        let worker = &self.session.worker;
        let mut rest = RemoveVolumes { brought_by: BTreeMap::new(), ..request.clone() };
        rest.names = worker.keep_deleted_volumes(request.keep.clone()).await;
        // After its confirmation, a name may belong to another volume.
        rest.keep.retain(|name, _| rest.names.contains(name));
        request.names.retain(|name| !rest.names.contains(name));
        let is_done = worker.change_deleted_volumes(request.erase.clone(), request.undelete.clone()).await;
        if !is_done || !rest.names.is_empty() {
            self.postponed_removal = Some((rest, Instant::now() + REMOVAL_RETRY_DELAY));
        }
        worker.refresh_deleted_volumes().await;
        if request.names.is_empty() && request.brought_by.is_empty() {
            return Ok(());
        }
        // The controller takes a deleted volume for gone if a report after the confirmation lacks it. So no
        // older report may be waiting there, and a report follows also if nothing was kept.
        self.report_volumes().await?;
        self.erase_volumes(request).await?;
        self.report_volumes().await
    }

    /// Removes the volumes that the controller requests, and confirms their removal. The volumes of plugins
    /// are removed and confirmed in the background.
    async fn erase_volumes(&self, request: RemoveVolumes) -> Result<(), SessionError> {
        let worker = &self.session.worker;
        let (plugin_volumes, local_volumes): (Vec<_>, Vec<_>) =
            request.names.into_iter().partition(|name| worker.is_plugin_volume(name));
        for name in plugin_volumes {
            self.start_plugin_removal(name);
        }
        let unconditional = local_volumes.into_iter().map(|name| (name, None));
        // Users can move a volume to another node. The volumes in `brought_by` are removed only if the move
        // with the given number has copied them to this node.
        let moved = request.brought_by.into_iter().map(|(name, number)| (name, Some(number)));
        let names =
            worker.remove_volume_data(unconditional.chain(moved).collect(), &request.keep_snapshots).await;
        send(&self.to_controller, agent_message::Message::VolumesRemoved(VolumesRemoved { names })).await
    }

    /// Applies a message of the controller.
    async fn apply_message(&mut self, message: controller_message::Message) -> Result<(), SessionError> {
        use controller_message::Message;
        let worker = &self.session.worker;
        match message {
            Message::Full(full) => {
                let generation = full.generation.unwrap_or_default();
                // If the node has a role for the floating address, the leader sends it before the full
                // assignment. None has arrived, so the node gives up any role from an earlier session.
                if !self.has_floating_role {
                    self.session.floating_address.resign().await;
                }
                let change = AssignmentChange {
                    generation,
                    is_complete: true,
                    tasks: full.tasks,
                    removed: Vec::new(),
                };
                worker.assign(change).await?;
            }
            Message::Difference(difference) => {
                let generation = difference.generation.unwrap_or_default();
                // An id that cannot be parsed belongs to no task on this node.
                let removed = difference.removed.iter().filter_map(|id| id.parse().ok()).collect();
                worker
                    .assign(AssignmentChange {
                        generation,
                        is_complete: false,
                        tasks: difference.tasks,
                        removed,
                    })
                    .await?;
            }
            // Controllers cannot connect to agents, so they ask for each stream, such as the logs of a task.
            Message::OpenStream(open) => {
                self.session.streams.open(self.clients.clone(), self.node.clone(), open);
            }
            Message::Controllers(controllers) if !controllers.addresses.is_empty() => {
                self.session.dialer.set_addresses(controllers.addresses.clone());
                if let Err(error) = self.session.store.set_controllers(&controllers.addresses) {
                    tracing::warn!(%error, "cannot store the controllers' addresses");
                }
            }
            Message::File(file) => {
                // The session continues after an error: a task that uses the file fails, and the controller
                // sends the file again with the next task.
                if let Err(error) = worker.secrets().store(&file) {
                    tracing::warn!(name = file.name, %error, "cannot store a secret or config");
                }
            }
            Message::NetworkNews(update) => {
                let sequence = update.sequence;
                let result = worker.apply_network_update(update).await;
                if let Some(proxy) = &self.session.proxy {
                    proxy.reconcile().await;
                }
                match result {
                    Ok(()) => {
                        let followed = NetworkNewsFollowed { sequence };
                        send(&self.to_controller, agent_message::Message::NetworkNewsFollowed(followed))
                            .await?;
                    }
                    // The update stays unconfirmed, and the session continues: the agent's router, which
                    // configures the node's networks, retries by itself, and controllers wait for a
                    // confirmation only for a limited time.
                    Err(error) => {
                        tracing::error!(%error, "cannot apply the networks that the cluster wants on this node");
                    }
                }
            }
            // No node opens new connections to these tasks any more, so they may be stopped.
            Message::TasksReleased(released) => {
                worker.mark_released(released.tasks.iter().filter_map(|id| id.parse().ok()));
            }
            Message::LoadQuery(query) => drop(self.load_query.send_replace(query)),
            Message::ProxyNews(update) => {
                if let Some(proxy) = &self.session.proxy {
                    proxy.change_config(update).await;
                }
            }
            Message::FloatingAddress(role) => {
                self.has_floating_role = true;
                self.session.floating_address.assign(&role).await;
            }
            Message::Registries(registries) => worker.registries().update(registries),
            Message::RemoveVolumes(request) => self.remove_volumes(request).await?,
            // The flag says whether the controllers ask each task to stop when this machine shuts down.
            Message::HeartbeatTaken(taken) => worker.set_shutdown_settings(&taken),
            // An empty list of controllers is ignored. `Exchange::handle` has already processed the other
            // messages.
            Message::Controllers(_)
            | Message::Pace(_)
            | Message::ReportsTaken(_)
            | Message::Redirect(_)
            | Message::Welcome(_) => {}
        }
        Ok(())
    }
}
