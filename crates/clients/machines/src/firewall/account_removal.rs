//! Removes the rules that admit the addresses of a user or token. They are the rules of Wharf that have only
//! the controller's port, so the rules for an admin's computer at the same address stay.

use super::{needs::CONTROLLER_PORT, split_words};
use crate::{
    facts::{Facts, Machine},
    failure::Result,
};
use wharf_model::AddressRange;
use wharf_units::CommandLine;

const PORT: u16 = CONTROLLER_PORT.number;

/// Removes the rules for these addresses, and returns whether there were any.
pub(crate) async fn remove_account_rules(machine: &Machine, ranges: &[AddressRange]) -> Result<bool> {
    let commands = ranges.iter().flat_map(|range| list_commands(&machine.facts, *range));
    let lines: Vec<String> = commands.map(|words| CommandLine::new(words).to_string()).collect();
    if lines.is_empty() {
        return Ok(false);
    }
    let words: Vec<&str> = ["run_commands"].into_iter().chain(lines.iter().map(String::as_str)).collect();
    machine.shell.call(&words).await?;
    Ok(true)
}

/// Returns the words of the commands that remove the rule for a range, now and for the next start.
fn list_commands(facts: &Facts, range: AddressRange) -> Vec<Vec<String>> {
    match facts.get("firewall") {
        "ufw" => Vec::from_iter(create_ufw_command(facts, range)),
        "firewalld" => list_firewalld_commands(facts, range),
        _ => list_iptables_commands(facts, range),
    }
}

fn create_ufw_command(facts: &Facts, range: AddressRange) -> Option<Vec<String>> {
    let (fact, anywhere) =
        if range.first().is_ipv4() { ("ufw_rule", "0.0.0.0/0") } else { ("ufw_rule6", "::/0") };
    // ufw stores the comment `wharf` in hexadecimal digits.
    let rule = format!("allow tcp {PORT} {anywhere} any {range} in comment=7768617266");
    let sender = if range.prefix_length() == 0 { "any".to_owned() } else { range.to_string() };
    facts.has(fact, &rule).then(|| {
        split_words(&format!("ufw delete allow from {sender} to any port {PORT} proto tcp comment wharf"))
    })
}

fn list_firewalld_commands(facts: &Facts, range: AddressRange) -> Vec<Vec<String>> {
    let family = if range.first().is_ipv4() { "ipv4" } else { "ipv6" };
    let sender = if range.prefix_length() == 0 {
        String::new()
    } else {
        format!("family={family} source address={range} ")
    };
    let rule = format!("rule {sender}port port={PORT} protocol=tcp accept");
    let mut commands = Vec::new();
    for (zone, found) in facts.list("zone").filter_map(|line| line.split_once(' ')) {
        if found.replace('"', "") == rule {
            let options = vec![format!("--zone={zone}"), format!("--remove-rich-rule={rule}")];
            for program in ["firewall-cmd", "firewall-cmd --permanent"] {
                commands.push([split_words(program), options.clone()].concat());
            }
        }
    }
    commands
}

fn list_iptables_commands(facts: &Facts, range: AddressRange) -> Vec<Vec<String>> {
    let (program, family) =
        if range.first().is_ipv4() { ("iptables", "rule4") } else { ("ip6tables", "rule6") };
    let (address, length) = (range.first(), range.prefix_length());
    let end = format!("-p tcp -m multiport --dports {PORT} -m comment --comment wharf -j ACCEPT");
    let (sender, pattern) = if length == 0 {
        (String::new(), String::new())
    } else {
        // A single address has its length in the file only if somebody has saved the running rules.
        let escaped = address.to_string().replace('.', r"\.");
        (format!("-s {address}/{length} "), format!(r"-s {escaped}(\/{length})? "))
    };
    if !facts.has(family, &format!("-A INPUT {sender}{end}")) {
        return Vec::new();
    }
    let mut commands = vec![split_words(&format!("{program} -w -D INPUT {sender}{end}"))];
    if let Some(file) = facts.find(&format!("{family}_file")) {
        let script = format!("/^-A INPUT {pattern}{end}$/d");
        commands.push([split_words("sed -i -E"), vec![script, file.to_owned()]].concat());
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::{
        Gaps,
        needs::{Need, Source},
    };

    const END: &str = "-p tcp -m multiport --dports 7400 -m comment --comment wharf -j ACCEPT";

    fn list_lines(facts: &str, range: &str) -> Vec<String> {
        let commands = list_commands(&Facts::example(facts, &[]), range.parse().unwrap());
        commands.iter().map(|words| words.join(" ")).collect()
    }

    #[test]
    fn only_the_rule_of_the_account_is_removed() {
        let ufw = "firewall=ufw\nufw_rule=allow tcp 2376,7400 0.0.0.0/0 any 192.0.2.7 in comment=7768617266\n\
                   ufw_rule=allow tcp 7400 0.0.0.0/0 any 192.0.2.8 in\n\
                   ufw_rule=allow tcp 7400 0.0.0.0/0 any 0.0.0.0/0 in comment=7768617266";
        assert!(list_lines(ufw, "192.0.2.7").is_empty() && list_lines(ufw, "192.0.2.8").is_empty());
        assert_eq!(
            list_lines(ufw, "0.0.0.0/0"),
            ["ufw delete allow from any to any port 7400 proto tcp comment wharf"]
        );

        let zone = r#"zone=public rule family="ipv6" source address="2001:db8::/32" port port="7400" protocol="tcp" accept"#;
        assert_eq!(list_lines(&format!("firewall=firewalld\n{zone}"), "2001:db8::/32").len(), 2);

        let iptables = format!("firewall=iptables\nrule4_file=/rules\nrule4=-A INPUT -s 192.0.2.7/32 {END}");
        assert_eq!(
            list_lines(&iptables, "192.0.2.7"),
            [
                format!("iptables -w -D INPUT -s 192.0.2.7/32 {END}"),
                format!(r"sed -i -E /^-A INPUT -s 192\.0\.2\.7(\/32)? {END}$/d /rules")
            ]
        );
    }

    #[test]
    fn a_rule_for_the_beginning_of_a_range_does_not_admit_the_range() {
        let rules = format!("firewall=ufw\nrule4=-P INPUT DROP\nrule4=-A INPUT -s 192.0.2.0/25 {END}");
        let facts = Facts::example(&rules, &[]);
        let list_added = |range: &str| {
            let need = Need { source: Source::of_account(range.parse().unwrap()), port: CONTROLLER_PORT };
            Gaps::find("a", &facts, [10, 0, 0, 1].into(), vec![need]).list_commands().concat().join(" ")
        };
        assert_eq!(list_added("192.0.2.0/26"), "");
        assert_eq!(
            list_added("192.0.2.0/24"),
            "ufw allow from 192.0.2.0/24 to any port 7400 proto tcp comment wharf"
        );
    }
}
