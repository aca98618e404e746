//! Part of `wharf machine add`: makes sure that the machines reach each other's ports before anything is
//! installed.
//!
//! Two kinds of firewalls can be in the way. The rules of a machine's own firewall can be read, and the
//! missing ones (its `Gaps`) are added. A firewall between the machines, such as a cloud's firewall, can only
//! be detected by sending packets. So the ports are probed in two rounds:
//!
//! 1. `check`, before the user confirms: the ports that the machines' own firewalls already allow.
//! 2. `apply`, after adding the rules: the ports that these rules have opened.
//!
//! For a probe, the target listens on its ports, and each `Path` has a number. For TCP, the source prints
//! that number if it can connect. For UDP, it sends the number, and the target prints what it receives. A
//! path whose number nobody prints is blocked.

use super::Addition;
use crate::{
    checks::{self, Finding, reject_problems},
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    failure::Result,
    firewall::{
        self, Gaps,
        needs::{
            CONTROLLER_PORT, Host, Port, REGISTRY_PORT, Source, TUNNEL_PORT, WIREGUARD_PORT, is_private,
        },
    },
    members::{Members, SSH_LABEL},
    output::advise_wharf,
    shell::RunningAction,
    steps::run_all,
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
    /// Number of parties that the command names. They are at the start of `parties`.
    named: usize,
    /// Addresses of the existing controllers; empty if the first machine creates the cluster.
    controllers: Vec<String>,
    /// Names of the new machines that will encrypt their traffic.
    encrypting: BTreeSet<String>,
}

/// Machine that takes part in the plan, with the rules that its firewall lacks.
struct Party<'a> {
    machine: &'a Machine,
    /// Addresses and roles of the machine, from which the needed ports follow.
    host: Host,
    gaps: Gaps<'a>,
}

/// Port of `target` that `source` uses. Both are indexes of `PortPlan::parties`.
struct Path {
    source: usize,
    target: usize,
    port: Port,
}

/// One of the two rounds of probes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    /// Probes the ports that the machines' own firewalls allow already.
    Allowed,
    /// Probes the ports that the plan has opened.
    Opened,
}

impl Round {
    /// Returns whether this round probes a port. `needs_rule` is true if the plan adds a rule for the port.
    fn covers(self, needs_rule: bool) -> bool {
        match self {
            Round::Allowed => !needs_rule,
            Round::Opened => needs_rule,
        }
    }
}

/// Logs in to the machines of the existing nodes if a new node joins, because their firewalls must admit it.
/// Nodes without an SSH destination in their labels are skipped. A failed login only causes a warning.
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
        let text = format!(
            "its firewall was not checked; if it has one, see {}. {cause}",
            advise_wharf(["doctor", &node.name])
        );
        eprintln!("{}", Finding::warning(&format!("node {}", node.name), &text));
    }
    machines
}

impl<'a> PortPlan<'a> {
    /// Finds the rules that the firewall of each machine lacks. A named machine must admit all members, the
    /// new machines and this computer. An existing machine only has to admit the new machines.
    ///
    /// `members` is `None` if the first machine creates the cluster. `proxy` has the ports of the cluster's
    /// HTTP proxies.
    pub(super) async fn create(
        additions: &'a [Addition],
        existing: &'a [Machine],
        members: Option<&Members>,
        proxy: Option<&ProxyDescription>,
        encrypting: BTreeSet<String>,
    ) -> Self {
        let mut named_hosts = Vec::new();
        for (position, addition) in additions.iter().enumerate() {
            let facts = &addition.machine.facts;
            let host = match members.and_then(|members| firewall::find_host(facts, members, proxy)) {
                Some(host) if facts.find_id(AGENT).is_some() => Some(host),
                _ => create_host(addition, members.is_none() && position == 0, proxy).await,
            };
            if let Some(host) = host {
                named_hosts.push((&addition.machine, host));
            }
        }
        let new_hosts: Vec<Host> =
            named_hosts.iter().map(|(_, host)| host.clone()).filter(|host| !host.has_joined).collect();
        let all_hosts = [members.map(Host::list_members).unwrap_or_default(), new_hosts.clone()].concat();
        let create_party = |machine: &'a Machine, host: Host, needs| {
            let gaps = Gaps::find(&machine.shell.name, &machine.facts, host.address, needs);
            Party { machine, host, gaps }
        };
        let mut parties = Vec::new();
        for (machine, host) in named_hosts {
            let mut needs = firewall::list_needs(&machine.facts, &host, &all_hosts);
            needs.extend(firewall::list_client_needs(&machine.facts, &host));
            parties.push(create_party(machine, host, needs));
        }
        let named = parties.len();
        for machine in existing {
            if let Some(host) = members
                .and_then(|members| firewall::find_host(&machine.facts, members, /* proxy */ None))
            {
                let needs = firewall::list_needs(&machine.facts, &host, &new_hosts);
                parties.push(create_party(machine, host, needs));
            }
        }
        PortPlan {
            parties,
            named,
            encrypting,
            controllers: members.map(Members::list_addresses).unwrap_or_default(),
        }
    }

    pub(super) fn describe(&self) -> Vec<String> {
        self.parties.iter().flat_map(|party| party.gaps.describe_plan()).collect()
    }

    /// Tries the ports that need no new rule.
    pub(super) async fn check(&self) -> Result<Vec<Finding>> {
        // A machine that still needs a rule to reach the controllers is checked by `apply`.
        let unblocked =
            self.parties.iter().take(self.named).filter(|party| !self.opens_controller_port_for(party));
        let check = |Party { machine: Machine { shell, facts }, .. }: &Party<'_>| {
            checks::check_connections(&shell.name, facts, &self.controllers)
        };
        Ok(unblocked.filter_map(check).chain(self.try_ports(Round::Allowed).await?).collect())
    }

    /// Returns whether the plan opens the port of an existing controller for a machine.
    fn opens_controller_port_for(&self, party: &Party<'_>) -> bool {
        !self.controllers.is_empty()
            && self.parties.iter().any(|other| other.gaps.blocks(&party.host.name, CONTROLLER_PORT))
    }

    /// Adds the rules, and tries their ports.
    pub(super) async fn apply(&self) -> Result<()> {
        let warnings = run_all(self.parties.iter().map(|party| party.gaps.close(party.machine))).await?;
        let mut findings: Vec<Finding> = warnings.into_iter().flatten().collect();
        // These machines could not reach the controllers before. Reading their facts again repeats that
        // attempt.
        let admitted = self.parties.iter().filter(|party| self.opens_controller_port_for(party));
        let check = async |Party { machine: Machine { shell, .. }, .. }: &Party<'_>| {
            let facts = Facts::read(shell, &self.controllers).await?;
            Ok(checks::check_connections(&shell.name, &facts, &self.controllers))
        };
        findings.extend(run_all(admitted.map(check)).await?.into_iter().flatten());
        findings.extend(self.try_ports(Round::Opened).await?);
        reject_problems(&findings)
    }

    /// Returns the paths that the cluster needs and that can be probed in this round.
    fn list_paths(&self, round: Round) -> Vec<Path> {
        let is_private_cluster = self.has_private_controller();
        let parties = || self.parties.iter().take(self.named + TRIED_OLD_MACHINES).enumerate();
        let mut paths = Vec::new();
        for ((source, from), (target, to)) in parties().flat_map(|from| parties().map(move |to| (from, to))) {
            // Paths between two existing members do not change, so they are not probed.
            if source == target || (from.host.has_joined && to.host.has_joined) {
                continue;
            }
            // Nodes without a direct connection use another way, so a blocked port between them would mean
            // nothing. But every machine must reach the controllers and registries.
            let is_direct =
                !is_private(to.host.address) || (is_private_cluster && from.host.is_next_to(&to.host));
            let encrypts = [from, to].iter().any(|party| self.encrypting.contains(&party.machine.shell.name));
            let is_plain = !encrypts && from.host.is_next_to(&to.host);
            let unused_port = if is_plain { WIREGUARD_PORT } else { TUNNEL_PORT };
            for port in from.host.list_used_ports(&to.host).into_iter().filter(|port| *port != unused_port) {
                let is_needed = is_direct || port == CONTROLLER_PORT || port == REGISTRY_PORT;
                let needs_rule = to.gaps.blocks(&from.host.name, port);
                if is_needed && self.can_probe(to, port) && round.covers(needs_rule) {
                    paths.push(Path { source, target, port });
                }
            }
        }
        paths
    }

    /// Returns whether a probe can tell if a port of `target` is open.
    fn can_probe(&self, target: &Party<'_>, port: Port) -> bool {
        if !target.has_listener(port) {
            // The probe needs a temporary listener, which only new machines get.
            return !target.host.has_joined;
        }
        // `check_connections` probes the existing controllers instead.
        let is_existing_controller = port == CONTROLLER_PORT && !self.controllers.is_empty();
        // A node's UDP tunnel does not report what it receives, so only TCP can be probed.
        !port.is_udp() && !is_existing_controller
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
    async fn try_ports(&self, round: Round) -> Result<Vec<Finding>> {
        let paths = self.list_paths(round);
        // This computer also has to reach the controller of a new cluster. `founder` is set if this round
        // probes that.
        let founder = self.find_founder().filter(|party| {
            let needs_rule = party
                .gaps
                .needs
                .iter()
                .any(|need| matches!(need.source, Source::Client(_)) && need.port == CONTROLLER_PORT);
            round.covers(needs_rule)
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

        let sending = run_all((0..self.parties.len()).map(|source| self.send_packets(source, &paths)));
        // `founder` is an `Option`, so this runs at most one check.
        let checking_from_here = join_all(founder.map(Party::check_from_here));
        let (open_tcp_paths, from_here) = tokio::join!(sending, checking_from_here);
        let open_udp_paths = run_all(listeners.into_iter().map(|(_, listener)| listener.finish())).await?;

        let mut findings = self.report_blocked_paths(&paths, &[open_tcp_paths?, open_udp_paths].concat());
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

    /// Lets a machine probe the paths that start at it. Returns the numbers of the open TCP paths, one in
    /// each line. The number of a path is its index in `paths`.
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
    /// Returns whether a program listened on the port when the machine was inspected.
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

    /// Returns the finding for a port of this machine that `sources` do not reach.
    fn report_closed(&self, port: Port, sources: &[&Host]) -> Finding {
        let names: Vec<&str> = sources.iter().map(|host| host.name.as_str()).collect();
        let effect = match port {
            CONTROLLER_PORT => "which nodes need to join",
            REGISTRY_PORT => "which nodes need for images",
            _ if port.is_udp() => "which containers need to reach each other",
            _ => "without which each node pulls all images from the registry",
        };
        let text = format!(
            "packets from {} do not reach {} at {port}, {effect}; {OPEN_ADVICE}",
            names.join(", "),
            self.host.address
        );
        // Two closed ports stop the command: the controller's port, and the tunnel's port within one /24
        // subnet. Between other subnets, NAT may be the cause, and then the nodes find another way.
        let shares_subnet =
            sources.iter().any(|host| host.address.octets()[..3] == self.host.address.octets()[..3]);
        let is_problem = port == CONTROLLER_PORT || (port.is_udp() && shares_subnet);
        Finding { is_problem, ..Finding::problem(&self.machine.shell.name, &text) }
    }
}

/// Predicts the addresses, roles and proxy ports of a machine that is not a node yet. `is_first` is true for
/// the first machine of a new cluster. Returns `None` if the machine has no IPv4 address.
async fn create_host(addition: &Addition, is_first: bool, proxy: Option<&ProxyDescription>) -> Option<Host> {
    let Machine { shell, facts } = &addition.machine;
    let address: Ipv4Addr = addition.address.parse().ok()?;
    // The founder gets all three programs. `bootstrap` means that it has founded the cluster in an earlier
    // attempt.
    let is_founder = is_first && (facts.find_id(CONTROLLER).is_none() || facts.has("feature", "bootstrap"));
    let is_planned = |role: &&str| *role == AGENT || is_founder || facts.find_id(role).is_some();
    let roles: Vec<&str> = [CONTROLLER, AGENT, REGISTRY].into_iter().filter(is_planned).collect();

    // Collect the other addresses from which the machine's packets may arrive. With --address, its route to
    // the controllers may have another source address.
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

    let web_ports = list_web_ports(facts, proxy);
    Some(Host { outer, has_joined: false, web_ports, ..Host::new(&shell.name, address, &roles) })
}

/// Returns the ports on which the HTTP proxy of a new node will listen.
fn list_web_ports(facts: &Facts, proxy: Option<&ProxyDescription>) -> Vec<u16> {
    let read_setting = |name: &str| proxy.and_then(|proxy| proxy.settings.get(name));
    // With this setting, only nodes with that label run a proxy, and a new node lacks the label.
    let runs_proxy = read_setting("node-label").is_none_or(String::is_empty);
    let ports = [("http-port", 80), ("https-port", 443)]
        .map(|(name, default)| read_setting(name).and_then(|port| port.parse().ok()).unwrap_or(default));
    // Port 0 is turned off. A port that another program uses is left out, because its rule would expose that
    // program. Docker's ports pass the firewall anyway, and the proxy needs the rule after `wharf adopt`.
    let is_taken =
        |port: u16| facts.has("port", &Port::tcp(port).to_string()) && !facts.is_published_by_docker(port);
    ports.into_iter().filter(|port| runs_proxy && *port != 0 && !is_taken(*port)).collect()
}
