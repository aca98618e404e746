//! Finds the rules that the firewall of a machine lacks, and adds them: for ufw, firewalld, and plain
//! iptables.
//!
//! A `Need` is a port that a sender has to reach; the module `needs` derives them from the roles of the
//! machines. For each need, this module builds the first packet of such a connection, and simulates the
//! machine's rules for it, as listed in the machine's `Facts`. Nothing is sent. The needs whose packets would
//! be refused are the firewall's `Gaps`. They can be described in a plan, reported as a warning, or closed by
//! adding rules.

pub(super) mod account_removal;
mod firewalld;
mod iptables;
pub(super) mod needs;
pub(super) mod removal;

use crate::{
    checks::Finding,
    facts::{AGENT, Facts, Machine},
    failure::Result,
    members::Members,
};
use firewalld::{CONTAINER_LINKS, CONTAINER_ZONE, Zones};
use ipnet::IpNet;
use iptables::Rules;
use needs::{Host, Need, Port, Source, TUNNEL_PORT, is_private};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};
use wharf_proto::v1::ProxyDescription;
use wharf_units::{CommandLine, text::clean_message_line};

/// Source address that stands for anybody on the internet when rules are simulated. It is reserved for
/// documentation, and no packet is sent to it.
const VISITOR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 99);

/// First packet of a connection to the machine.
struct Packet<'a> {
    source: IpAddr,
    /// All addresses of the machine.
    destinations: Vec<Ipv4Addr>,
    /// Network interface at which the packet arrives.
    link: &'a str,
    port: Port,
}

/// Rules that the firewall of one machine lacks.
pub(super) struct Gaps<'a> {
    name: &'a str,
    facts: &'a Facts,
    /// Address at which other machines reach the machine.
    address: Ipv4Addr,
    /// Needs that the firewall does not meet.
    pub(super) needs: BTreeSet<Need>,
}

/// Returns the addresses, roles and proxy ports of a machine that has joined the cluster.
pub(super) fn find_host(facts: &Facts, members: &Members, proxy: Option<&ProxyDescription>) -> Option<Host> {
    let host = match (members.find_node(facts), members.find_controller(facts)) {
        (Some(node), _) => Host::of_node(node)?,
        (None, Some(controller)) => {
            Host::new(&controller.name, controller.address.rsplit_once(':')?.0.parse().ok()?, &[])
        }
        (None, None) => return None,
    };
    let listening = proxy.iter().flat_map(|proxy| &proxy.nodes).filter(|node| node.name == host.name);
    let web_ports =
        listening.flat_map(|node| &node.ports).filter_map(|port| u16::try_from(*port).ok()).collect();
    Some(Host { roles: facts.list_roles(), web_ports, ..host })
}

/// Returns the ports that a machine must open for the hosts in `others`, for its containers, and for the
/// visitors of its proxy. `others` may include the machine itself.
pub(super) fn list_needs(facts: &Facts, host: &Host, others: &[Host]) -> Vec<Need> {
    let others = others.iter().filter(|other| (&other.name, other.address) != (&host.name, host.address));
    let mut needs: Vec<Need> = others.flat_map(|other| other.list_needs(host, find_client(facts))).collect();
    // Only firewalld needs rules for containers, because the agent adds its own rules to iptables. Encrypted
    // tunnel packets arrive at one of their links, and containers may call the proxy as visitors do.
    if host.roles.contains(&AGENT) && facts.has("firewall", "firewalld") {
        needs.push(Need { source: Source::Containers, port: TUNNEL_PORT });
        needs.extend(
            host.web_ports.iter().map(|port| Need { source: Source::Containers, port: Port::tcp(*port) }),
        );
    }
    needs
        .extend(host.web_ports.iter().map(|port| Need { source: Source::Everybody, port: Port::tcp(*port) }));
    needs
}

/// Returns what this computer needs at a machine.
pub(super) fn list_client_needs(facts: &Facts, host: &Host) -> Vec<Need> {
    find_client(facts).map(|client| host.list_client_needs(client)).unwrap_or_default()
}

/// Returns the address of this computer as the machine sees it: the source of the SSH connection.
fn find_client(facts: &Facts) -> Option<IpAddr> {
    facts.get("client").parse().ok().map(|client: IpAddr| client.to_canonical())
}

/// Warns if the firewall of a machine lacks rules for the cluster's members. `members` is `None` if this
/// computer does not reach the cluster.
pub(super) fn check_machine(
    name: &str,
    facts: &Facts,
    controllers: &[String],
    members: Option<&Members>,
    proxy: Option<&ProxyDescription>,
) -> Option<Finding> {
    let create_host = || {
        let roles = if facts.is_member() { facts.list_roles() } else { vec![AGENT] };
        Some(Host { has_joined: false, ..Host::new(name, facts.get("address").parse().ok()?, &roles) })
    };
    let host = members.and_then(|members| find_host(facts, members, proxy)).or_else(create_host)?;
    let needs = match members {
        Some(members) => list_needs(facts, &host, &Host::list_members(members)),
        // This firewall may be the reason why this computer does not reach the cluster. So check only its
        // first need, which is the controller's port if the machine has a controller.
        None if facts.is_member() => list_client_needs(facts, &host).into_iter().take(1).collect(),
        None => {
            // Only the controllers' addresses are known, so assume a node at each of them.
            let addresses = controllers.iter().filter_map(|address| address.rsplit_once(':')?.0.parse().ok());
            list_needs(
                facts,
                &host,
                &addresses.map(|address| Host::new("a controller", address, &[AGENT])).collect::<Vec<_>>(),
            )
        }
    };
    Gaps::find(name, facts, host.address, needs).to_finding()
}

impl<'a> Gaps<'a> {
    /// Keeps the needs that the machine's firewall does not meet.
    pub(super) fn find(name: &'a str, facts: &'a Facts, address: Ipv4Addr, needs: Vec<Need>) -> Self {
        let mut gaps = Gaps { name, facts, address, needs: BTreeSet::new() };
        let rules4 = Rules::parse(facts.list("rule4"));
        let rules6 = Rules::parse(facts.list("rule6"));
        let accepts = |need: &Need, packet: Packet<'_>| match facts.get("firewall") {
            "firewalld" if need.source == Source::Containers && !Zones(facts).confines_containers() => false,
            "firewalld" => Zones(facts).accepts(&packet),
            _ if packet.source.is_ipv4() => rules4.accepts(&packet),
            _ => rules6.accepts(&packet),
        };
        // A rule may cover only a part of a range, so both of its ends are tried.
        let is_met = |need: &Need| {
            let last = find_last_address(&need.source);
            accepts(need, gaps.create_packet(need))
                && last.is_none_or(|source| accepts(need, Packet { source, ..gaps.create_packet(need) }))
        };
        gaps.needs = needs.into_iter().filter(|need| !is_met(need)).collect();
        gaps
    }

    /// Returns whether the firewall lacks a rule for a port, for the named machine.
    pub(super) fn blocks(&self, name: &str, port: Port) -> bool {
        let is_sender = |source: &Source| {
            *source == Source::Everybody || matches!(source, Source::Machine(_, sender) if sender == name)
        };
        self.needs.iter().any(|need| need.port == port && is_sender(&need.source))
    }

    /// Returns the lines of the plan.
    pub(super) fn describe_plan(&self) -> Vec<String> {
        let line = |rule| {
            clean_message_line(&format!("{}: in {}, allow {rule}", self.name, self.describe_firewall()))
        };
        self.describe_rules().into_iter().map(line).collect()
    }

    /// Returns a warning with the commands that add the rules.
    fn to_finding(&self) -> Option<Finding> {
        // `save_rule` is a function of Wharf's script, which the user cannot run. `saving` asks for that step
        // in words.
        let commands = self.list_commands().into_iter().filter(|words| words[0] != "save_rule");
        let commands: Vec<String> = commands.map(|words| CommandLine::new(words).to_string()).collect();
        let text = format!(
            "{} does not allow {}; run there: {}",
            self.describe_firewall(),
            self.describe_rules().join("; "),
            commands.join(" && ")
        );
        let saving = match self.facts.find("rule4_file") {
            Some(file) if self.facts.has("firewall", "iptables") => format!(", and add the rules to {file}"),
            _ => String::new(),
        };
        (!commands.is_empty()).then(|| Finding::warning(self.name, &(text + &saving)))
    }

    /// Adds the rules, and returns warnings for the rules that have no effect or will be lost.
    pub(super) async fn close(&self, machine: &Machine) -> Result<Vec<Finding>> {
        if self.needs.is_empty() {
            return Ok(Vec::new());
        }
        let lines =
            Vec::from_iter(self.list_commands().iter().map(|words| CommandLine::new(words).to_string()));
        let words: Vec<&str> = ["run_commands"].into_iter().chain(lines.iter().map(String::as_str)).collect();
        machine.shell.call(&words).await?;
        // Simulate the rules again, because an earlier rule that denies the packets can override a new one.
        let facts = Facts::read_all(&machine.shell, &[]).await?;
        let remaining = Gaps::find(self.name, &facts, self.address, self.needs.iter().cloned().collect());
        let firewall = self.describe_firewall();
        let describe =
            |rule| format!("{firewall} still does not allow {rule}; remove the rule that denies it");
        let mut texts: Vec<String> = remaining.describe_rules().into_iter().map(describe).collect();
        if facts.has("firewall", "iptables") && facts.find("rule4_file").is_none() {
            texts.push(
                "its new rules of iptables are lost at a restart; add them to what loads its rules"
                    .to_owned(),
            );
        }
        Ok(texts.iter().map(|text| Finding::warning(self.name, text)).collect())
    }

    fn describe_firewall(&self) -> String {
        match (self.facts.get("firewall"), self.facts.find("rule4_file")) {
            ("iptables", Some(file)) => format!("iptables ({file})"),
            (name, _) => name.to_owned(),
        }
    }

    /// Returns a text for each group of senders that need the same ports, such as "7400/tcp, 7481/udp from
    /// 10.0.0.2 (b), 10.0.0.3 (c)".
    fn describe_rules(&self) -> Vec<String> {
        let mut groups: Vec<(Vec<Port>, Vec<String>)> = Vec::new();
        let mut texts = Vec::new();
        for (source, ports) in self.group_by_source() {
            let sender = match source {
                Source::Machine(address, name) => format!("{address} ({name})"),
                Source::Client(address) => format!("{address} (this computer)"),
                Source::Account(range) => format!("{range} (a user or token)"),
                Source::Everybody => "everybody".to_owned(),
                Source::Containers if Zones(self.facts).confines_containers() => "containers".to_owned(),
                Source::Containers => {
                    let is_new = !Zones(self.facts).list_zone_creation().is_empty();
                    texts.push(format!(
                        "the links of containers ({}) in the zone {CONTAINER_ZONE}, which hides the machine's services from them{}",
                        CONTAINER_LINKS.join(", "),
                        if is_new { " (creating it reloads firewalld, which drops temporary rules)" } else { "" }
                    ));
                    continue;
                }
            };
            match groups.iter_mut().find(|(known, _)| *known == ports) {
                Some((_, senders)) => senders.push(sender),
                None => groups.push((ports, vec![sender])),
            }
        }
        let describe = |(ports, senders): (Vec<Port>, Vec<String>)| {
            let ports: Vec<String> = ports.iter().map(Port::to_string).collect();
            format!("{} from {}", ports.join(", "), senders.join(", "))
        };
        groups.into_iter().map(describe).chain(texts).collect()
    }

    fn group_by_source(&self) -> BTreeMap<&Source, Vec<Port>> {
        let mut groups: BTreeMap<&Source, Vec<Port>> = BTreeMap::new();
        for need in &self.needs {
            groups.entry(&need.source).or_default().push(need.port);
        }
        groups
    }

    /// Returns the packet with which a need is tested. Packets from private addresses are assumed to arrive
    /// at the link with the machine's cluster address, and all others at the link of the default route.
    fn create_packet(&self, need: &Need) -> Packet<'a> {
        let default_link = self.facts.get("default_link");
        let cluster_link = self.facts.list_addresses().find(|(_, address)| *address == self.address);
        let cluster_link = cluster_link.map_or(default_link, |(link, _)| link);
        let (source, link) = match need.source {
            Source::Machine(address, _) | Source::Client(IpAddr::V4(address)) if is_private(address) => {
                (address.into(), cluster_link)
            }
            Source::Machine(address, _) => (address.into(), default_link),
            Source::Client(address) => (address, default_link),
            Source::Account(range) => match range.first() {
                IpAddr::V4(first) if is_private(first) => (first.into(), cluster_link),
                first => (first, default_link),
            },
            Source::Everybody => (VISITOR.into(), default_link),
            Source::Containers => (VISITOR.into(), CONTAINER_LINKS[0]),
        };
        let destinations = self.facts.list_addresses().map(|(_, address)| address).collect();
        Packet { source, destinations, link, port: need.port }
    }

    /// Returns the words of the commands that add the rules, both now and for the next start.
    fn list_commands(&self) -> Vec<Vec<String>> {
        let mut commands = Vec::new();
        // For firewalld, the options of all rules of one zone are collected, and then share their commands.
        let mut zone_options = BTreeMap::<&str, Vec<String>>::new();
        for (source, ports) in self.group_by_source() {
            // ufw is slow, so one rule covers all ports of a protocol. These ports share the packet's source,
            // link and protocol, so the packet for the first port stands for all.
            for ports in ports.chunk_by(|first, second| first.protocol == second.protocol) {
                let packet = self.create_packet(&Need { source: source.clone(), port: ports[0] });
                match self.facts.get("firewall") {
                    "ufw" => commands.push(create_ufw_command(source, &packet, ports)),
                    "firewalld" => {
                        let zone = if *source == Source::Containers {
                            CONTAINER_ZONE
                        } else {
                            Zones(self.facts).find_zone(&packet)
                        };
                        zone_options.entry(zone).or_default().extend(list_zone_options(
                            source,
                            packet.source,
                            ports,
                        ));
                    }
                    _ => commands.extend(self.list_iptables_commands(source, &packet, ports)),
                }
            }
        }
        if let Some(options) = zone_options.get_mut(CONTAINER_ZONE) {
            commands.extend(Zones(self.facts).list_zone_creation());
            options.extend(Zones(self.facts).list_missing_container_options());
        }
        for (zone, options) in zone_options {
            commands.extend(list_firewalld_commands(zone, options));
        }
        commands
    }

    /// Returns the command that adds a rule before the rule that refuses everything else. If the machine
    /// loads its rules from a file, a second command adds the rule there.
    fn list_iptables_commands(&self, source: &Source, packet: &Packet, ports: &[Port]) -> Vec<Vec<String>> {
        let (program, family) =
            if packet.source.is_ipv4() { ("iptables", "rule4") } else { ("ip6tables", "rule6") };
        let sender = if *source == Source::Everybody {
            String::new()
        } else {
            format!("-s {} ", source.format_sender(packet.source))
        };
        let protocol = packet.port.protocol;
        let numbers = join_numbers(ports);
        let rule = format!(
            "{sender}-p {protocol} -m multiport --dports {numbers} -m comment --comment wharf -j ACCEPT"
        );
        let place = match Rules::parse(self.facts.list(family)).find_end() {
            Some(number) => format!("-I INPUT {number}"),
            None => "-A INPUT".to_owned(),
        };
        let mut commands = vec![split_words(&format!("{program} -w {place} {rule}"))];
        if let Some(file) = self.facts.find(&format!("{family}_file")) {
            commands.push(vec!["save_rule".to_owned(), file.to_owned(), format!("-A INPUT {rule}")]);
        }
        commands
    }
}

/// Returns the last address of a sender that is a range.
fn find_last_address(source: &Source) -> Option<IpAddr> {
    let Source::Account(range) = source else { return None };
    Some(IpNet::new(range.first(), range.prefix_length()).ok()?.broadcast())
}

fn create_ufw_command(source: &Source, packet: &Packet, ports: &[Port]) -> Vec<String> {
    let sender =
        if *source == Source::Everybody { "any".to_owned() } else { source.format_sender(packet.source) };
    let protocol = packet.port.protocol;
    let numbers = join_numbers(ports);
    split_words(&format!("ufw allow from {sender} to any port {numbers} proto {protocol} comment wharf"))
}

/// Returns the commands that change a zone, once for now and once permanently. A reload of the permanent
/// settings would be shorter, but would lose the temporary rules that others have added.
fn list_firewalld_commands(zone: &str, options: Vec<String>) -> Vec<Vec<String>> {
    let (links, rules): (Vec<_>, Vec<_>) =
        options.into_iter().partition(|option| option.starts_with("--change-interface"));
    let mut commands = Vec::new();
    // Links join a zone only when it has its rules, so that no allowed packet is rejected meanwhile.
    for options in [rules, links].into_iter().filter(|options| !options.is_empty()) {
        for program in ["firewall-cmd", "firewall-cmd --permanent"] {
            commands.push([split_words(program), vec![format!("--zone={zone}")], options.clone()].concat());
        }
    }
    commands
}

fn join_numbers(ports: &[Port]) -> String {
    ports.iter().map(|port| port.number.to_string()).collect::<Vec<_>>().join(",")
}

fn split_words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Returns the options of `firewall-cmd` that open ports for a sender with this address.
fn list_zone_options(source: &Source, address: IpAddr, ports: &[Port]) -> Vec<String> {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    let sender = match source {
        Source::Everybody | Source::Containers => String::new(),
        _ => format!("family={family} source address={} ", source.format_sender(address)),
    };
    let create = |Port { protocol, number }: &Port| {
        format!("--add-rich-rule=rule {sender}port port={number} protocol={protocol} accept")
    };
    ports.iter().map(create).collect()
}

/// Returns whether `range` contains the address. `range` is an address, or a subnet such as `10.0.0.0/24`.
fn covers_address(range: &str, address: IpAddr) -> bool {
    range.parse() == Ok(address) || range.parse::<IpNet>().is_ok_and(|subnet| subnet.contains(&address))
}

/// Returns whether `range` contains the port. `range` has the form `80`, `7481-7483` or `7481:7483`.
fn covers_port(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
    first.parse().is_ok_and(|first: u16| first <= port) && last.parse().is_ok_and(|last: u16| port <= last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use needs::{CONTROLLER_PORT, WIREGUARD_PORT};

    /// Returns what `show` makes of the gaps for the machine at 10.0.0.2, which needs 7400/tcp, 7481/udp and
    /// 7482/udp.
    fn examine<T>(lines: &str, show: impl Fn(&Gaps<'_>) -> T) -> T {
        let facts = Facts::example(
            &format!("{lines}\nlink=eth0 192.0.2.1\nlink=eth1 10.0.0.1\ndefault_link=eth0"),
            &[],
        );
        let source = Source::Machine([10, 0, 0, 2].into(), "b".to_owned());
        let needs =
            [CONTROLLER_PORT, TUNNEL_PORT, WIREGUARD_PORT].map(|port| Need { source: source.clone(), port });
        show(&Gaps::find("a", &facts, [10, 0, 0, 1].into(), needs.into()))
    }

    fn list_closed(lines: &str) -> Vec<u16> {
        examine(lines, |gaps| gaps.needs.iter().map(|need| need.port.number).collect())
    }

    #[test]
    fn the_rules_of_iptables_decide_in_their_order() {
        for (rules, closed) in [
            ("-P INPUT ACCEPT", &[][..]),
            ("-P INPUT DROP", &[7400, 7481, 7482]),
            ("-P INPUT DROP;-A INPUT -i eth1 -j ACCEPT", &[]),
            (
                "-P INPUT DROP;-A INPUT ! -i eth+ -j ACCEPT;-A INPUT -s 10.0.1.0/24 -j ACCEPT",
                &[7400, 7481, 7482],
            ),
            (
                "-A INPUT -m state --state NEW -j ACCEPT;-A INPUT -j REJECT --reject-with icmp-host-prohibited",
                &[7481, 7482],
            ),
            (
                "-A INPUT -j a;-A INPUT -j DROP;-A a -p udp -m multiport --dports 1,7482:7490 -j ACCEPT",
                &[7400, 7481],
            ),
            ("-A INPUT -j a;-A a -m addrtype --dst-type LOCAL -j RETURN;-A a -j DROP", &[]),
            (
                "-A INPUT -d 10.0.0.1/32 -p tcp -m comment --comment \"a b\" -j DROP;-A INPUT -j ACCEPT",
                &[7400],
            ),
            (
                "-A INPUT -m set --match-set banned src -j DROP;-A INPUT -j INPUT;-A INPUT -j INPUT;-A;-A INPUT !",
                &[],
            ),
        ] {
            assert_eq!(list_closed(&format!("rule4={}", rules.replace(';', "\nrule4="))), closed, "{rules}");
        }
    }

    #[test]
    fn the_zone_of_the_source_or_of_the_link_decides() {
        let rule =
            "public rule family=\"ipv4\" source address=\"10.0.0.0/24\" port port=\"7481\" protocol=\"udp\"";
        for (zones, closed) in [
            ("public target: default", &[7400, 7481, 7482][..]),
            ("public ports: 7400/udp 7481-7482/udp", &[7400]),
            ("public services: ssh own", &[7481, 7482]),
            ("public ports: 7400/tcp;work interfaces: eth1", &[7400, 7481, 7482]),
            ("work interfaces: eth1;trusted sources: 10.0.0.2;trusted target: ACCEPT", &[]),
            (&format!("{rule} accept"), &[7400, 7482]),
            (&format!("{rule} drop;public target: ACCEPT"), &[7481]),
        ] {
            let zones = zones.replace(';', "\nzone=");
            let lines =
                format!("firewall=firewalld\ndefault_zone=public\nservice=own 7400/tcp\nzone={zones}");
            assert_eq!(list_closed(&lines), closed, "{zones}");
        }
    }

    /// Returns the commands that give containers their zone and the tunnels' port.
    fn list_container_commands(zones: &str) -> Vec<String> {
        let facts = Facts::example(&format!("firewall=firewalld\ndefault_zone=public\n{zones}"), &[]);
        let needs = vec![Need { source: Source::Containers, port: TUNNEL_PORT }];
        let commands = Gaps::find("a", &facts, [10, 0, 0, 1].into(), needs).list_commands();
        commands.iter().map(|words| words.join(" ")).collect()
    }

    #[test]
    fn containers_leave_the_trusted_zone_for_one_that_rejects_the_rest() {
        let rules = [
            "rule port port=7481 protocol=udp accept",
            "rule protocol value=\"icmp\" accept",
            "rule protocol value=\"ipv6-icmp\" accept",
            "rule priority=\"32767\" reject",
        ];
        let options = rules.map(|rule| format!("--add-rich-rule={rule}")).join(" ");
        let wanted = [
            "--permanent --new-zone=wharf",
            "--permanent --zone=wharf --set-target=ACCEPT",
            "--reload",
            &format!("--zone=wharf {options}"),
            &format!("--permanent --zone=wharf {options}"),
            "--zone=wharf --change-interface=wh+ --change-interface=vx+",
            "--permanent --zone=wharf --change-interface=wh+ --change-interface=vx+",
        ]
        .map(|arguments| format!("firewall-cmd {arguments}"));
        let trusted = "zone=trusted target: ACCEPT\nzone=trusted interfaces: vx+ wh+";
        assert_eq!(list_container_commands(trusted), wanted);
        // firewalld refuses to create a zone twice.
        assert_eq!(
            list_container_commands(&format!("{trusted}\npermanent_zones=trusted wharf")),
            wanted[1..]
        );

        let own = format!(
            "zone=wharf target: ACCEPT\nzone=wharf interfaces: vx+ wh+\nzone=wharf {}",
            rules.join("\nzone=wharf ")
        );
        assert_eq!(list_container_commands(&own), [""; 0]);
        let facts = Facts::example(&format!("{own}\nzone=wharf ports: 5432/tcp"), &[]);
        let is_open = |number| {
            let port = Port::tcp(number);
            Zones(&facts).accepts(&Packet {
                source: VISITOR.into(),
                destinations: Vec::new(),
                link: "wh+",
                port,
            })
        };
        assert_eq!([5432, 9100].map(is_open), [true, false]);
    }

    #[test]
    fn new_rules_precede_the_last_one_and_are_saved() {
        let lines =
            "firewall=iptables\nrule4_file=/rules\nrule4=-A INPUT -p tcp -j ACCEPT\nrule4=-A INPUT -j REJECT";
        let rule = "-s 10.0.0.2 -p udp -m multiport --dports 7481,7482 -m comment --comment wharf -j ACCEPT";
        assert_eq!(
            examine(lines, |gaps| gaps
                .list_commands()
                .iter()
                .map(|words| words.join(" "))
                .collect::<Vec<_>>()),
            [format!("iptables -w -I INPUT 2 {rule}"), format!("save_rule /rules -A INPUT {rule}")]
        );
        assert_eq!(
            examine(lines, |gaps| gaps.describe_plan().concat()),
            "a: in iptables (/rules), allow 7481/udp, 7482/udp from 10.0.0.2 (b)"
        );
    }
}
