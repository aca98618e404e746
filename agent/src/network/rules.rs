//! Computes the contents of the agent's nftables table, and the changes that an update requires. This module
//! does no I/O. The fixed part of the table (`table`) is written once. While the agent runs, only the
//! elements of its maps and sets change, and the load-balancing chains that these refer to.
//!
//! Updates are incremental, by reference counting. Each `Owner` (a peer, a service, a task) lists its
//! `Need`s, such as "this map element" or "this address as a target of that chain". For an update, the old
//! needs of the changed owners are subtracted and their new needs are added. A need whose count leaves or
//! reaches zero becomes a `Change`.
//!
//! Connections to a service's virtual IP, or to a port that is published on every node, are distributed to
//! its tasks round-robin. Only the first packet of a connection is looked up in the maps: a task that was
//! removed from them keeps its open connections.

mod entries;
mod limits;
mod needs;
mod successors;
mod table;
mod targets;
#[cfg(test)]
pub(super) mod tests;
mod udp;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use wharf_model::{Protocol, Subnet};

use super::view::{ClusterView, Service};
pub(super) use entries::{Chain, Change, Entrance, Field, Key, Selection, Value};
use entries::{format_element, format_rule};
pub(super) use limits::list_ingress_limits;
pub(super) use needs::Inputs;
use needs::{Need, Owner};
pub(super) use successors::FormerAddresses;
pub(super) use table::delete_table_command;
use table::render_table;
use targets::ChainTargets;
pub(super) use udp::UdpTargets;

/// UDP port of the VXLAN tunnels between nodes. It differs from VXLAN's default port, which other programs of
/// the node may use.
pub(super) const VXLAN_PORT: u16 = 7481;

/// Chain that always has a rule. If this rule is missing, another program has flushed the table.
pub(super) const GUARD_CHAIN: &str = "guard";
/// Set that the kernel fills, with the tasks on other nodes to which it has led connections.
pub(super) const REACHED_SET: &str = "reached";
/// Map with the targets of all chains.
const TARGETS_MAP: &str = "targets";

/// Packet mark for connections of a container to itself through a service: "wh" in ASCII. It shares no bits
/// with [`REPLY_MARK`](super::netlink::REPLY_MARK).
const HAIRPIN_MARK: u32 = 0x7768;
/// Packet mark for the connections of other nodes' proxies to tasks with this node's network: "wr" in ASCII.
/// The agent's chain in iptables accepts these packets.
pub(super) const HOST_ROUTE_MARK: u32 = 0x7772;

/// Properties of the node that the table depends on.
#[derive(Debug, Clone)]
pub(super) struct BridgeConfig {
    /// Name of the table, and of the bridge that has the node's address.
    pub(super) name: String,
    /// Subnet for containers that are in no network of the cluster.
    pub(super) subnet: Subnet,
    /// Port at which the DNS server listens.
    pub(super) dns_port: u16,
    /// Group of the links to containers.
    pub(super) group: u32,
    /// Ports of the node that its containers must not reach.
    pub(super) guarded_ports: Vec<u16>,
}

impl BridgeConfig {
    /// Returns the group of the tunnels to other nodes (the VXLAN devices).
    pub(super) fn tunnel_group(&self) -> u32 {
        self.group + 1
    }
}

/// The variable part of the table.
#[derive(Debug)]
pub(super) struct Rules {
    inputs: Inputs,
    /// Reference count of each need.
    needs: BTreeMap<Need, usize>,
    chains: BTreeMap<Chain, ChainTargets>,
    /// Blocks in use. All chains share one map from numbers to target addresses, and each chain owns one
    /// *block*, a range of these numbers.
    blocks: BTreeSet<u16>,
    /// Block at which the search for a free one starts. A freed block is reused as late as possible. A packet
    /// that arrives during a transaction may still run the rule of a deleted chain, and must not find the
    /// tasks of another service in its block.
    next_block: u16,
    udp_targets: UdpTargets,
}

/// Order in which the installed `nft` writes the bytes of the keys in the map of targets. Old versions, such
/// as 0.9.8, swap them, so that the kernel would find no target. For these versions, `render` swaps the bytes
/// in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteOrder {
    Correct,
    Swapped,
}

impl ByteOrder {
    /// Returns the `nft` command that adds a test element to the table, and the key that it has if the order
    /// is correct.
    pub(super) fn create_probe(table: &str) -> (String, Key) {
        let command = format!(
            "table inet {table} {{ map probe {{ typeof numgen inc mod 1 : ip daddr; }}; }}\n\
             add element inet {table} probe {{ 1 : 0.0.0.0 }}\n"
        );
        (command, Key::new("probe", /* ipv6 */ false, &[Field::Number(1)]))
    }
}

/// Difference between two versions of the rules.
#[derive(Debug, Default)]
pub(super) struct Update {
    /// Steps of one transaction.
    pub(super) changes: Vec<Change>,
    /// Published UDP ports whose targets have changed, each with its new targets.
    pub(super) udp_targets: UdpTargets,
}

/// Targets that one update adds to a chain and removes from it.
#[derive(Default)]
struct TargetChanges {
    added: Vec<IpAddr>,
    removed: Vec<IpAddr>,
}

impl Rules {
    /// Computes all rules.
    pub(super) fn new(inputs: Inputs) -> Self {
        let mut differences = BTreeMap::new();
        count_needs(&inputs, &inputs.list_owners(), 1, &mut differences);
        let mut rules = Rules {
            inputs,
            needs: BTreeMap::new(),
            chains: BTreeMap::new(),
            blocks: BTreeSet::new(),
            next_block: 0,
            udp_targets: UdpTargets::new(),
        };
        rules.apply_differences(differences);
        rules
    }

    pub(super) fn inputs(&self) -> &Inputs {
        &self.inputs
    }

    /// Returns the containers that get the UDP packets to the node's published ports.
    pub(super) fn udp_targets(&self) -> &UdpTargets {
        &self.udp_targets
    }

    /// Returns whether both sets of rules lead to the same tasks, in whatever order.
    pub(super) fn is_equivalent_to(&self, other: &Rules) -> bool {
        self.needs == other.needs
            && self.chains.keys().eq(other.chains.keys())
            && self.chains.values().zip(other.chains.values()).all(|(one, other)| one.is_equivalent_to(other))
    }

    /// Replaces the inputs, and returns the changes that the table needs.
    pub(super) fn update(&mut self, inputs: Inputs) -> Update {
        let owners = self.inputs.list_changed_owners(&inputs);
        let mut differences = BTreeMap::new();
        count_needs(&self.inputs, &owners, -1, &mut differences);
        count_needs(&inputs, &owners, 1, &mut differences);
        self.inputs = inputs;
        self.apply_differences(differences)
    }

    /// Adds `differences` to the reference counts, and returns the changes for the needs that have appeared
    /// or disappeared.
    fn apply_differences(&mut self, differences: BTreeMap<Need, isize>) -> Update {
        let mut update = Update::default();
        // First update the counts, and note which elements and chains are affected. Their new content can
        // only be computed once all counts are right.
        let mut former_values: BTreeMap<Key, Option<Value>> = BTreeMap::new();
        let mut changed_chains: BTreeMap<Chain, TargetChanges> = BTreeMap::new();
        for (need, difference) in differences {
            let old_count = self.needs.get(&need).copied().unwrap_or(0);
            let new_count = old_count.saturating_add_signed(difference);
            let was_needed = old_count > 0;
            let is_needed = new_count > 0;
            if was_needed != is_needed {
                match &need {
                    Need::Element(key, _) => {
                        // Several needs can have this key. Keep the value from before the first of them
                        // changed.
                        former_values.entry(key.clone()).or_insert_with(|| self.find_value(key));
                    }
                    Need::Target(chain, target) => {
                        let TargetChanges { added, removed } = changed_chains.entry(*chain).or_default();
                        if is_needed { added.push(*target) } else { removed.push(*target) }
                    }
                    // `update_chain` reads the canaries from `self.needs`, so it is enough to mark the chain
                    // as changed.
                    Need::Canary(chain, ..) => {
                        changed_chains.entry(*chain).or_default();
                    }
                    Need::UdpTarget(port, target) => {
                        let targets = self.udp_targets.entry(*port).or_default();
                        if is_needed {
                            targets.insert(*target);
                        } else {
                            targets.remove(target);
                        }
                        update.udp_targets.insert(*port, targets.clone());
                        if targets.is_empty() {
                            self.udp_targets.remove(port);
                        }
                    }
                }
            }
            if is_needed {
                self.needs.insert(need, new_count);
            } else {
                self.needs.remove(&need);
            }
        }

        for (key, former_value) in former_values {
            self.update_element(key, former_value.as_ref(), &mut update.changes);
        }
        for (chain, TargetChanges { added, removed }) in changed_chains {
            self.update_chain(chain, &added, &removed, &mut update.changes);
        }
        // Elements refer to chains. So they are deleted before their chains, and added after them.
        update.changes.sort_by_key(|change| match change {
            Change::DeleteElement(_) => 0,
            Change::AddChain(_) | Change::SetRules(..) => 1,
            Change::AddElement(..) => 2,
            Change::DeleteChain(_) => 3,
        });
        update
    }

    /// Appends the changes that bring an element from its former value to its current value. `None` means
    /// that the element does not exist.
    fn update_element(&self, key: Key, former_value: Option<&Value>, changes: &mut Vec<Change>) {
        let current_value = self.find_value(&key);
        if current_value.as_ref() == former_value {
            return;
        }
        if former_value.is_some() {
            changes.push(Change::DeleteElement(key.clone()));
        }
        if let Some(value) = current_value {
            changes.push(Change::AddElement(key, value));
        }
    }

    /// Adds and removes targets of a chain. Creates the chain with its first target, and deletes it with its
    /// last.
    fn update_chain(
        &mut self,
        chain: Chain,
        added: &[IpAddr],
        removed: &[IpAddr],
        changes: &mut Vec<Change>,
    ) {
        let existing = self.chains.remove(&chain);
        let former_selections = existing.as_ref().map(ChainTargets::list_selections);
        let mut targets = match existing {
            Some(targets) => targets,
            // Only canaries have changed, and canaries alone need no chain.
            None if added.is_empty() => return,
            None => {
                changes.push(Change::AddChain(chain));
                ChainTargets::new(self.allocate_block())
            }
        };
        changes.extend(targets.update(added, removed, &self.list_canaries(chain)));
        if targets.is_empty() {
            changes.push(Change::DeleteChain(chain));
            if let Some(block) = targets.block {
                self.blocks.remove(&block);
            }
            return;
        }
        let selections = targets.list_selections();
        // Each selection is one rule of the chain. Rules are expensive to replace, so they stay if possible.
        if former_selections.as_ref() != Some(&selections) {
            changes.push(Change::SetRules(chain, selections));
        }
        self.chains.insert(chain, targets);
    }

    /// Returns the percentage and the address of each canary of a chain. A canary is a task of a rollout that
    /// gets only a share of the connections.
    fn list_canaries(&self, chain: Chain) -> Vec<(u32, IpAddr)> {
        // The needs are sorted, so the canaries of this chain follow each other, starting at the lowest
        // possible one.
        let needs = self.needs.range(Need::Canary(chain, 0, Ipv4Addr::UNSPECIFIED.into())..);
        let canaries = needs.map_while(|(need, _)| match need {
            Need::Canary(found, percent, address) if *found == chain => Some((*percent, *address)),
            _ => None,
        });
        canaries.collect()
    }

    fn allocate_block(&mut self) -> Option<u16> {
        let mut candidates = (0..=u16::MAX).map(|step| self.next_block.wrapping_add(step));
        let Some(block) = candidates.find(|block| !self.blocks.contains(block)) else {
            tracing::error!(
                "this node has too many virtual IPs and published ports; further ones get no connections"
            );
            return None;
        };
        self.blocks.insert(block);
        self.next_block = block.wrapping_add(1);
        Some(block)
    }

    /// Returns the value of an element, if the element exists. If owners need different values for the key,
    /// the greatest wins. `Value::Absent` is the greatest of all, and suppresses the element.
    fn find_value(&self, key: &Key) -> Option<Value> {
        // The needs are sorted by key and then by value, so the last need up to `Absent` has the key's
        // greatest value.
        match self.needs.range(..=Need::Element(key.clone(), Value::Absent)).next_back()? {
            (Need::Element(found, value), _) if found == key && *value != Value::Absent => {
                Some(value.clone())
            }
            _ => None,
        }
    }

    /// Returns the `nft` commands that replace the table, whatever it contains.
    pub(super) fn render(&self, bridge: &BridgeConfig, order: ByteOrder) -> String {
        let table = &bridge.name;
        let mut script = render_table(bridge);
        for (chain, targets) in &self.chains {
            script += &format!("add chain inet {table} {chain}\n");
            let rules = targets.list_selections().into_iter().map(|selection| format_rule(chain, selection));
            for rule in rules.chain(["drop".to_owned()]) {
                script += &format!("add rule inet {table} {chain} {rule}\n");
            }
        }
        // If several needs have the same key, only the winning value is written.
        let elements = self.needs.keys().filter_map(|need| match need {
            Need::Element(key, value) if self.find_value(key).as_ref() == Some(value) => {
                Some((key.clone(), value.clone()))
            }
            _ => None,
        });
        let mut sets: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (mut key, value) in elements.chain(self.chains.values().flat_map(ChainTargets::list_elements)) {
            // Only the keys in the map of targets consist of a single number.
            if let ([Field::Number(number)], ByteOrder::Swapped) = (&mut key.fields[..], order) {
                *number = number.swap_bytes();
            }
            sets.entry(key.format_set_name()).or_default().push(format_element(&key, &value));
        }
        for (set, elements) in sets {
            script += &format!("add element inet {table} {set} {{ {} }}\n", elements.join(", "));
        }
        script
    }
}

/// Adds `step` to the count of each need of these owners.
fn count_needs(inputs: &Inputs, owners: &BTreeSet<Owner>, step: isize, counts: &mut BTreeMap<Need, isize>) {
    for need in owners.iter().flat_map(|owner| inputs.list_needs(*owner)) {
        *counts.entry(need).or_default() += step;
    }
}

/// Returns the ports that every node publishes.
pub(super) fn list_ingress_ports(view: &ClusterView) -> BTreeSet<(Protocol, u16)> {
    let ports = view.services.values().flat_map(Service::list_ports);
    ports.map(|(published, protocol, _)| (protocol, published)).collect()
}
