//! Removes the rules that admit a machine which has left the cluster. A cloud gives its address to a
//! stranger.

use super::{
    find_client,
    needs::{CONTROLLER_PORT, Host, IMAGE_PORT, Port, REGISTRY_PORT, TUNNEL_PORT, WIREGUARD_PORT},
    split_words,
};
use crate::{
    checks::Finding,
    facts::{Facts, Machine},
    failure::Result,
    members::{Members, SSH_LABEL},
};
use std::{collections::BTreeSet, net::Ipv4Addr};
use wharf_units::CommandLine;

/// The comment `wharf`, as ufw stores it.
const UFW_COMMENT: &str = "comment=7768617266";
const IPTABLES_COMMENT: &str = "-m comment --comment wharf -j ACCEPT";
/// Ports that are opened for members.
const MEMBER_PORTS: [Port; 5] = [CONTROLLER_PORT, REGISTRY_PORT, TUNNEL_PORT, WIREGUARD_PORT, IMAGE_PORT];

/// Returns the addresses of `leaving` that no other member has. Machines behind one NAT gateway share its
/// address, and a node can report any address as its own.
pub(crate) fn list_released_addresses(leaving: &Host, members: &Members) -> BTreeSet<Ipv4Addr> {
    let list =
        |host: &Host| -> BTreeSet<Ipv4Addr> { host.outer.iter().copied().chain([host.address]).collect() };
    let used: BTreeSet<Ipv4Addr> = Host::list_members(members).iter().flat_map(list).collect();
    &list(leaving) - &used
}

/// Removes Wharf's rules for `addresses` on the machines of all nodes. Returns a warning for each node that
/// may keep such rules.
pub(crate) async fn remove_rules(addresses: &BTreeSet<Ipv4Addr>, members: &Members) -> Vec<Finding> {
    if addresses.is_empty() {
        return Vec::new();
    }
    // Only machines with this label have got their rules from Wharf.
    let labelled = members.nodes.iter().filter_map(|node| Some((node, node.labels.get(SSH_LABEL)?.clone())));
    let (nodes, destinations): (Vec<_>, Vec<_>) = labelled.unzip();
    let senders = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
    let mut warnings = Vec::new();
    for (node, machine) in nodes.into_iter().zip(Machine::inspect_each(&destinations, &[]).await) {
        let cause = match machine {
            Ok(machine) if members.find_node(&machine.facts) == Some(node) => {
                let Err(failure) = remove_on(&machine, addresses).await else { continue };
                failure.message
            }
            Ok(machine) => format!("{} is another machine", machine.shell.name),
            Err(failure) => failure.message,
        };
        let text = format!("its firewall may still admit {senders}; remove these rules yourself. {cause}");
        warnings.push(Finding::warning(&format!("node {}", node.name), &text));
    }
    warnings
}

/// Removes Wharf's rules for `addresses` on one machine.
pub(crate) async fn remove_on(
    Machine { shell, facts }: &Machine,
    addresses: &BTreeSet<Ipv4Addr>,
) -> Result<()> {
    let commands = addresses.iter().flat_map(|address| list_commands(facts, *address));
    let lines: Vec<String> = commands.map(|words| CommandLine::new(words).to_string()).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let words: Vec<&str> = ["run_commands"].into_iter().chain(lines.iter().map(String::as_str)).collect();
    shell.call(&words).await.map(drop)
}

/// Returns the words of the commands that remove Wharf's rules for an address, now and for the next start.
fn list_commands(facts: &Facts, address: Ipv4Addr) -> Vec<Vec<String>> {
    // This computer may be behind the same NAT gateway, and must not lock itself out.
    if find_client(facts) == Some(address.into()) {
        return Vec::new();
    }
    match facts.get("firewall") {
        "ufw" => facts.list("ufw_rule").filter_map(|rule| create_ufw_command(rule, address)).collect(),
        "firewalld" => facts.list("zone").flat_map(|line| list_firewalld_commands(line, address)).collect(),
        _ => list_iptables_commands(facts, address),
    }
}

/// `rule` is a line such as `allow udp 7481,7482 0.0.0.0/0 any 10.0.0.2 in comment=7768617266`.
fn create_ufw_command(rule: &str, address: Ipv4Addr) -> Option<Vec<String>> {
    let words: Vec<&str> = rule.split_whitespace().collect();
    let ["allow", protocol, ports, _, _, source, "in", UFW_COMMENT] = words[..] else { return None };
    (source.parse() == Ok(address)).then(|| {
        split_words(&format!(
            "ufw delete allow from {address} to any port {ports} proto {protocol} comment wharf"
        ))
    })
}

/// Rich rules have no comment, so Wharf's are recognized by their exact form and their port.
fn list_firewalld_commands(line: &str, address: Ipv4Addr) -> Vec<Vec<String>> {
    let Some((zone, rule)) = line.split_once(' ') else { return Vec::new() };
    let rule = rule.replace('"', "");
    let is_own = |Port { protocol, number }: &Port| {
        rule == format!(
            "rule family=ipv4 source address={address} port port={number} protocol={protocol} accept"
        )
    };
    if !MEMBER_PORTS.iter().any(is_own) {
        return Vec::new();
    }
    let options = vec![format!("--zone={zone}"), format!("--remove-rich-rule={rule}")];
    let programs = ["firewall-cmd", "firewall-cmd --permanent"];
    programs.into_iter().map(|program| [split_words(program), options.clone()].concat()).collect()
}

fn list_iptables_commands(facts: &Facts, address: Ipv4Addr) -> Vec<Vec<String>> {
    let source = format!("-s {address}/32 ");
    let rules = facts.list("rule4").filter_map(|rule| rule.strip_prefix("-A INPUT "));
    let own = rules.filter(|rule| rule.starts_with(&source) && rule.ends_with(IPTABLES_COMMENT));
    let mut commands = Vec::from_iter(own.map(|rule| split_words(&format!("iptables -w -D INPUT {rule}"))));
    if let Some(file) = facts.find("rule4_file")
        && !commands.is_empty()
    {
        // The file has the suffix `/32` if somebody has saved the running rules.
        let pattern = address.to_string().replace('.', r"\.");
        let script = format!(r"/^-A INPUT -s {pattern}(\/32)? .* {IPTABLES_COMMENT}$/d");
        commands.push([split_words("sed -i -E"), vec![script, file.to_owned()]].concat());
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::NodeDescription;

    fn list_lines(facts: &str) -> Vec<String> {
        let commands = list_commands(&Facts::example(facts, &[]), [10, 0, 0, 2].into());
        commands.iter().map(|words| words.join(" ")).collect()
    }

    #[test]
    fn only_the_rules_of_wharf_for_the_address_are_removed() {
        let ufw = "firewall=ufw\nufw_rule=allow udp 7481,7482 0.0.0.0/0 any 10.0.0.2 in comment=7768617266\n\
                   ufw_rule=allow tcp 7400 0.0.0.0/0 any 10.0.0.20 in comment=7768617266\n\
                   ufw_rule=allow tcp 22 0.0.0.0/0 any 10.0.0.2 in";
        assert_eq!(
            list_lines(ufw),
            ["ufw delete allow from 10.0.0.2 to any port 7481,7482 proto udp comment wharf"]
        );
        assert!(list_lines(&format!("client=10.0.0.2\n{ufw}")).is_empty());

        let zone = |port: u16| {
            format!(
                r#"zone=public rule family="ipv4" source address="10.0.0.2" port port="{port}" protocol="tcp" accept"#
            )
        };
        let options = "--zone=public --remove-rich-rule=rule family=ipv4 source address=10.0.0.2 port port=7400 \
                       protocol=tcp accept";
        assert_eq!(
            list_lines(&format!("firewall=firewalld\n{}\n{}", zone(22), zone(7400))),
            [format!("firewall-cmd {options}"), format!("firewall-cmd --permanent {options}")]
        );

        let rule = format!("-s 10.0.0.2/32 -p tcp -m multiport --dports 7400 {IPTABLES_COMMENT}");
        let foreign = "rule4=-A INPUT -s 10.0.0.2/32 -j ACCEPT";
        assert_eq!(
            list_lines(&format!("firewall=iptables\nrule4_file=/rules\n{foreign}\nrule4=-A INPUT {rule}")),
            [
                format!("iptables -w -D INPUT {rule}"),
                format!(r"sed -i -E /^-A INPUT -s 10\.0\.0\.2(\/32)? .* {IPTABLES_COMMENT}$/d /rules")
            ]
        );
    }

    #[test]
    fn an_address_that_another_member_has_keeps_its_rules() {
        let mut members = Members::example(1);
        members.nodes[0].description = Some(NodeDescription {
            address: "10.0.0.1".to_owned(),
            translated_address: "192.0.2.1".to_owned(),
            ..NodeDescription::default()
        });
        let address = Ipv4Addr::new(10, 0, 0, 2);
        let leaving = Host { outer: vec![[192, 0, 2, 1].into()], ..Host::new("m2", address, &[]) };
        assert_eq!(list_released_addresses(&leaving, &members), BTreeSet::from([address]));
    }
}
