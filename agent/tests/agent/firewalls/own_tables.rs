//! Tests which firewalls that the agent cannot open make the node troubled.

use std::io::Write;
use std::process::{Command, Stdio};

use super::open;
use crate::support::{in_own_network, run, wait_until};

const FORWARD: &str = "type filter hook forward priority 0";
const INPUT: &str = "type filter hook input priority 0";

/// Returns a table with the structure of firewalld's. `zones` are the rules that choose the zone of an
/// interface.
fn create_firewalld_table(zones: &str) -> String {
    format!(
        "table inet firewalld {{
           chain filter_FWD_public {{ oifname eth0 accept; reject with icmpx admin-prohibited; }}
           chain filter_FWD_trusted {{ accept; }}
           chain filter_FORWARD_ZONES {{ {zones} goto filter_FWD_public; }}
           chain filter_FORWARD {{
             {FORWARD}; ct state {{ established, related }} accept; ct status dnat accept; iifname lo accept
             jump filter_FORWARD_ZONES; reject with icmpx admin-prohibited
           }}
         }}"
    )
}

#[test]
fn only_a_table_that_blocks_containers_is_a_trouble() {
    let mine = |chain: &str, rules: &str| {
        format!("table inet mine {{ set known {{ type ipv4_addr; }}; chain c {{ {chain}; {rules}; }}; }}")
    };
    let usual =
        "ct state vmap { established: accept, invalid: drop }; iif lo accept; ip protocol icmp accept";
    let forwarding = "chain inet mine c blocks containers";
    let names = "make it accept 7453/udp and 7453/tcp";
    let cases = [
        (mine(FORWARD, "policy drop"), Some(forwarding)),
        (mine(FORWARD, &format!("{usual}; iifname wg0 accept; counter log reject")), Some(forwarding)),
        (mine(FORWARD, "policy drop; iifname { \"wh*\", \"vx*\" } accept"), None),
        (mine(FORWARD, "policy drop; iifname != eth0 accept"), None),
        (mine(FORWARD, "policy drop; ip saddr 10.0.0.0/8 accept"), None),
        (mine(FORWARD, "policy drop; ip saddr @known accept"), None),
        (mine(FORWARD, "tcp dport 25 drop; limit rate over 9/second drop"), None),
        (mine(FORWARD, "policy drop").replace("set known", "flags dormant; set known"), None),
        // No container has an IPv6 address.
        (mine(FORWARD, "policy drop").replace("inet", "ip6"), None),
        (
            mine(INPUT, &format!("policy drop; {usual}; tcp dport 22 accept; udp dport 7481 accept")),
            Some(names),
        ),
        (mine(INPUT, "policy drop; iifname \"wh*\" udp dport 7400-7500 accept"), None),
        (create_firewalld_table(""), Some("firewalld blocks containers; wharf machine add")),
        (create_firewalld_table("iifname \"wh*\" goto filter_FWD_trusted;"), None),
    ];
    in_own_network(|| async move {
        let dir = tempfile::tempdir().unwrap();
        for (table, expected) in cases {
            let file = dir.path().join("rules");
            std::fs::write(&file, format!("flush ruleset\n{table}\n")).unwrap();
            run("nft", &["-f", file.to_str().unwrap()]);
            let trouble = open(dir.path()).await.find_firewall_or_dns_trouble();
            assert_eq!(trouble.is_some(), expected.is_some(), "{table}: {trouble:?}");
            let trouble = trouble.unwrap_or_default();
            // The node's description has room for 200 characters.
            assert!(trouble.contains(expected.unwrap_or_default()) && trouble.len() <= 200, "{trouble}");
        }
    });
}

#[test]
fn iptables_that_cannot_be_changed_is_a_trouble() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        // The table belongs to this process, so that no other process can change it.
        let mut owner = Command::new("nft").arg("-i").stdin(Stdio::piped()).spawn().unwrap();
        let mut commands = owner.stdin.take().unwrap();
        writeln!(commands, "add table ip filter {{ flags owner; }}").unwrap();
        writeln!(commands, "add chain ip filter FORWARD {{ {FORWARD}; policy drop; }}").unwrap();
        wait_until("the chain", || run("nft", &["list", "chains"]).contains("FORWARD")).await;
        let router = open(dir.path()).await;
        let trouble = router.find_firewall_or_dns_trouble().unwrap();
        assert!(
            trouble.starts_with("chain FORWARD of iptables") && trouble.contains("cannot be changed"),
            "{trouble}"
        );
        drop(commands);
        owner.wait().unwrap();
    });
}
