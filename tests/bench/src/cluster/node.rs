//! Node that has the session of an agent, but starts no containers. It reports a task as preparing, and as
//! running once that report is stored. It reads and confirms the changes of networks, and configures nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    net::Ipv4Addr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tonic::transport::Channel;
use wharf_agent::{
    controllers::session::{
        SessionError,
        backoff::Backoff,
        exchange::{Exchange, SessionEvent, create_client, send},
    },
    tasks::{
        reports::Reports,
        task::{Status, choose_release_timeout},
    },
};
use wharf_identity::Dialer;
use wharf_model::{Exit, Subnet, TaskState, ids::TaskId};
use wharf_proto::v1::{
    AssignedTask, DiskSpace, Generation, Hello, NetworkNewsFollowed, NodeDescription, NodeUse, RecentUsage,
    VolumesHeld, agent_message::Message as Outgoing, controller_message::Message,
};

use super::counters::Counters;

/// Shortest time and smallest number of heartbeats between two messages with measurements, as on an agent.
const USAGE_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEATS_PER_USAGE: u32 = 4;

/// Event that the benchmark causes on a node.
#[derive(Clone, Copy, Debug)]
pub enum Incident {
    /// The program of the newest running task exits with an error.
    TaskFails,
    /// The machine gets this address.
    AddressChanges(Ipv4Addr),
}

struct Task {
    state: TaskState,
    /// State that follows the preparation.
    goal: TaskState,
    addresses: BTreeMap<u32, Ipv4Addr>,
}

/// State of a node.
pub struct Node {
    description: NodeDescription,
    counters: Arc<Counters>,
    reports: Arc<Reports>,
    incidents: mpsc::UnboundedReceiver<Incident>,
    generation: Option<Generation>,
    tasks: BTreeMap<TaskId, Task>,
    preparing: Vec<TaskId>,
    /// Tasks that wait for their release, with the time at which they stop without it.
    stopping: VecDeque<(Instant, TaskId)>,
    /// VNI and own subnet of each network, by its name.
    networks: BTreeMap<String, (u32, Subnet)>,
    given_addresses: u32,
}

impl Node {
    /// Creates a node without tasks.
    pub fn new(
        description: NodeDescription,
        counters: Arc<Counters>,
        reports: Arc<Reports>,
        incidents: mpsc::UnboundedReceiver<Incident>,
    ) -> Self {
        Node {
            description,
            counters,
            reports,
            incidents,
            generation: None,
            tasks: BTreeMap::new(),
            preparing: Vec::new(),
            stopping: VecDeque::new(),
            networks: BTreeMap::new(),
            given_addresses: 0,
        }
    }

    /// Keeps a session with the leader until it is cancelled.
    pub async fn run(mut self, dialer: Dialer) {
        let mut backoff = Backoff::default();
        loop {
            let end = match dialer.connect().await {
                Ok(connected) => {
                    let Err(end) = self.run_session(connected.channel, &mut backoff).await;
                    end.choose_next_controller(&dialer, &connected.address);
                    end
                }
                Err(error) => error.into(),
            };
            sleep(backoff.next_delay(&end)).await;
        }
    }

    async fn run_session(
        &mut self,
        channel: Channel,
        backoff: &mut Backoff,
    ) -> Result<Infallible, SessionError> {
        let hello = Hello {
            description: Some(self.description.clone()),
            held: self.generation,
            process: self.description.hostname.clone(),
            volumes: Some(VolumesHeld::default()),
            takes_peer_changes: true,
            takes_packed_lists: true,
            level: wharf_model::level::Level::NEWEST.0.into(),
        };
        let mut client = create_client(channel);
        let reports = self.reports.clone();
        let mut exchange = Exchange::open(&mut client, hello, &reports).await?;
        backoff.reset();
        self.counters.term.fetch_max(exchange.welcome.term, Relaxed);
        let mut assigned = None;
        let mut next_usage = Instant::now() + USAGE_INTERVAL;
        loop {
            let next_stop = self.stopping.front().map(|(at, _)| *at);
            let outgoing = tokio::select! {
                due = exchange.wait() => {
                    let due = due?;
                    self.counters.count(&due);
                    let is_heartbeat = matches!(due, SessionEvent::Heartbeat);
                    match exchange.handle(due).await? {
                        Some(message) => {
                            if assigned.is_none() && matches!(message, Message::Full(_)) {
                                assigned = Some(self.counters.count_session(exchange.welcome.term));
                            }
                            self.apply(message)
                        }
                        None if is_heartbeat && Instant::now() >= next_usage => {
                            next_usage = Instant::now() + USAGE_INTERVAL.max(exchange.get_period() * HEARTBEATS_PER_USAGE);
                            Some(create_usage())
                        }
                        None => None,
                    }
                }
                Some(incident) = self.incidents.recv() => self.suffer(incident),
                () = sleep_until(next_stop.unwrap_or(next_usage)), if next_stop.is_some() => {
                    if let Some((_, task)) = self.stopping.pop_front() {
                        let is_waiting = self.tasks.get(&task).is_some_and(|task| !task.state.is_final());
                        self.counters.unreleased.fetch_add(is_waiting.into(), Relaxed);
                        self.advance(task, TaskState::Shutdown);
                    }
                    None
                }
            };
            if let Some(message) = outgoing {
                send(&exchange.to_controller, message).await?;
            }
        }
    }

    /// Applies a message of the leader, and returns the answer.
    fn apply(&mut self, message: Message) -> Option<Outgoing> {
        match message {
            Message::Full(full) => {
                self.generation = full.generation;
                let mut kept: Vec<TaskId> = full.tasks.iter().filter_map(|task| self.assign(task)).collect();
                kept.sort_unstable();
                let others = self.tasks.keys().copied().filter(|id| kept.binary_search(id).is_err());
                Vec::from_iter(others).into_iter().for_each(|id| self.remove(id));
            }
            Message::Difference(difference) => {
                self.generation = difference.generation;
                difference.tasks.iter().for_each(|task| _ = self.assign(task));
                parse_ids(&difference.removed).for_each(|id| self.remove(id));
            }
            Message::ReportsTaken(_) => {
                for id in std::mem::take(&mut self.preparing) {
                    self.advance(id, self.tasks.get(&id).map_or(TaskState::Ready, |task| task.goal));
                }
            }
            Message::TasksReleased(released) => {
                parse_ids(&released.tasks).for_each(|id| self.advance(id, TaskState::Shutdown));
            }
            Message::NetworkNews(news) => {
                let networks = news.networks.into_iter();
                self.networks
                    .extend(networks.filter_map(|network| {
                        Some((network.name, (network.vni, network.own.parse().ok()?)))
                    }));
                return Some(Outgoing::NetworkNewsFollowed(NetworkNewsFollowed { sequence: news.sequence }));
            }
            _ => {}
        }
        None
    }

    /// Adds or changes a task, and returns its id.
    fn assign(&mut self, assigned: &AssignedTask) -> Option<TaskId> {
        let id: TaskId = assigned.id.parse().ok()?;
        let goal = match assigned.desired.as_str() {
            "ready" => TaskState::Ready,
            "running" => TaskState::Running,
            _ => TaskState::Shutdown,
        };
        match self.tasks.get_mut(&id) {
            Some(task) if task.state == TaskState::Preparing => task.goal = goal,
            Some(_) if assigned.awaits_release => {
                self.stopping.push_back((Instant::now() + choose_release_timeout(assigned), id));
            }
            Some(_) => self.advance(id, goal),
            None => {
                let names = assigned.container.iter().flat_map(|container| container.networks.keys());
                let addresses = names.filter_map(|name| self.choose_address(name)).collect();
                self.tasks.insert(id, Task { state: TaskState::Assigned, goal, addresses });
                self.preparing.push(id);
                self.advance(id, TaskState::Preparing);
            }
        }
        Some(id)
    }

    /// Returns the VNI of a network, and the next address of this node's subnet.
    fn choose_address(&mut self, network: &str) -> Option<(u32, Ipv4Addr)> {
        let (vni, subnet) = *self.networks.get(network)?;
        self.given_addresses += 1;
        Some((vni, Ipv4Addr::from_bits(subnet.gateway().to_bits() + 1 + self.given_addresses % 250)))
    }

    /// Sets and reports the state of a task, unless the task is past it.
    fn advance(&mut self, id: TaskId, state: TaskState) {
        let Some(task) = self.tasks.get_mut(&id).filter(|task| task.state.may_become(state)) else { return };
        if std::mem::replace(&mut task.state, state) == TaskState::Running {
            self.counters.running.fetch_sub(1, Relaxed);
        }
        let mut status = Status::new(state, "");
        match state {
            TaskState::Running => {
                self.counters.running.fetch_add(1, Relaxed);
                self.counters.started.fetch_add(1, Relaxed);
                status.pid = Some(1000);
                status.addresses = task.addresses.clone();
            }
            TaskState::Failed => status.exit = Some(Exit { code: 1, oom_killed: false, signal: None }),
            _ => {}
        }
        self.reports.set(id, status);
    }

    fn remove(&mut self, id: TaskId) {
        self.advance(id, TaskState::Shutdown);
        self.tasks.remove(&id);
        self.reports.remove(id);
    }

    /// Lets an incident happen, and returns the message that tells the leader.
    fn suffer(&mut self, incident: Incident) -> Option<Outgoing> {
        match incident {
            Incident::TaskFails => {
                let (id, _) = self.tasks.iter().rfind(|(_, task)| task.state == TaskState::Running)?;
                self.advance(*id, TaskState::Failed);
                None
            }
            Incident::AddressChanges(address) => {
                self.description.address = address.to_string();
                Some(Outgoing::Description(self.description.clone()))
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let running = self.tasks.values().filter(|task| task.state == TaskState::Running);
        self.counters.running.fetch_sub(running.count() as u64, Relaxed);
    }
}

fn parse_ids(ids: &[String]) -> impl Iterator<Item = TaskId> {
    ids.iter().filter_map(|id| id.parse().ok())
}

fn create_usage() -> Outgoing {
    let disk = DiskSpace { path: "/".to_owned(), size: 1 << 40, available: 1 << 39, ..DiskSpace::default() };
    let node = NodeUse { nano_cpus: fastrand::u64(..1 << 32), memory: 1 << 34, disks: vec![disk] };
    Outgoing::RecentUsage(RecentUsage { node: Some(node), ..RecentUsage::default() })
}
