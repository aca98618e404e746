//! Part of `wharf machine add`: makes sure that the machines reach each other's ports before anything is
//! installed.
//!
//! Two kinds of firewalls can be in the way. The rules of a machine's own firewall can be read, and the
//! missing ones (its `Gaps`) are added. A firewall between the machines, such as that of a cloud, can only be
//! detected by sending packets. So the ports are probed in two rounds:
//!
//! 1. `check`, before the user confirms: the ports that the machines' own firewalls already allow.
//! 2. `apply`, after adding the rules: the ports that these rules have opened.
//!
//! For a probe, the target listens on its ports, and each `Path` has a number. For TCP, the source prints
//! that number if it can connect. For UDP, it sends the number, and the target prints what it receives. A
//! path whose number nobody prints is blocked.

use super::{Addition, reject_problems};
use crate::{
    commands::machine::{
        checks::{self, Finding},
        facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
        firewall::{
            self, Gaps,
            needs::{CONTROLLER_PORT, Host, Port, REGISTRY_PORT, Source, TUNNEL_PORT, is_private},
        },
        members::{Members, SSH_LABEL},
        run_all,
        shell::RunningAction,
    },
    failure::Result,
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use wharf_proto::v1::ProxyDescription;

/// Number of existing machines with which the new ones exchange packets.
const TRIED_OLD_MACHINES: usize = 3;
/// Position of the machine that creates a new cluster.
const FOUNDER: usize = 0;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const OPEN_ADVICE: &str =
    "open it in the firewall of the cloud or the router, or in the machine's own rules of nftables";

/// Changes of the firewalls, and what is needed to try the ports.
pub(super) struct PortPlan<'a> {
    /// The named machines, and then the existing ones.
    parties: Vec<Party<'a>>,
    /// Number of parties that the command names.
    named: usize,
    /// Addresses of the existing controllers.
    controllers: Vec<String>,
}

/// Machine that takes part in the plan, with the rules that its firewall lacks.
struct Party<'a> {
    machine: &'a Machine,
    host: Host,
    gaps: Gaps<'a>,
}

/// Port of `target` that `source` uses. Both are positions in the plan.
struct Path {
    source: usize,
    target: usize,
    port: Port,
}

/// Ports that a round of probes covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    /// The machines' own firewalls allow them already.
    Allowed,
    /// The plan has opened them.
    Opened,
}

/// Logs in to the machines of the existing nodes if a new one joins, because their firewalls must admit it.
pub(super) async fn inspect_members(additions: &[Addition], members: Option<&Members>) -> Vec<Machine> {
    let has_new = additions.iter().any(|addition| addition.machine.facts.find_id(AGENT).is_none());
    let Some(members) = members else { return Vec::new() };
    if !has_new {
        return Vec::new();
    }
    let is_named =
        |id: &str| additions.iter().any(|addition| addition.machine.facts.find_id(AGENT) == Some(id));
    let others = members.nodes.iter().filter(|node| !is_named(&node.id));
    let (nodes, destinations): (Vec<_>, Vec<_>) =
        others.filter_map(|node| Some((node, node.labels.get(SSH_LABEL)?.clone()))).unzip();
    let mut machines = Vec::new();
    for (node, machine) in nodes.into_iter().zip(Machine::inspect_each(&destinations, &[]).await) {
        let cause = match machine {
            Ok(machine) if members.find_node(&machine.facts) == Some(node) => {
                machines.push(machine);
                continue;
            }
            Ok(machine) => format!("{} is another machine", machine.shell.name),
            Err(failure) => failure.message,
        };
        let text =
            format!("its firewall was not checked; if it has one, see wharf doctor {}. {cause}", node.name);
        eprintln!("{}", Finding::warning(&format!("node {}", node.name), &text));
    }
    machines
}

impl<'a> PortPlan<'a> {
    /// `members` is `None` if the first machine creates the cluster.
    pub(super) async fn create(
        additions: &'a [Addition],
        existing: &'a [Machine],
        members: Option<&Members>,
        proxy: Option<&ProxyDescription>,
    ) -> Self {
        let mut named = Vec::new();
        for (position, addition) in additions.iter().enumerate() {
            let facts = &addition.machine.facts;
            let host = match members.and_then(|members| firewall::find_host(facts, members, proxy)) {
                Some(host) if facts.find_id(AGENT).is_some() => Some(host),
                _ => create_host(addition, members.is_none() && position == 0, proxy).await,
            };
            named.extend(host.map(|host| (&addition.machine, host)));
        }
        let new: Vec<Host> =
            named.iter().map(|(_, host)| host.clone()).filter(|host| !host.has_joined).collect();
        let all = [members.map(Host::list_members).unwrap_or_default(), new.clone()].concat();
        let create_party = |machine: &'a Machine, host: Host, needs| {
            let gaps = Gaps::find(&machine.shell.name, &machine.facts, host.address, needs);
            Party { machine, host, gaps }
        };
        let mut parties = Vec::new();
        for (machine, host) in named {
            let mut needs = firewall::list_needs(&machine.facts, &host, &all);
            needs.extend(firewall::list_client_needs(&machine.facts, &host));
            parties.push(create_party(machine, host, needs));
        }
        let named = parties.len();
        for machine in existing {
            if let Some(host) = members.and_then(|members| firewall::find_host(&machine.facts, members, None))
            {
                let needs = firewall::list_needs(&machine.facts, &host, &new);
                parties.push(create_party(machine, host, needs));
            }
        }
        PortPlan { parties, named, controllers: members.map(Members::list_addresses).unwrap_or_default() }
    }

    pub(super) fn describe(&self) -> Vec<String> {
        self.parties.iter().flat_map(|party| party.gaps.describe_plan()).collect()
    }

    /// Tries the ports that need no new rule.
    pub(super) async fn check(&self) -> Result<Vec<Finding>> {
        let waiting = self.parties.iter().take(self.named).filter(|party| !self.admits(party));
        let check = |Party { machine: Machine { shell, facts }, .. }: &Party<'_>| {
            checks::check_connections(&shell.name, facts, &self.controllers)
        };
        Ok(waiting.filter_map(check).chain(self.try_ports(Selection::Allowed).await?).collect())
    }

    /// Returns whether the plan opens the port of an existing controller for a machine.
    fn admits(&self, party: &Party<'_>) -> bool {
        !self.controllers.is_empty()
            && self.parties.iter().any(|other| other.gaps.blocks(&party.host.name, CONTROLLER_PORT))
    }

    /// Adds the rules, and tries their ports.
    pub(super) async fn apply(&self) -> Result<()> {
        let warnings = run_all(self.parties.iter().map(|party| party.gaps.close(party.machine))).await?;
        let mut findings: Vec<Finding> = warnings.into_iter().flatten().collect();
        let admitted = self.parties.iter().filter(|party| self.admits(party));
        let check = async |Party { machine: Machine { shell, .. }, .. }: &Party<'_>| {
            let facts = Facts::read(shell, &self.controllers).await?;
            Ok(checks::check_connections(&shell.name, &facts, &self.controllers))
        };
        findings.extend(run_all(admitted.map(check)).await?.into_iter().flatten());
        findings.extend(self.try_ports(Selection::Opened).await?);
        reject_problems(&findings)
    }

    /// Returns the paths that the cluster needs and that can be probed in this round.
    fn list_paths(&self, selection: Selection) -> Vec<Path> {
        let is_private_cluster = self.has_private_controller();
        let parties = || self.parties.iter().take(self.named + TRIED_OLD_MACHINES).enumerate();
        let mut paths = Vec::new();
        for ((source, from), (target, to)) in parties().flat_map(|from| parties().map(move |to| (from, to))) {
            if source == target || (from.host.has_joined && to.host.has_joined) {
                continue;
            }
            let is_direct =
                !is_private(to.host.address) || (is_private_cluster && from.host.is_next_to(&to.host));
            for port in from.host.list_used_ports(&to.host) {
                let is_opened = to.gaps.blocks(&from.host.name, port);
                // If a program already listens on the port, only TCP can be probed, because a node's UDP
                // tunnel does not report what it receives. Existing controllers are probed by
                // `check_connections` instead.
                let can_try = if to.has_listener(port) {
                    !port.is_udp() && (port != CONTROLLER_PORT || self.controllers.is_empty())
                } else {
                    !to.host.has_joined
                };
                let is_needed = is_direct || port == CONTROLLER_PORT || port == REGISTRY_PORT;
                if can_try && is_needed && is_opened == (selection == Selection::Opened) {
                    paths.push(Path { source, target, port });
                }
            }
        }
        paths
    }

    /// Returns the machine that creates the cluster, unless the cluster exists.
    fn find_founder(&self) -> Option<&Party<'a>> {
        if self.controllers.is_empty() { self.parties.first() } else { None }
    }

    /// Returns whether a controller has a private address. If all have public addresses, similar private
    /// addresses of two machines may belong to different networks.
    fn has_private_controller(&self) -> bool {
        let controllers =
            self.controllers.iter().filter_map(|address| address.rsplit_once(':')?.0.parse().ok());
        controllers.chain(self.find_founder().map(|party| party.host.address)).any(is_private)
    }

    /// Probes the ports of one round, and returns a finding for each blocked port.
    async fn try_ports(&self, selection: Selection) -> Result<Vec<Finding>> {
        let paths = self.list_paths(selection);
        // This computer also has to reach the controller of a new cluster.
        let founder = self.find_founder().filter(|party| {
            let is_opened = party
                .gaps
                .needs
                .iter()
                .any(|need| matches!(need.source, Source::Client(_)) && need.port == CONTROLLER_PORT);
            is_opened == (selection == Selection::Opened)
        });
        let mut targets: Vec<(usize, Port)> = paths.iter().map(|path| (path.target, path.port)).collect();
        if founder.is_some() {
            targets.push((FOUNDER, CONTROLLER_PORT));
        }
        let listeners = self.start_listeners(targets).await?;

        // The first line of a listener names the ports that it could open. Other ports cannot be probed.
        let is_listening = |target: usize, port: Port| {
            let has_started = |line: &str| line.split(' ').any(|found| found == port.to_string());
            self.parties[target].has_listener(port)
                || listeners.iter().any(|(at, listener)| *at == target && has_started(&listener.first_line))
        };
        let paths: Vec<Path> =
            paths.into_iter().filter(|path| is_listening(path.target, path.port)).collect();
        let founder =
            if founder.is_some() && is_listening(FOUNDER, CONTROLLER_PORT) { founder } else { None };

        let sent = run_all((0..self.parties.len()).map(|source| self.send_packets(source, &paths)));
        let from_here = join_all(founder.map(Party::check_from_here));
        let (sent, from_here) = tokio::join!(sent, from_here);
        let received = run_all(listeners.into_iter().map(|(_, listener)| listener.finish())).await?;

        let mut findings = self.report_blocked_paths(&paths, &[sent?, received].concat());
        findings.extend(from_here.into_iter().flatten());
        Ok(findings)
    }

    /// Starts a temporary listener on each target machine, for its ports on which no program listens yet.
    /// Returns the listeners with the positions of their machines.
    async fn start_listeners(&self, targets: Vec<(usize, Port)>) -> Result<Vec<(usize, RunningAction)>> {
        let mut ports_by_target: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
        for (target, port) in targets {
            if !self.parties[target].has_listener(port) {
                ports_by_target.entry(target).or_default().insert(port.to_string());
            }
        }
        run_all(ports_by_target.iter().map(async |(target, ports)| {
            let words: Vec<&str> =
                ["receive_packets"].into_iter().chain(ports.iter().map(String::as_str)).collect();
            Ok((*target, self.parties[*target].machine.shell.start(&words).await?))
        }))
        .await
    }

    /// Returns a finding for each port that some paths do not reach. `outputs` list the numbers of the open
    /// paths.
    fn report_blocked_paths(&self, paths: &[Path], outputs: &[String]) -> Vec<Finding> {
        let open_paths: BTreeSet<usize> =
            outputs.iter().flat_map(|text| text.lines()).filter_map(|line| line.parse().ok()).collect();
        let mut blocked_sources: BTreeMap<(usize, Port), Vec<&Host>> = BTreeMap::new();
        for (number, path) in paths.iter().enumerate() {
            if !open_paths.contains(&number) {
                blocked_sources
                    .entry((path.target, path.port))
                    .or_default()
                    .push(&self.parties[path.source].host);
            }
        }
        blocked_sources
            .iter()
            .map(|((target, port), sources)| self.parties[*target].report_closed(*port, sources))
            .collect()
    }

    /// Returns the numbers of the TCP paths that are open, one in each line.
    async fn send_packets(&self, source: usize, paths: &[Path]) -> Result<String> {
        let own = paths.iter().enumerate().filter(|(_, path)| path.source == source);
        let own: Vec<String> = own
            .map(|(number, path)| {
                format!("{number}:{}:{}", self.parties[path.target].host.address, path.port)
            })
            .collect();
        if own.is_empty() {
            return Ok(String::new());
        }
        let words: Vec<&str> = ["send_packets"].into_iter().chain(own.iter().map(String::as_str)).collect();
        self.parties[source].machine.shell.call(&words).await
    }
}

impl Party<'_> {
    fn has_listener(&self, port: Port) -> bool {
        self.machine.facts.has("port", &port.to_string())
    }

    /// Checks that this computer reaches the port of the machine's controller. A failure is only a warning,
    /// because the user may plan to use a tunnel.
    async fn check_from_here(&self) -> Option<Finding> {
        let Machine { shell, .. } = self.machine;
        for host in shell.find_host().await.into_iter().chain([self.host.address.to_string()]) {
            if let Ok(Ok(_)) =
                timeout(CONNECT_TIMEOUT, TcpStream::connect((host, CONTROLLER_PORT.number))).await
            {
                return None;
            }
        }
        let text =
            format!("this computer does not reach its port {CONTROLLER_PORT}, which it needs; {OPEN_ADVICE}");
        Some(Finding::warning(&shell.name, &text))
    }

    fn report_closed(&self, port: Port, sources: &[&Host]) -> Finding {
        let names: Vec<&str> = sources.iter().map(|host| host.name.as_str()).collect();
        let effect = match port {
            CONTROLLER_PORT => "which nodes need to join",
            REGISTRY_PORT => "which nodes need for images",
            TUNNEL_PORT => "which containers need to reach each other",
            _ if port.is_udp() => "which encrypted traffic needs",
            _ => "without which each node pulls all images from the registry",
        };
        let text = format!(
            "packets from {} do not reach {} at {port}, {effect}; {OPEN_ADVICE}",
            names.join(", "),
            self.host.address
        );
        // Between other subnets, NAT may be the cause, and then the nodes find another way.
        let shares_subnet =
            sources.iter().any(|host| host.address.octets()[..3] == self.host.address.octets()[..3]);
        let is_problem = port == CONTROLLER_PORT || (port == TUNNEL_PORT && shares_subnet);
        Finding { is_problem, ..Finding::problem(&self.machine.shell.name, &text) }
    }
}

/// Returns the host of a machine whose node the cluster does not have yet.
async fn create_host(addition: &Addition, is_first: bool, proxy: Option<&ProxyDescription>) -> Option<Host> {
    let Machine { shell, facts } = &addition.machine;
    let address: Ipv4Addr = addition.address.parse().ok()?;
    let is_founder = is_first && (facts.find_id(CONTROLLER).is_none() || facts.has("feature", "bootstrap"));
    let is_planned = |role: &&str| *role == AGENT || is_founder || facts.find_id(role).is_some();
    let roles: Vec<&str> = [CONTROLLER, AGENT, REGISTRY].into_iter().filter(is_planned).collect();

    // With --address, the route to the controllers may begin at another address.
    let mut outer: Vec<Ipv4Addr> = Vec::new();
    if !is_first && let Ok(route_source) = facts.get("address").parse() {
        outer.push(route_source);
    }
    // If ssh reaches the machine at an address that it does not have, that is the address of its NAT gateway.
    if let Some(name) = shell.find_host().await {
        let found = lookup_host((name, 0)).await.into_iter().flatten();
        let found = found.filter_map(|socket| if let IpAddr::V4(ip) = socket.ip() { Some(ip) } else { None });
        outer.extend(
            found.filter(|ip| !ip.is_loopback() && facts.list_addresses().all(|(_, own)| own != *ip)),
        );
    }
    outer.retain(|other| *other != address);

    let read = |name: &str| proxy.and_then(|proxy| proxy.settings.get(name));
    let web_ports = [("http-port", 80), ("https-port", 443)]
        .map(|(name, default)| read(name).and_then(|port| port.parse().ok()).unwrap_or(default));
    // A rule must not expose another program that listens there.
    let is_free = |port: &u16| *port != 0 && !facts.has("port", &Port::tcp(*port).to_string());
    let has_proxy = read("node-label").is_none_or(String::is_empty);
    let web_ports = web_ports.into_iter().filter(|port| has_proxy && is_free(port)).collect();
    Some(Host { outer, has_joined: false, web_ports, ..Host::new(&shell.name, address, &roles) })
}
