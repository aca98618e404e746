//! Sends the configuration of the reverse proxy to the agents: the routing table, certificates, and the
//! answers to ACME challenges.
//!
//! `ProxyData` is shared by all sessions, and is derived lazily from the state. `SentToProxy` remembers what
//! one session has sent, so that a `ProxyNews` message repeats neither the table nor a certificate. Each
//! message has a sequence number, which the agent confirms in its `ProxyStatus`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::DispatcherState;
use wharf_leader::routing::{
    Routing,
    certificates::{FALLBACK_NAME, is_served, list_private_hosts, rank_certificate},
};
use wharf_model::{FileKind, Issuer, NodeState, ProxyRecord, ids::NodeId};
use wharf_proto::v1::{HostRoutes, ProxyCertificate, ProxyFile, ProxyNews, ProxyStatus};
use wharf_replicated::{event::Event, state::State};
use wharf_routes::control::{Challenge, Entrance};

/// Limits of an agent's status. A proxy has one port for HTTP and one for HTTPS.
const MAX_PROBLEM_CHARS: usize = 1000;
const MAX_PORTS: usize = 2;

/// Data that all proxies share.
#[derive(Debug, Default)]
pub(super) struct ProxyData {
    routing: Arc<Routing>,
    /// Host names that get their certificates from the cluster's own CA, and not through ACME.
    private_hosts: BTreeSet<String>,
    /// Table of `routing` as JSON.
    table: Bytes,
    /// False if `routing` has to be derived again. That happens only when it is needed, so that many events
    /// cost it once.
    is_current: bool,
    /// Answers to ACME challenges, by their numbers.
    challenges: BTreeMap<u64, Challenge>,
    last_challenge: u64,
}

impl ProxyData {
    pub(super) fn refresh(&mut self, state: &State) {
        if !self.is_current {
            self.is_current = true;
            self.routing = Arc::new(Routing::derive(state));
            self.private_hosts = list_private_hosts(&self.routing);
            // Serializing cannot fail, because JSON supports all keys of a table.
            self.table = serde_json::to_vec(&self.routing.table).unwrap_or_default().into();
        }
    }

    /// Returns the connections that a node has to take from the proxies of other nodes, if there are any.
    pub(super) fn describe_host_routes(&self, state: &State, node: NodeId) -> Option<HostRoutes> {
        let routes = &self.routing.host_routes;
        let ports = routes.ports.get(&node)?;
        Some(HostRoutes {
            address: state.node(node)?.description.address.clone(),
            ports: ports.iter().copied().map(u32::from).collect(),
            proxies: routes.proxies.iter().map(ToString::to_string).collect(),
        })
    }

    /// Adds the table to a message, with the secrets and configs that it names, still encrypted.
    fn add_table(&self, state: &State, news: &mut ProxyNews) {
        news.table = self.table.clone();
        news.files.extend(self.routing.files.iter().filter_map(|(kind, name, version)| {
            Some(ProxyFile {
                data: state.file_version(*kind, name, version)?.data.bytes().to_vec().into(),
                kind: if *kind == FileKind::Secret { "secret" } else { "config" }.to_owned(),
                name: name.clone(),
                version: version.clone(),
            })
        }));
    }
}

/// Settings that one session has sent to the proxy of its node, and the agent's response.
#[derive(Debug, Default)]
pub(super) struct SentToProxy {
    sequence: u64,
    /// Ports of the last message. `None` until this session has sent one; a proxy may still run from an
    /// earlier session.
    ports: Option<Vec<(Entrance, u16)>>,
    /// True if the node is drained or shuts down, so that the proxy's health check has to fail.
    is_draining: bool,
    node_address: String,
    table: Bytes,
    /// Fingerprints of the certificates that the agent has.
    certificates: BTreeSet<String>,
    /// Number of each challenge, with the sequence number of its first message.
    challenges: BTreeMap<u64, u64>,
    status: Option<ProxyStatus>,
}

impl SentToProxy {
    /// Returns the next message, with encrypted keys, or `None` if nothing has changed.
    pub(super) fn take_changes(
        &mut self,
        state: &State,
        data: &ProxyData,
        node: NodeId,
    ) -> Option<ProxyNews> {
        let node = state.node(node)?;
        let ports = data.routing.list_ports(state, node);
        let sequence = self.sequence + 1;
        if ports.is_empty() {
            return self.stop_proxy(sequence);
        }
        let find_port = |wanted| {
            ports.iter().find(|(entrance, _)| *entrance == wanted).map_or(0, |(_, port)| u32::from(*port))
        };
        let mut news = ProxyNews {
            sequence,
            http_port: find_port(Entrance::Http),
            https_port: find_port(Entrance::Https),
            is_draining: node.must_release_tasks(),
            node_address: node.description.address.clone(),
            ..ProxyNews::default()
        };
        self.add_certificates(state, data, &mut news);
        let certificates: BTreeSet<String> = news.certificate_ids.iter().cloned().collect();
        let has_same_listeners = self.ports.as_ref() == Some(&ports) && self.is_draining == news.is_draining;
        let has_same_contents = || {
            self.table == data.table
                && self.node_address == news.node_address
                && self.certificates == certificates
                && self.challenges.keys().eq(data.challenges.keys())
        };
        if has_same_listeners && has_same_contents() {
            return None;
        }
        if self.table != data.table {
            data.add_table(state, &mut news);
            self.table = data.table.clone();
        }
        news.challenges =
            serde_json::to_vec(&data.challenges.values().collect::<Vec<_>>()).unwrap_or_default().into();
        // A challenge keeps the number of its first message, which `is_challenge_ready` compares with the
        // agent's confirmation.
        self.challenges = data
            .challenges
            .keys()
            .map(|id| (*id, self.challenges.get(id).copied().unwrap_or(sequence)))
            .collect();
        self.sequence = sequence;
        self.ports = Some(ports);
        self.certificates = certificates;
        self.is_draining = news.is_draining;
        self.node_address.clone_from(&news.node_address);
        Some(news)
    }

    /// Handles a node that should run no proxy. Returns a message without ports, which stops the proxy, if
    /// one may be running.
    fn stop_proxy(&mut self, sequence: u64) -> Option<ProxyNews> {
        let may_run = match &self.ports {
            Some(sent_ports) => !sent_ports.is_empty(),
            // This session has sent nothing. A status shows that a proxy may be left from an earlier session.
            None => self.status.is_some(),
        };
        let ports = if may_run { Some(Vec::new()) } else { self.ports.take() };
        // Forget what was sent, so that a new proxy gets everything again.
        *self = SentToProxy { sequence, ports, status: self.status.take(), ..Self::default() };
        may_run.then(|| ProxyNews { sequence, ..ProxyNews::default() })
    }

    /// Adds the ids of all certificates to a message, and the contents of those that the agent does not have
    /// yet.
    fn add_certificates(&self, state: &State, data: &ProxyData, news: &mut ProxyNews) {
        for known in state.site_certificates().filter(|known| is_served(state, &data.private_hosts, known)) {
            let Some(issued) = &known.issued else { continue };
            let id = issued.fingerprint.clone();
            if !self.certificates.contains(&id) {
                // The fallback certificate is for all names that have no other certificate. It is sent
                // without names.
                let is_fallback = known.issuer == Issuer::Cluster && *known.name == *FALLBACK_NAME;
                news.certificates.push(ProxyCertificate {
                    id: id.clone(),
                    names: if is_fallback { Vec::new() } else { issued.names.clone() },
                    rank: rank_certificate(known),
                    expires: issued.expires.0,
                    chain: issued.chain.clone(),
                    key: issued.key.bytes().to_vec().into(),
                });
            }
            news.certificate_ids.push(id);
        }
    }
}

/// Returns the nodes that should have a proxy, and are not down.
pub fn list_proxy_nodes(state: &State, routing: &Routing) -> impl Iterator<Item = NodeId> {
    let live = state.nodes().filter(|node| node.status.state != NodeState::Down);
    live.filter(|node| !routing.list_ports(state, node).is_empty()).map(|node| node.id)
}

impl DispatcherState {
    /// Notifies the sessions if an event concerns their proxies.
    pub(super) fn observe_proxies(&mut self, state: &State, event: &Event) {
        // If the routes are outdated already, the sessions were notified when that happened.
        let changes_routes = self.proxies.is_current && self.proxies.routing.is_affected_by(state, event);
        let changes_certificates = matches!(
            event,
            Event::ProxyRecordStored { record: ProxyRecord::Certificate(_) | ProxyRecord::Settings(_) }
                | Event::SiteCertificateRemoved { .. }
        );
        if changes_routes {
            self.proxies.is_current = false;
        }
        if changes_routes || changes_certificates {
            self.update_all_outboxes(|outbox| outbox.proxy = true);
        } else if let Event::AvailabilityChanged { node, .. } = event {
            // This can change `is_draining` of that node.
            self.update_outbox(*node, |outbox| outbox.proxy = true);
        }
    }

    /// Derives the routes again, and sends everything again.
    pub(super) fn resync_proxies(&mut self) {
        self.proxies.is_current = false;
        // Keys and secrets may have been left out, because this controller could not decrypt them.
        for session in self.sessions.values_mut() {
            session.proxy.certificates.clear();
            session.proxy.table.clear();
        }
    }

    pub(super) fn handle_proxy_status(&mut self, node: NodeId, mut status: ProxyStatus) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        status.problem = status.problem.chars().take(MAX_PROBLEM_CHARS).collect();
        status.ports.truncate(MAX_PORTS);
        // The first status may show a proxy that is left from a time when there were routes, and has to be
        // stopped.
        let is_first_status = session.proxy.status.is_none();
        session.proxy.status = Some(status);
        if is_first_status {
            self.update_outbox(node, |outbox| outbox.proxy = true);
        }
    }

    /// Returns the current routes.
    pub fn find_routing(&mut self, state: &State) -> Arc<Routing> {
        self.proxies.refresh(state);
        self.proxies.routing.clone()
    }

    /// Returns what a node's agent has reported about its proxy in its current session.
    #[must_use]
    pub fn find_proxy_status(&self, node: NodeId) -> Option<ProxyStatus> {
        self.sessions.get(&node)?.proxy.status.clone()
    }

    /// Returns the nodes whose agents report a problem of their proxy, each with that problem.
    #[must_use]
    pub fn list_proxy_failures(&self) -> Vec<(NodeId, String)> {
        let statuses =
            self.sessions.iter().filter_map(|(node, session)| Some((*node, session.proxy.status.as_ref()?)));
        let failures = statuses.filter(|(_, status)| !status.problem.is_empty());
        failures.map(|(node, status)| (node, status.problem.clone())).collect()
    }

    /// Sends the answer to a challenge to all proxies, and returns its number.
    pub fn add_challenge(&mut self, challenge: Challenge) -> u64 {
        self.proxies.last_challenge += 1;
        self.proxies.challenges.insert(self.proxies.last_challenge, challenge);
        self.update_all_outboxes(|outbox| outbox.proxy = true);
        self.proxies.last_challenge
    }

    /// Takes the answer to a challenge back.
    pub fn remove_challenge(&mut self, number: u64) {
        self.proxies.challenges.remove(&number);
        self.update_all_outboxes(|outbox| outbox.proxy = true);
    }

    /// Returns whether the proxies of all nodes that are not down have the answer to a challenge.
    pub fn is_challenge_ready(&mut self, state: &State, number: u64) -> bool {
        let routing = self.find_routing(state);
        list_proxy_nodes(state, &routing).all(|node| {
            let Some(session) = self.sessions.get(&node) else { return false };
            let Some(status) = &session.proxy.status else { return false };
            session
                .proxy
                .challenges
                .get(&number)
                .is_some_and(|first_sequence| status.sequence >= *first_sequence)
        })
    }
}
