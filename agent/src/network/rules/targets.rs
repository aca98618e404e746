//! Keeps the round-robin list (the *round*) of one load-balancing chain, so that adding or removing a target
//! changes as little as possible in the kernel.
//!
//! All chains share one nftables map from numbers to target addresses. Each chain owns a block of these
//! numbers, and its rule is `numgen inc mod COUNT offset FIRST map @targets`. The used numbers have no gaps,
//! so the last target takes the position of a removed one. A change of one target therefore changes at most
//! two elements and the rule. A chain with canaries is the exception. A *canary* is a task of a rollout that
//! gets only a percentage of the connections. To achieve that percentage, the round repeats the other
//! targets, and it is computed again for each change.
//!
//! Replacing a rule is expensive, because the kernel then validates the whole map and all chains. So a large
//! chain has two rules that are right for a range of counts. With 128 targets:
//!
//! ```text
//! rule 1: mod 130    a connection that draws an unused number falls through to rule 2
//! rule 2: mod 126    always finds a target
//! ```
//!
//! These rules stay while the chain has 126 to 130 targets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::TARGETS_MAP;
use super::entries::{Change, Field, Key, Selection, Value};
use crate::network::canaries::mix_canaries;

/// Number of keys in a block. Further targets get no connections until others are removed.
const BLOCK_SIZE: usize = 1 << 16;
/// Determines how far the number of targets may change before the rules are replaced: by one in each
/// direction for every this many targets. The price is that the last targets, which the second rule leaves
/// out, get up to 3 % fewer connections.
const TARGETS_PER_MARGIN: usize = 64;

/// Targets of a chain.
#[derive(Debug)]
pub(super) struct ChainTargets {
    /// Number of the chain's block; `None` if all were in use when the chain was created.
    pub(super) block: Option<u16>,
    /// Targets without the canaries.
    list: Vec<IpAddr>,
    /// Positions in `list`.
    positions: BTreeMap<IpAddr, usize>,
    /// Round that is used instead of `list` while there are canaries.
    round_with_canaries: Option<Vec<IpAddr>>,
    /// Lengths of the round for which the current rules are right. The end is the modulus of the first rule,
    /// and the start is the modulus of the second.
    counts: RangeInclusive<usize>,
}

impl ChainTargets {
    pub(super) fn new(block: Option<u16>) -> Self {
        ChainTargets {
            block,
            list: Vec::new(),
            positions: BTreeMap::new(),
            round_with_canaries: None,
            counts: 0..=0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns whether both rounds have the same targets, each equally often.
    pub(super) fn is_equivalent_to(&self, other: &ChainTargets) -> bool {
        self.sorted_round() == other.sorted_round()
    }

    fn sorted_round(&self) -> Vec<IpAddr> {
        let mut round = self.get_round().to_vec();
        round.sort_unstable();
        round
    }

    fn get_round(&self) -> &[IpAddr] {
        self.round_with_canaries.as_deref().unwrap_or(&self.list)
    }

    /// Returns the keys through which each rule of the chain counts. There is only one rule if both would be
    /// the same.
    pub(super) fn list_selections(&self) -> Vec<Selection> {
        let Some(block) = self.block else { return Vec::new() };
        if self.is_empty() {
            return Vec::new();
        }
        let first = (usize::from(block) * BLOCK_SIZE) as u32;
        let counts = [self.counts.end(), self.counts.start()];
        let mut selections = Vec::from(counts.map(|count| Selection { first, count: *count as u32 }));
        selections.dedup();
        selections
    }

    /// Updates `counts`, and with it the rules, if they don't fit the length of the round.
    fn fit_counts(&mut self) {
        let count = self.get_round().len().min(BLOCK_SIZE);
        if self.round_with_canaries.is_some() {
            // A margin would distort the canaries' share, so the rule must have the exact length.
            self.counts = count..=count;
        } else if !self.counts.contains(&count) {
            let margin = count / TARGETS_PER_MARGIN;
            self.counts = count - margin..=BLOCK_SIZE.min(count + margin);
        }
    }

    pub(super) fn list_elements(&self) -> impl Iterator<Item = (Key, Value)> {
        self.get_round()
            .iter()
            .enumerate()
            .filter_map(|(position, target)| self.create_element(position, *target))
    }

    /// Returns the map element for a position of the round. Returns `None` if the chain has no block, or the
    /// position is beyond its block.
    fn create_element(&self, position: usize, target: IpAddr) -> Option<(Key, Value)> {
        if position >= BLOCK_SIZE {
            return None;
        }
        let number = usize::from(self.block?) * BLOCK_SIZE + position;
        let key = Key::new(TARGETS_MAP, target.is_ipv6(), &[Field::Number(number as u32)]);
        Some((key, Value::Data(vec![Field::Address(target)])))
    }

    /// Adds and removes targets, and returns the changes of the map's elements. `canaries` has the percentage
    /// and the address of every canary of the chain.
    pub(super) fn update(
        &mut self,
        added: &[IpAddr],
        removed: &[IpAddr],
        canaries: &[(u32, IpAddr)],
    ) -> Vec<Change> {
        // With canaries, any position may change, so the whole round is compared.
        let involves_canaries = self.round_with_canaries.is_some() || !canaries.is_empty();
        let old_round = involves_canaries.then(|| self.get_round().to_vec());
        let changed_in_list = self.update_list(added, removed);
        let lowest_percent = canaries.iter().map(|(percent, _)| *percent as usize).min();
        let canary_addresses: Vec<IpAddr> = canaries.iter().map(|(_, address)| *address).collect();
        self.round_with_canaries = match lowest_percent {
            Some(percent) if !self.is_empty() => Some(mix_canaries(&self.list, &canary_addresses, percent)),
            _ => None,
        };
        self.fit_counts();
        let former_targets = match old_round {
            Some(old_round) => {
                let positions = 0..old_round.len().max(self.get_round().len());
                positions.map(|position| (position, old_round.get(position).copied())).collect()
            }
            None => changed_in_list,
        };
        self.list_element_changes(former_targets)
    }

    /// Returns the changes of the map that replace the former target at each of these positions with the
    /// current one. `None` stands for a position that was unused.
    fn list_element_changes(&self, former_targets: BTreeMap<usize, Option<IpAddr>>) -> Vec<Change> {
        let round = self.get_round();
        let mut changes = Vec::new();
        for (position, former) in former_targets {
            let current = round.get(position).copied();
            if current == former {
                continue;
            }
            if let Some((key, _)) = former.and_then(|target| self.create_element(position, target)) {
                changes.push(Change::DeleteElement(key));
            }
            if let Some((key, value)) = current.and_then(|target| self.create_element(position, target)) {
                changes.push(Change::AddElement(key, value));
            }
        }
        changes
    }

    /// Adds and removes targets in `list`. Returns the former target of each position that changes, or `None`
    /// if the position was unused.
    fn update_list(&mut self, added: &[IpAddr], removed: &[IpAddr]) -> BTreeMap<usize, Option<IpAddr>> {
        let mut before = BTreeMap::new();
        // Additions come first, so that a new task takes the very position of one that it replaces.
        for target in added {
            before.insert(self.list.len(), None);
            self.positions.insert(*target, self.list.len());
            self.list.push(*target);
        }
        for target in removed {
            let Some(position) = self.positions.remove(target) else { continue };
            // The last target fills the gap, so two positions change.
            for changed in [position, self.list.len() - 1] {
                before.entry(changed).or_insert(Some(self.list[changed]));
            }
            self.list.swap_remove(position);
            if let Some(moved) = self.list.get(position) {
                self.positions.insert(*moved, position);
            }
        }
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_beyond_the_block_waits_for_a_free_position() {
        let addresses: Vec<IpAddr> =
            (0..=65_536u32).map(|number| IpAddr::from(number.to_be_bytes())).collect();
        let mut targets = ChainTargets::new(Some(u16::MAX));
        assert_eq!(targets.update(&addresses, &[], &[]).len(), 65_536);
        let changes = targets.update(&[], &addresses[..1], &[]);
        let (key, value) = targets.create_element(0, addresses[65_536]).unwrap();
        assert_eq!(changes, [Change::DeleteElement(key.clone()), Change::AddElement(key, value)]);
        let selections = [65_536, 64_512].map(|count| Selection { first: 0xffff_0000, count });
        assert_eq!(targets.list_selections(), selections);
    }
}
