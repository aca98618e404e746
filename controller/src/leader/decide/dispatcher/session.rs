//! Session of one agent on the leader. Events only set flags in its `Outbox`. When the agent can receive,
//! `take_messages` builds the messages from the current state, in the order that the agent needs: whatever a
//! task depends on (networks, registry logins, secrets) comes before the assignment with that task.

use std::{collections::BTreeSet, mem::take, time::Duration};

use super::deleted_volumes::add_orders;
use super::{
    assignment::Assignment,
    network_changes::NetworkChanges,
    network_updates::{NetworkContext, NetworkUpdates},
    node_tasks::NodeTasks,
    proxies::{ProxyData, SentToProxy},
    registries::SentSettings,
};
use crate::base::clock::millis;
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{
    Controllers, FloatingAddress, HeartbeatTaken, HostRoutes, NetworkNews, OpenStream, Pace, RemoveVolumes,
    ReportsTaken, TasksReleased, Welcome, controller_message::Message,
};
use wharf_replicated::state::State;

/// Largest number of stream requests that wait for an agent.
const MAX_STREAM_REQUESTS: usize = 256;

/// Identifies a session by its node and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionKey {
    /// The node.
    pub node: NodeId,
    /// Number of the session, increasing over all sessions of a term.
    pub number: u64,
}

/// Messages that wait to be sent to an agent. Most of them are built only when they are sent: until then, a
/// flag marks each kind that is due. So changes are merged, and an agent that reads slowly costs no memory.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Outbox {
    pub(super) welcome: bool,
    pub(super) heartbeat_settings: bool,
    pub(super) controller_addresses: bool,
    /// Highest sequence number of committed reports that has to be acknowledged.
    pub(super) acknowledged_reports: Option<u64>,
    /// True if a heartbeat has to be acknowledged.
    pub(super) acknowledges_heartbeat: bool,
    pub(super) full_assignment: bool,
    /// True if there may be volumes that the node has to delete.
    pub(super) volumes_to_delete: bool,
    /// True if the registry settings may have changed.
    pub(super) registry_settings: bool,
    /// True if the routes, certificates or challenges may have changed.
    pub(super) proxy: bool,
    /// True if the node's rank as a candidate for the proxy's floating IP address has changed.
    pub(super) floating_address: bool,
    pub(super) changed_tasks: BTreeSet<TaskId>,
    /// True if everything about the node's networks has to be sent, instead of `changed_networks` only.
    pub(super) all_networks: bool,
    /// Changed items of the node's networks.
    pub(super) changed_networks: NetworkChanges,
    /// Tasks that have to stop, and to which no node sends new connections any more.
    pub(super) released_tasks: BTreeSet<TaskId>,
    /// Streams that the agent has to open.
    streams: Vec<OpenStream>,
}

impl Outbox {
    /// Adds a request for a stream. Returns false if too many are waiting.
    pub(super) fn push_stream(&mut self, stream: OpenStream) -> bool {
        let has_capacity = self.streams.len() < MAX_STREAM_REQUESTS;
        if has_capacity {
            self.streams.push(stream);
        }
        has_capacity
    }
}

/// Data that all sessions share for building their messages.
pub(super) struct SessionContext<'a> {
    pub(super) term: u64,
    /// Interval at which agents should send heartbeats.
    pub(super) heartbeat: Duration,
    /// Time without a message after which a node is down. It is sent under the name `ttl`.
    pub(super) node_timeout: Duration,
    pub(super) controllers: &'a [String],
    pub(super) node_tasks: &'a NodeTasks,
    pub(super) networks: NetworkContext<'a>,
    pub(super) proxies: &'a ProxyData,
    pub(super) floating_part: Option<&'a FloatingAddress>,
    pub(super) state: &'a State,
}

/// Session of one agent.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) key: SessionKey,
    pub(super) outbox: Outbox,
    /// Interval at which the agent sends heartbeats. 0 if it has not reported one.
    pub(super) heartbeat_interval: Duration,
    /// Id of the agent's process. Empty if the agent does not send one.
    pub(super) process: String,
    /// Time of the agent's last message.
    pub(super) last_message: Duration,
    pub(super) network_updates: NetworkUpdates,
    pub(super) proxy: SentToProxy,
    /// Connections of other proxies that the agent was last told to take.
    host_routes: Option<HostRoutes>,
    assignment: Assignment,
    registries: SentSettings,
}

impl Session {
    pub(super) fn new(key: SessionKey, term: u64, process: String) -> Self {
        let outbox = Outbox {
            welcome: true,
            controller_addresses: true,
            full_assignment: true,
            volumes_to_delete: true,
            ..Outbox::default()
        };
        Session {
            key,
            outbox,
            heartbeat_interval: Duration::ZERO,
            process,
            last_message: Duration::ZERO,
            network_updates: NetworkUpdates::new(key.node),
            assignment: Assignment::new(key.node, term, key.number),
            registries: SentSettings::default(),
            proxy: SentToProxy::default(),
            host_routes: None,
        }
    }

    /// Returns only the small messages for which the agent waits with a timeout, and removes them from the
    /// outbox.
    pub(super) fn take_answers(&mut self, context: &SessionContext<'_>) -> Vec<Message> {
        // Runs `take_messages` on an outbox that has only these flags, and then puts the rest back.
        let mut rest = take(&mut self.outbox);
        self.outbox = Outbox {
            welcome: take(&mut rest.welcome),
            heartbeat_settings: take(&mut rest.heartbeat_settings),
            acknowledged_reports: take(&mut rest.acknowledged_reports),
            acknowledges_heartbeat: take(&mut rest.acknowledges_heartbeat),
            ..Outbox::default()
        };
        let messages = self.take_messages(context);
        self.outbox = rest;
        messages
    }

    /// Returns the messages to send now, and removes them from the outbox.
    pub(super) fn take_messages(&mut self, context: &SessionContext<'_>) -> Vec<Message> {
        let mut outbox = take(&mut self.outbox);
        if context.state.node(self.key.node).is_some_and(|node| node.volumes.awaits_report) {
            // After the cluster was restored from a backup, the node must report its volumes first, so that
            // tasks whose volumes have moved since the backup can be reassigned. Until then, the full
            // assignment stays in the outbox. It will include the changes that are dropped here.
            self.outbox.full_assignment = take(&mut outbox.full_assignment);
            outbox.changed_tasks.clear();
            outbox.changed_networks = NetworkChanges::default();
            outbox.all_networks = false;
        }
        let mut messages = Vec::new();
        self.add_session_messages(context, &outbox, &mut messages);
        // The proxy's settings come before the networks and tasks, because it has to give up a port before a
        // service gets it.
        if outbox.proxy || outbox.full_assignment {
            messages.extend(
                self.proxy
                    .take_changes(context.state, context.proxies, self.key.node)
                    .map(Message::ProxyNews),
            );
            let host_routes = context.proxies.describe_host_routes(context.state, self.key.node);
            outbox.all_networks |= host_routes != self.host_routes;
            self.host_routes = host_routes;
        }
        // Network updates have to arrive before the tasks that use the networks.
        let update = if outbox.full_assignment || outbox.all_networks {
            let host_routes = self.host_routes.clone();
            Some(NetworkNews { host_routes, ..self.network_updates.build_full(context.networks) })
        } else {
            // Many changes are split over several updates, and the rest returns to the outbox. But if
            // tasks follow, all changes are sent now, so that new tasks find the names of all tasks that
            // have started before them.
            let needs_all = !outbox.changed_tasks.is_empty();
            let changed = outbox.changed_networks.take_next(needs_all);
            self.outbox.changed_networks = take(&mut outbox.changed_networks);
            self.network_updates.build_difference(context.networks, changed)
        };
        messages.extend(update.map(Message::NetworkNews));
        self.add_assignment_messages(context, &mut outbox, &mut messages);
        if !outbox.released_tasks.is_empty() {
            let tasks = outbox.released_tasks.iter().map(ToString::to_string).collect();
            messages.push(Message::TasksReleased(TasksReleased { tasks }));
        }
        if outbox.volumes_to_delete || outbox.full_assignment {
            messages.extend(self.volumes_to_remove(context).map(Message::RemoveVolumes));
        }
        messages.extend(outbox.streams.into_iter().map(Message::OpenStream));
        messages
    }

    /// Adds the small messages that do not depend on tasks: the welcome, settings and acknowledgements.
    fn add_session_messages(
        &self,
        context: &SessionContext<'_>,
        outbox: &Outbox,
        messages: &mut Vec<Message>,
    ) {
        // The welcome contains the heartbeat settings. Later changes of them are sent as `Pace`.
        if outbox.welcome {
            messages.push(Message::Welcome(self.create_welcome(context)));
        } else if outbox.heartbeat_settings {
            let heartbeat = millis(self.jitter_interval(context.heartbeat));
            messages.push(Message::Pace(Pace { heartbeat, ttl: millis(context.node_timeout) }));
        }
        if outbox.controller_addresses {
            messages.push(Message::Controllers(Controllers { addresses: context.controllers.to_vec() }));
        }
        if let Some(sequence) = outbox.acknowledged_reports {
            messages.push(Message::ReportsTaken(ReportsTaken { sequence }));
        }
        if outbox.acknowledges_heartbeat {
            // The leader moves the tasks away when the machine shuts down.
            let is_single_server = super::start_order::is_single_server(context.state);
            messages.push(Message::HeartbeatTaken(HeartbeatTaken { releases_tasks: true, is_single_server }));
        }
        // An empty message tells the node that it is no longer a candidate for the floating address.
        if outbox.floating_address || (outbox.welcome && context.floating_part.is_some()) {
            messages.push(Message::FloatingAddress(context.floating_part.cloned().unwrap_or_default()));
        }
    }

    /// Adds the assignment or its changes, after the registry logins, secrets and configs that its tasks
    /// need.
    fn add_assignment_messages(
        &mut self,
        context: &SessionContext<'_>,
        outbox: &mut Outbox,
        messages: &mut Vec<Message>,
    ) {
        if outbox.full_assignment {
            self.registries.reset();
        }
        if outbox.full_assignment || outbox.registry_settings || !outbox.changed_tasks.is_empty() {
            let tasks = context.node_tasks.tasks_of(self.key.node);
            messages.extend(self.registries.take_changes(context.state, tasks).map(Message::Registries));
        }
        // Tasks that have to stop, but keep running until no node sends them new connections.
        let draining = context.networks.draining;
        // Building the assignment determines the files, so it is built first and sent last.
        if outbox.full_assignment {
            let tasks = context.node_tasks.tasks_of(self.key.node);
            let full = self.assignment.build_full(context.state, tasks, draining);
            messages.extend(self.assignment.take_files(context.state).map(Message::File));
            messages.push(Message::Full(full));
        } else if !outbox.changed_tasks.is_empty() {
            let changed = take(&mut outbox.changed_tasks);
            let difference = self.assignment.build_difference(context.state, changed, draining);
            messages.extend(self.assignment.take_files(context.state).map(Message::File));
            messages.extend(difference.map(Message::Difference));
        }
    }

    /// Returns the volumes that the agent has to delete, or `None` if there are none.
    fn volumes_to_remove(&self, context: &SessionContext<'_>) -> Option<RemoveVolumes> {
        let removing = context.state.volumes().filter(|volume| volume.removing);
        let on_node = removing.filter(|volume| volume.data.is_on(self.key.node));
        let mut remove = RemoveVolumes {
            names: on_node.map(|volume| volume.name.to_string()).collect(),
            ..RemoveVolumes::default()
        };
        let node = context.state.node(self.key.node);
        for (name, move_number) in node.iter().flat_map(|node| &node.volumes.to_delete) {
            // With a number, the node deletes only the data that the move with this number has copied to it.
            match move_number {
                Some(number) => drop(remove.brought_by.insert(name.to_string(), *number)),
                None => remove.names.push(name.to_string()),
            }
        }
        let moved = node.iter().flat_map(|node| &node.volumes.keeps_snapshots);
        remove.keep_snapshots.extend(moved.map(ToString::to_string));
        add_orders(context.state, self.key.node, &mut remove);
        (remove != RemoveVolumes::default()).then_some(remove)
    }

    /// Creates the first message of the session.
    fn create_welcome(&self, context: &SessionContext<'_>) -> Welcome {
        let SessionKey { node, number } = self.key;
        let name = context.state.node(node).map(|node| node.name.clone());
        Welcome {
            term: context.term,
            session: number,
            heartbeat: millis(self.jitter_interval(context.heartbeat)),
            ttl: millis(context.node_timeout),
            node_id: node.to_string(),
            node_name: name.unwrap_or_default(),
        }
    }

    /// Returns 80 to 100 % of the heartbeat interval, different for each session. Otherwise, agents that
    /// reconnected at the same moment would always send their heartbeats together.
    fn jitter_interval(&self, heartbeat: Duration) -> Duration {
        let SessionKey { node, number } = self.key;
        let percent = node.0.wrapping_mul(31).wrapping_add(number) % 21 + 80;
        heartbeat * u32::try_from(percent).unwrap_or(100) / 100
    }
}
