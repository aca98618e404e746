//! Exchanges messages with the controller while a session is connected.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use wharf_cluster::ids::TaskId;
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::{
    AgentMessage, ControllerMessage, Generation, Hello, NetworkNewsFollowed, NodeDescription, ProxyStatus,
    TaskReports, UsedDirectories, UsedDirectory, VolumesHeld, VolumesRemoved, Welcome, agent_message,
    controller_message,
};

use super::commands::end_unauthorized_commands;
use super::heartbeat::Heartbeats;
use super::order::Position;
use super::{Session, SessionError, WELCOME_TIMEOUT};
use crate::worker::{AssignmentChange, TaskDirectories};

/// Number of messages that can wait to be sent.
const MAX_QUEUED_MESSAGES: usize = 16;
/// Maximum number of task reports in one message.
const MAX_REPORTS: usize = 1000;
/// Interval at which the node's volumes are listed.
const VOLUMES_INTERVAL: Duration = Duration::from_secs(5);
/// Smallest number of heartbeats between two messages with measurements. Heartbeats become rarer in large clusters.
const HEARTBEATS_PER_USAGE: u32 = 4;
/// Time for which heartbeats continue while one message is being handled.
const MAX_BUSY_TIME: Duration = Duration::from_secs(60);

/// Distinguishes this process from another agent with the same identity.
static PROCESS_ID: LazyLock<String> = LazyLock::new(|| format!("{:032x}", fastrand::u128(..)));

/// A session that the controller has accepted.
struct ConnectedSession<'a> {
    session: &'a Session,
    client: AgentApiClient<Channel>,
    /// Last change of the assignment that was accepted.
    position: Position,
    /// Name of this node in the cluster.
    node: String,
    /// Description of the machine. Marked as changed if the controller does not have the current one.
    description: watch::Receiver<NodeDescription>,
    /// Volumes on this node, also empty ones. Marked as changed if the controller does not have the current list.
    volumes: watch::Receiver<BTreeSet<String>>,
    /// Directories that tasks use through bind mounts. Marked as changed if the controller does not have the current ones.
    directories: watch::Receiver<BTreeMap<TaskId, TaskDirectories>>,
    /// Status of the proxy. Marked as changed if the controller does not have the current one.
    proxy_status: watch::Receiver<Option<ProxyStatus>>,
    to_controller: mpsc::Sender<AgentMessage>,
    /// Sequence number of the last message with reports.
    last_report_sequence: u64,
    /// Set unless the controller still has to acknowledge the message `last_report_sequence`. Until then, no other
    /// reports are sent.
    reports_acknowledged: bool,
    /// Set once this session has named the node's part in the floating address.
    has_floating_part: bool,
}

impl Session {
    /// Starts a session with a controller, and runs it until it ends. Sets `was_connected` if the controller accepted
    /// the session.
    pub(super) async fn run_session(
        &self,
        mut client: AgentApiClient<Channel>,
        was_connected: &mut bool,
    ) -> Result<Infallible, SessionError> {
        let (to_controller, queue) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let generation = self.worker.generation();
        let mut description = self.description.clone();
        self.worker.refresh_volumes().await;
        let mut volumes = self.worker.stored_volumes();
        let hello = Hello {
            description: Some(description.borrow_and_update().clone()),
            // The default generation means that this agent has never had an assignment.
            held: (generation != Generation::default()).then_some(generation),
            process: PROCESS_ID.clone(),
            volumes: Some(build_volumes_held(&volumes.borrow_and_update())),
        };
        send(&to_controller, agent_message::Message::Hello(hello)).await?;
        let timed_out = || SessionError::Failed {
            code: Code::DeadlineExceeded,
            message: "it did not answer in time".into(),
        };
        let call = client.session(ReceiverStream::new(queue));
        let (headers, mut inbound, _) =
            timeout(WELCOME_TIMEOUT, call).await.map_err(|_| timed_out())??.into_parts();
        let welcome =
            timeout(WELCOME_TIMEOUT, receive_welcome(&mut inbound)).await.map_err(|_| timed_out())??;
        let position = Position::start(welcome.term, welcome.session, &generation)?;
        *was_connected = true;
        let seen = headers.get(wharf_proto::SEEN_ADDRESS_HEADER);
        self.seen_address.send_replace(seen.and_then(|address| address.to_str().ok()?.parse().ok()));
        self.worker.set_connected(true);
        self.floating_address.set_connected(true);
        tracing::info!(
            term = welcome.term,
            session = welcome.session,
            node = welcome.node_name,
            "connected to the leading controller"
        );
        // Reports of the previous session may have been lost.
        self.reports.mark_all_unsent();
        let node = welcome.node_name.clone();
        let mut directories = self.worker.used_directories();
        if !directories.borrow().is_empty() {
            directories.mark_changed();
        }
        let proxy_status = match &self.proxy {
            Some(proxy) => proxy.begin_session().await,
            None => watch::channel(None).1,
        };
        let checks = end_unauthorized_commands(&self.worker, client.clone());
        let connected = ConnectedSession {
            session: self,
            client,
            position,
            node,
            description,
            volumes,
            directories,
            proxy_status,
            to_controller,
            last_report_sequence: 0,
            reports_acknowledged: true,
            has_floating_part: false,
        };
        tokio::select! {
            ended = connected.run(inbound, &welcome) => ended,
            never = checks => match never {},
        }
    }
}

/// Receives the first message, which is a welcome if the controller leads.
async fn receive_welcome(inbound: &mut Streaming<ControllerMessage>) -> Result<Welcome, SessionError> {
    use controller_message::Message;
    match inbound.message().await?.ok_or(SessionError::Closed)?.message {
        Some(Message::Welcome(welcome)) => Ok(welcome),
        Some(Message::Redirect(redirect)) => Err(SessionError::Redirected(redirect.leader)),
        _ => Err(SessionError::Protocol("the first message is no welcome")),
    }
}

fn build_volumes_held(volumes: &BTreeSet<String>) -> VolumesHeld {
    VolumesHeld { names: volumes.iter().cloned().collect() }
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

async fn send(to: &mpsc::Sender<AgentMessage>, message: agent_message::Message) -> Result<(), SessionError> {
    to.send(AgentMessage { message: Some(message) }).await.map_err(|_| SessionError::Closed)
}

impl ConnectedSession<'_> {
    /// Exchanges messages until the session ends. Returns the reason for the end.
    async fn run(
        mut self,
        mut inbound: Streaming<ControllerMessage>,
        welcome: &Welcome,
    ) -> Result<Infallible, SessionError> {
        let mut heartbeats = Heartbeats::new(welcome.heartbeat, welcome.ttl);
        let mut last_received = Instant::now();
        let mut volumes_interval = interval(VOLUMES_INTERVAL);
        volumes_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut history, mut next_usage) = (self.session.streams.watch_history(), Instant::now());
        loop {
            let timeout = heartbeats.timeout;
            tokio::select! {
                message = inbound.message() => {
                    let message = message?.ok_or(SessionError::Closed)?.message;
                    if let Some(controller_message::Message::Pace(pace)) = &message {
                        heartbeats = Heartbeats::new(pace.heartbeat, pace.ttl);
                    }
                    self.handle(message, &mut heartbeats).await?;
                    // The time is read after the message was handled, because handling it may have taken long.
                    last_received = Instant::now();
                }
                reports = self.session.reports.take(MAX_REPORTS), if self.reports_acknowledged => {
                    self.last_report_sequence += 1;
                    self.reports_acknowledged = false;
                    let message = TaskReports { sequence: self.last_report_sequence, reports };
                    send(&self.to_controller, agent_message::Message::Reports(message)).await?;
                }
                Ok(()) = self.description.changed() => {
                    let description = self.description.borrow_and_update().clone();
                    if description.address_lost {
                        return Err(SessionError::AddressLost);
                    }
                    send(&self.to_controller, agent_message::Message::Description(description)).await?;
                }
                Ok(()) = self.volumes.changed() => {
                    let held = build_volumes_held(&self.volumes.borrow_and_update());
                    send(&self.to_controller, agent_message::Message::VolumesHeld(held)).await?;
                }
                Ok(()) = self.directories.changed() => {
                    let used = build_used_directories(&self.directories.borrow_and_update());
                    send(&self.to_controller, agent_message::Message::UsedDirectories(used)).await?;
                }
                Ok(()) = self.proxy_status.changed() => {
                    let status = self.proxy_status.borrow_and_update().clone();
                    if let Some(status) = status {
                        send(&self.to_controller, agent_message::Message::ProxyStatus(status)).await?;
                    }
                }
                Ok(()) = history.usage.changed(), if Instant::now() >= next_usage => {
                    let usage = history.usage.borrow_and_update().clone();
                    if let Some(usage) = usage {
                        next_usage = Instant::now() + heartbeats.get_period() * HEARTBEATS_PER_USAGE;
                        send(&self.to_controller, agent_message::Message::RecentUsage(usage)).await?;
                    }
                }
                Ok(()) = history.names.changed() => {
                    let names = history.names.borrow_and_update().clone();
                    if let Some(names) = names {
                        send(&self.to_controller, agent_message::Message::StoredNames(names)).await?;
                    }
                }
                _ = volumes_interval.tick() => {
                    // The volumes are listed in a task of its own, as the disk may be slow.
                    let worker = self.session.worker.clone();
                    drop(tokio::spawn(async move { worker.refresh_volumes().await }));
                }
                () = heartbeats.tick() => send(&self.to_controller, heartbeats.message(&self.position)).await?,
                () = sleep_until(last_received + timeout) => return Err(SessionError::TimedOut(timeout)),
            }
        }
    }

    /// Handles a message while heartbeats continue for a limited time, so that a node with a slow disk stays connected.
    /// A node whose disk hangs is declared down.
    async fn handle(
        &mut self,
        message: Option<controller_message::Message>,
        heartbeats: &mut Heartbeats,
    ) -> Result<(), SessionError> {
        let (to_controller, heartbeat) = (self.to_controller.clone(), heartbeats.message(&self.position));
        let mut handling = pin!(self.apply_message(message));
        let busy_until = Instant::now() + MAX_BUSY_TIME;
        loop {
            tokio::select! {
                biased;
                done = &mut handling => return done,
                () = heartbeats.tick(), if Instant::now() < busy_until => {
                    // Sending fails if the queue is full. It then already contains a heartbeat like this.
                    let _ = to_controller.try_send(AgentMessage { message: Some(heartbeat.clone()) });
                }
            }
        }
    }

    /// Removes the volume of a plugin in the background, because the plugin may take long or not run. This ends with the
    /// session, and the next one requests it again.
    fn start_plugin_removal(&self, name: String) {
        let (worker, to_controller) = (self.session.worker.clone(), self.to_controller.clone());
        tokio::spawn(async move {
            tokio::select! {
                names = worker.remove_plugin_volume(name) => {
                    let _ = send(&to_controller, agent_message::Message::VolumesRemoved(VolumesRemoved { names })).await;
                }
                () = to_controller.closed() => {}
            }
        });
    }

    /// Applies a message of the controller.
    async fn apply_message(
        &mut self,
        message: Option<controller_message::Message>,
    ) -> Result<(), SessionError> {
        use controller_message::Message;
        let worker = &self.session.worker;
        match message {
            Some(Message::Full(full)) => {
                let generation = self.position.accept_full(full.generation)?;
                if !self.has_floating_part {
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
            Some(Message::Difference(difference)) => {
                let generation = self.position.accept_difference(difference.generation)?;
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
            Some(Message::ReportsTaken(taken)) => {
                self.reports_acknowledged = taken.sequence >= self.last_report_sequence;
                if self.reports_acknowledged {
                    self.session.reports.mark_stored();
                }
            }
            // Controllers cannot connect to agents, so they ask for each stream, such as the logs of a task.
            Some(Message::OpenStream(open)) => {
                self.session.streams.open(self.client.clone(), self.node.clone(), open);
            }
            Some(Message::Controllers(controllers)) if !controllers.addresses.is_empty() => {
                self.session.dialer.set_addresses(controllers.addresses.clone());
                if let Err(error) = self.session.store.set_controllers(&controllers.addresses) {
                    tracing::warn!(%error, "cannot store the controllers' addresses");
                }
            }
            Some(Message::File(file)) => {
                // A task that uses the file fails, and a controller sends the file again with the next one.
                if let Err(error) = worker.secrets().store(&file) {
                    tracing::warn!(name = file.name, %error, "cannot store a secret or config");
                }
            }
            Some(Message::NetworkNews(news)) => {
                let sequence = news.sequence;
                let result = worker.apply_network_update(news).await;
                if let Some(proxy) = &self.session.proxy {
                    proxy.update().await;
                }
                match result {
                    Ok(()) => {
                        let followed = NetworkNewsFollowed { sequence };
                        send(&self.to_controller, agent_message::Message::NetworkNewsFollowed(followed))
                            .await?;
                    }
                    // The agent's router, which configures the node's networks, retries by itself. Controllers wait for the
                    // confirmation for a limited time only.
                    Err(error) => {
                        tracing::error!(%error, "cannot apply the networks that the cluster wants on this node");
                    }
                }
            }
            // No node opens new connections to these tasks any more, so they may be stopped.
            Some(Message::TasksReleased(released)) => {
                worker.mark_released(released.tasks.iter().filter_map(|id| id.parse().ok()));
            }
            Some(Message::ProxyNews(news)) => {
                if let Some(proxy) = &self.session.proxy {
                    proxy.apply_news(news).await;
                }
            }
            Some(Message::FloatingAddress(part)) => {
                self.has_floating_part = true;
                self.session.floating_address.assign(&part).await;
            }
            Some(Message::Registries(registries)) => worker.registries().update(registries),
            Some(Message::RemoveVolumes(remove)) => {
                // Users can move a volume to another node. The volumes in `brought_by` are removed only if the move with the
                // given number has copied them to this node.
                let (of_plugins, others): (Vec<_>, Vec<_>) =
                    remove.names.into_iter().partition(|name| worker.is_plugin_volume(name));
                of_plugins.into_iter().for_each(|name| self.start_plugin_removal(name));
                let all = others.into_iter().map(|name| (name, None));
                let moved = remove.brought_by.into_iter().map(|(name, number)| (name, Some(number)));
                let names = worker.remove_volumes(all.chain(moved).collect()).await;
                let removed = agent_message::Message::VolumesRemoved(VolumesRemoved { names });
                send(&self.to_controller, removed).await?;
            }
            Some(Message::Redirect(redirect)) => return Err(SessionError::Redirected(redirect.leader)),
            Some(Message::Welcome(_)) => return Err(SessionError::Protocol("a second welcome")),
            Some(Message::HeartbeatTaken(taken)) => worker.set_releases_tasks(taken.releases_tasks),
            // `run` has handled `Pace`. An empty list of controllers is ignored. `None` may be a message that only newer
            // versions know.
            Some(Message::Controllers(_) | Message::Pace(_)) | None => {}
        }
        Ok(())
    }
}
