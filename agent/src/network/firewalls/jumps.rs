//! Plans the changes that make iptables accept the packets of containers. The input is the output of
//! `iptables -S`, and the result is input for `iptables-restore`. This module does no I/O.
//!
//! The agent has two chains with `ACCEPT` rules, and `INPUT` and `FORWARD` each need one jump to them. The
//! difficulty is the position of the jump in `FORWARD`:
//!
//! ```text
//! -A FORWARD -s 10.9.0.0/16 -j DROP      decides about particular packets, which must stay rejected
//! -A FORWARD -j WHARF-bridge             the agent's jump
//! -A FORWARD -j LOG                      prepares the final rejection
//! -A FORWARD -j REJECT                   rejects all that is left
//! ```
//!
//! So each existing rule is classified by its `Effect`, following its jumps into other chains.

use std::collections::HashMap;
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;

use crate::network::rules::{HOST_ROUTE_MARK, VXLAN_PORT};
use crate::network::wireguard::WIREGUARD_DEVICE;

/// Chain that shows that Docker runs. Docker may set the policy of `FORWARD` to `DROP` at any of its starts.
pub(super) const DOCKER_CHAIN: &str = "DOCKER-USER";
/// Start of the names of the chains of all agents on a machine.
pub(super) const CHAIN_PREFIX: &str = "WHARF-";
/// Interface patterns of container links and of tunnels to other nodes.
const CONTAINER_LINKS: &str = "wh+";
const TUNNELS: &str = "vx+";
/// Interface patterns of Docker's bridges. Only Docker's own rules decide which packets reach its containers.
const DOCKER_BRIDGES: [&str; 2] = ["docker0", "br-+"];
/// Largest number of nested jumps that are followed.
const MAX_DEPTH: usize = 16;

/// Built-in chain that packets of containers pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Input,
    Forward,
}

impl std::fmt::Display for Hook {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(if *self == Hook::Input { "INPUT" } else { "FORWARD" })
    }
}

/// Chain of the agent.
#[derive(Debug)]
pub(super) struct OwnChain {
    pub(super) name: String,
    /// Chain that jumps to it.
    pub(super) hook: Hook,
    /// Rules as `iptables -S` prints them after the name of the chain.
    rules: Vec<String>,
}

impl OwnChain {
    /// Returns the chain that accepts packets from and to containers.
    pub(super) fn for_forwarding(bridge: &str) -> Self {
        let docker = DOCKER_BRIDGES.map(|link| format!("-o {link} -j RETURN"));
        let containers = [CONTAINER_LINKS, TUNNELS]
            .into_iter()
            .flat_map(|link| ["-i", "-o"].map(|direction| format!("{direction} {link} -j ACCEPT")));
        let rules = docker.into_iter().chain(containers).collect();
        OwnChain { name: format!("{CHAIN_PREFIX}{bridge}"), hook: Hook::Forward, rules }
    }

    /// Returns the chain that accepts what the node itself gets through the agent's interfaces. For IPv4,
    /// these are queries to `dns_server`, the checks of paths, and the connections of proxies that the
    /// agent's table has marked. For IPv6, which has no `dns_server`, they are decrypted tunnel
    /// packets.
    pub(super) fn for_input(bridge: &str, dns_server: Option<SocketAddrV4>) -> Self {
        let accept =
            |protocol: &str, port: u16| format!("-p {protocol} -m {protocol} --dport {port} -j ACCEPT");
        let rules = match dns_server {
            Some(server) => vec![
                format!("-d {}/32 -i {CONTAINER_LINKS} {}", server.ip(), accept("udp", server.port())),
                format!("-d {}/32 -i {CONTAINER_LINKS} {}", server.ip(), accept("tcp", server.port())),
                format!("-i {TUNNELS} -p icmp -m icmp --icmp-type 8 -j ACCEPT"),
                format!("-i {TUNNELS} -p tcp -m mark --mark {HOST_ROUTE_MARK:#x} -j ACCEPT"),
            ],
            None => vec![format!("-i {WIREGUARD_DEVICE} {}", accept("udp", VXLAN_PORT))],
        };
        OwnChain { name: format!("{CHAIN_PREFIX}IN-{bridge}"), hook: Hook::Input, rules }
    }

    fn format_jump(&self) -> String {
        format!("-j {}", self.name)
    }
}

/// Change that makes iptables accept the packets of a chain of the agent.
#[derive(Debug)]
pub(super) struct Repair {
    /// Description of the fault, for the log.
    pub(super) found: &'static str,
    /// Input for `iptables-restore`.
    pub(super) commands: String,
    /// Set if the packets are dropped until the change is made.
    pub(super) is_blocked: bool,
}

/// Effect of a rule on new connections, in the order of growing consequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Nothing,
    /// It logs packets, or chooses how all packets of a protocol are rejected. Such rules precede a final
    /// rejection.
    PreparesRejection,
    /// It accepts or rejects particular packets.
    Decides,
    RejectsAll,
}

/// New connections to which a rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    Protocol,
    Particular,
}

/// Positions for the agent's jump in a built-in chain. A position is the number of other rules before the
/// jump.
#[derive(Debug)]
struct JumpPositions {
    /// Positions at which an existing jump is left alone. There are several, so that two agents on one
    /// machine do not compete for the same position.
    acceptable: RangeInclusive<usize>,
    /// Position at which a new jump is inserted.
    preferred: usize,
}

impl JumpPositions {
    /// Computes the positions from the `effects` of the rules that come before the first rule that rejects
    /// all packets. `rejects` is set if there is such a rule, or if the chain's policy is `DROP`.
    fn find(hook: Hook, effects: &[Effect], rejects: bool) -> Self {
        // Decisions about particular packets must stay in force, so the jump comes after the last of them.
        let after_decisions =
            effects.iter().rposition(|effect| *effect == Effect::Decides).map_or(0, |at| at + 1);
        // The jump comes before the rules that prepare a final rejection, or accepted packets would be logged
        // or rejected by them.
        let mut latest = effects.len();
        if rejects
            && let Some(offset) =
                effects[after_decisions..].iter().position(|effect| *effect != Effect::Nothing)
        {
            latest = after_decisions + offset;
        }
        match hook {
            // The chain for `INPUT` accepts so little that it goes first, even before rules such as "deny
            // from 10.0.0.0/8".
            Hook::Input => JumpPositions { acceptable: 0..=latest, preferred: 0 },
            Hook::Forward => JumpPositions { acceptable: after_decisions..=latest, preferred: latest },
        }
    }
}

/// Output of `iptables -S`.
#[derive(Debug)]
pub(super) struct Listing<'a> {
    /// Rules of each chain.
    pub(super) chains: HashMap<&'a str, Vec<&'a str>>,
    /// Built-in chains with the policy `DROP`.
    pub(super) dropping: Vec<&'a str>,
}

impl<'a> Listing<'a> {
    /// Parses lines such as `-P INPUT DROP` (a policy), `-N NAME` (a chain) and `-A NAME RULE` (a rule).
    pub(super) fn parse(listed: &'a str) -> Self {
        let mut listing = Listing { chains: HashMap::new(), dropping: Vec::new() };
        for line in listed.lines() {
            let mut parts = line.splitn(3, ' ');
            match (parts.next(), parts.next(), parts.next().unwrap_or_default()) {
                (Some("-P"), Some(chain), "DROP") => listing.dropping.push(chain),
                (Some("-N"), Some(chain), _) => drop(listing.chains.insert(chain, Vec::new())),
                (Some("-A"), Some(chain), rule) => listing.chains.entry(chain).or_default().push(rule),
                _ => {}
            }
        }
        listing
    }

    /// Returns the change that a chain of the agent needs. Returns `None` if the chain and its jump are
    /// correct, or if the chain does not exist and nothing drops its packets.
    pub(super) fn plan_repair(&self, own: &OwnChain) -> Option<Repair> {
        let name = own.name.as_str();
        let hook = own.hook.to_string();
        let jump = own.format_jump();
        let rules = self.list_rules(&hook);

        // Classify the other rules of the built-in chain, and decide whether the agent's chain is needed.
        let other_rules = rules.iter().filter(|rule| **rule != jump);
        let effects: Vec<Effect> = other_rules.map(|rule| self.find_effect(rule, 0)).collect();
        let final_rejection = effects.iter().position(|effect| *effect == Effect::RejectsAll);
        let rejects = final_rejection.is_some() || self.dropping.contains(&hook.as_str());
        let docker_may_reject_later = own.hook == Hook::Forward && self.chains.contains_key(DOCKER_CHAIN);
        let chain_exists = self.chains.contains_key(name);
        if !(rejects || docker_may_reject_later || chain_exists) {
            return None;
        }

        // Check that there is exactly one jump, at an acceptable position, and that the chain has the right
        // rules.
        let reachable_rules = final_rejection.unwrap_or(effects.len());
        let positions = JumpPositions::find(own.hook, &effects[..reachable_rules], rejects);
        let jumps: Vec<usize> = (0..rules.len()).filter(|at| rules[*at] == jump).collect();
        let is_jump_correct = matches!(jumps[..], [at] if positions.acceptable.contains(&at));
        let is_chain_correct = self.list_rules(name) == own.rules;
        let found = if jumps.is_empty() {
            "the jump to the chain was missing"
        } else if !is_jump_correct {
            "the jump to the chain was in the wrong place"
        } else if !is_chain_correct {
            "the chain had other rules"
        } else {
            return None;
        };

        // The chain is always rewritten. The first line creates it, or empties it.
        let mut commands = format!(":{name} - [0:0]\n");
        commands.extend(own.rules.iter().map(|rule| format!("-A {name} {rule}\n")));
        if !is_jump_correct {
            // Delete all existing jumps, and add one. iptables numbers rules from 1.
            commands += &format!("-D {hook} {jump}\n").repeat(jumps.len());
            commands += &if positions.preferred == effects.len() {
                format!("-A {hook} {jump}\n")
            } else {
                format!("-I {hook} {} {jump}\n", positions.preferred + 1)
            };
        }
        // A misplaced jump still lets the packets pass, as long as it comes before the final rejection.
        let is_accepting = is_chain_correct && jumps.first().is_some_and(|at| *at <= reachable_rules);
        Some(Repair { found, commands, is_blocked: rejects && !is_accepting })
    }

    /// Returns the commands that remove a chain of the agent and the jumps to it, if they exist.
    pub(super) fn plan_removal(&self, own: &OwnChain) -> String {
        let name = own.name.as_str();
        let hook = own.hook.to_string();
        let jump = own.format_jump();
        if !self.chains.contains_key(name) {
            return String::new();
        }
        let jumps = self.list_rules(&hook).iter().filter(|rule| **rule == jump).count();
        format!("{}-F {name}\n-X {name}\n", format!("-D {hook} {jump}\n").repeat(jumps))
    }

    fn list_rules(&self, chain: &str) -> &[&'a str] {
        self.chains.get(chain).map(Vec::as_slice).unwrap_or_default()
    }

    /// Classifies a rule. `depth` is the number of jumps that have led to it.
    fn find_effect(&self, rule: &str, depth: usize) -> Effect {
        let (scope, target) = parse_rule(rule);
        let effect = match target {
            "" | "RETURN" => Effect::Nothing,
            "LOG" | "NFLOG" => Effect::PreparesRejection,
            "DROP" | "REJECT" => Effect::RejectsAll,
            // The jumps of other agents on this machine do not constrain the position of this agent's jump.
            _ if target.starts_with(CHAIN_PREFIX) => Effect::Nothing,
            _ if depth < MAX_DEPTH && self.chains.contains_key(target) => {
                self.find_chain_effect(target, depth + 1)
            }
            // `ACCEPT`, and every target that is unknown or nested too deeply.
            _ => Effect::Decides,
        };
        // A rejection is final only if the rule applies to all new connections.
        match (effect, scope) {
            (Effect::RejectsAll, Scope::Protocol) => Effect::PreparesRejection,
            (Effect::RejectsAll, Scope::Particular) => Effect::Decides,
            _ => effect,
        }
    }

    /// Returns the strongest effect of a chain's rules.
    fn find_chain_effect(&self, chain: &str, depth: usize) -> Effect {
        let mut effect = Effect::Nothing;
        let mut may_return = false;
        for rule in self.list_rules(chain) {
            may_return |= parse_rule(rule).1 == "RETURN";
            match self.find_effect(rule, depth) {
                // Some packets have left the chain with `RETURN` before, so it rejects only particular
                // packets.
                Effect::RejectsAll if may_return => return Effect::Decides,
                Effect::RejectsAll => return Effect::RejectsAll,
                other => effect = effect.max(other),
            }
        }
        effect
    }
}

/// Returns the scope of a rule, and its target, which is empty if the rule only counts packets. Examples:
///
/// ```text
/// -m conntrack --ctstate NEW -j LOG    (All, "LOG")
/// -p tcp -j REJECT                     (Protocol, "REJECT")
/// -s 10.9.0.0/16 -j DROP               (Particular, "DROP")
/// ```
fn parse_rule(rule: &str) -> (Scope, &str) {
    let mut words = split_words(rule);
    let mut scope = Scope::All;
    while let Some(word) = words.next() {
        // Options that are not listed select particular packets.
        let is_general = match word {
            "-j" | "-g" => return (scope, words.next().unwrap_or_default()),
            // Loading a match module or adding a comment selects nothing. The module's own options follow.
            "-m" | "--comment" => words.next().is_some(),
            // Only new connections matter, so a list of states that includes `NEW` covers all of them.
            "--ctstate" | "--state" => words.next().is_some_and(|states| states.contains("NEW")),
            "-p" if scope == Scope::All => {
                scope = Scope::Protocol;
                matches!(words.next(), Some("tcp" | "udp"))
            }
            _ => false,
        };
        if !is_general {
            scope = Scope::Particular;
        }
    }
    (scope, "")
}

/// Splits a rule at the spaces that are outside of quotes, so that `--comment "a b"` has two words. A quote
/// after a backslash does not count.
pub(super) fn split_words(rule: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    rule.split(move |character: char| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    })
}
