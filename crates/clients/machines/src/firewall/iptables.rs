//! Simulates what the rules that `iptables -S` prints do with the first packet of a connection. ufw also
//! works through such rules. It has no side effects.

use super::{Packet, covers_address, covers_port};
use std::net::IpAddr;

/// Largest number of jumps that are followed. The rules come from another machine, and may have loops.
const MAX_JUMPS: usize = 500;
/// Extensions whose options `find_target` knows.
const KNOWN_MATCHES: [&str; 7] = ["tcp", "udp", "multiport", "comment", "state", "conntrack", "addrtype"];

/// The table `filter` of one address family.
pub(super) struct Rules {
    /// Words of each line.
    lines: Vec<Vec<String>>,
}

impl Rules {
    pub(super) fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Self {
        Rules { lines: lines.filter_map(shlex::split).collect() }
    }

    /// Returns whether the chain `INPUT` accepts the packet. If no rule decides, the chain's policy does.
    pub(super) fn accepts(&self, packet: &Packet) -> bool {
        let mut jumps_left = MAX_JUMPS;
        let policy_drops = || self.lines.iter().any(|words| *words == ["-P", "INPUT", "DROP"]);
        self.walk("INPUT", packet, &mut jumps_left).unwrap_or_else(|| !policy_drops())
    }

    /// Returns the number of the first rule in `INPUT` that refuses all packets, counted from 1. New rules
    /// must come before it.
    pub(super) fn find_end(&self) -> Option<usize> {
        let is_end =
            |words: &[String]| matches!(words, [jump, target, ..] if jump == "-j" && is_refusal(target));
        self.list("INPUT").position(is_end).map(|position| position + 1)
    }

    /// Returns the rules of a chain, each without its `-A CHAIN`.
    fn list<'a>(&'a self, chain: &'a str) -> impl Iterator<Item = &'a [String]> {
        self.lines.iter().filter_map(move |words| match &words[..] {
            [action, name, rest @ ..] if action == "-A" && name == chain => Some(rest),
            _ => None,
        })
    }

    /// Returns whether a chain accepts the packet, or `None` if it leaves that to its caller.
    fn walk(&self, chain: &str, packet: &Packet, jumps_left: &mut usize) -> Option<bool> {
        *jumps_left = jumps_left.checked_sub(1)?;
        for (option, target) in self.list(chain).filter_map(|words| find_target(words, packet)) {
            let verdict = match target {
                "ACCEPT" => Some(true),
                "RETURN" => return None,
                _ if is_refusal(target) => Some(false),
                _ => self.walk(target, packet, jumps_left),
            };
            // After a goto (`-g`), the packet does not return to this chain, even if the other chain has not
            // decided.
            if verdict.is_some() || option == "-g" {
                return verdict;
            }
        }
        None
    }
}

fn is_refusal(target: &str) -> bool {
    matches!(target, "DROP" | "REJECT")
}

/// If a rule matches the packet, returns its jump: `("-j", "ACCEPT")` for `-p tcp --dport 22 -j ACCEPT`. The
/// option is `-j` or `-g`.
///
/// A rule with a condition that is unknown here never matches. Such rules, like rate limits and block lists,
/// are meant for exceptional packets.
fn find_target<'a>(words: &'a [String], packet: &Packet) -> Option<(&'a str, &'a str)> {
    let mut words = words.iter().map(String::as_str).peekable();
    loop {
        let is_negated = words.next_if_eq(&"!").is_some();
        let option = words.next()?;
        let value = words.next()?;
        let has = |wanted: &str| value.split(',').any(|found| found == wanted);
        let matches = match option {
            "-j" | "-g" => return Some((option, value)),
            "-m" => KNOWN_MATCHES.contains(&value),
            "--comment" => true,
            "-p" => value == packet.port.protocol,
            "-s" => covers_address(value, packet.source),
            "-d" => packet.destinations.iter().any(|address| covers_address(value, IpAddr::V4(*address))),
            "-i" => {
                value.strip_suffix('+').map_or(value == packet.link, |prefix| packet.link.starts_with(prefix))
            }
            "--dport" | "--dports" => value.split(',').any(|range| covers_port(range, packet.port.number)),
            // The UDP ports are those of the agent's tunnels, for which it turns off connection tracking.
            "--state" | "--ctstate" => has(if packet.port.is_udp() { "UNTRACKED" } else { "NEW" }),
            "--dst-type" => has("LOCAL"),
            // The two arguments are the examined flags and those that must be set. The packet has only SYN.
            "--tcp-flags" => words.next()? == if has("SYN") { "SYN" } else { "NONE" },
            _ => return None,
        };
        let is_met = if is_negated { !matches } else { matches };
        if !is_met {
            return None;
        }
    }
}
