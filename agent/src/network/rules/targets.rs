//! Positions of the targets of one chain.
//!
//! All chains share one map of targets. Each has a block of its keys, and its rule counts through the used
//! ones. These have no gaps, so the last target takes the position of a removed one. A change of one target
//! therefore changes at most two elements and the rule. Only a chain with canaries has a longer round, which
//! is computed again for each change.
//!
//! For each new rule, the kernel examines the whole map and all chains. So a chain with many targets keeps
//! its rules while their number changes little. Its first rule counts through a few more keys than are used.
//! A connection that gets an unused one passes on to a second rule, which counts through a few less.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::TARGETS_MAP;
use super::entries::{Change, Field, Key, Selection, Value};
use crate::network::canaries::mix_canaries;

/// Number of keys in a block. Further targets get no connections until others are removed.
const BLOCK_SIZE: usize = 1 << 16;
/// Number of targets for each one that may come or go without new rules. The last targets, which the second
/// rule leaves out, then get up to 3 % fewer connections.
const TARGETS_PER_MARGIN: usize = 64;

/// Targets of a chain.
#[derive(Debug)]
pub(super) struct ChainTargets {
    /// Number of the chain's block; `None` if all were in use when the chain was created.
    pub(super) block: Option<u16>,
    list: Vec<IpAddr>,
    /// Positions in `list`.
    positions: BTreeMap<IpAddr, usize>,
    /// Round that is used instead of `list` while there are canaries.
    mixed: Option<Vec<IpAddr>>,
    /// Numbers of used keys for which the rules are right.
    counts: RangeInclusive<usize>,
}

impl ChainTargets {
    pub(super) fn new(block: Option<u16>) -> Self {
        ChainTargets { block, list: Vec::new(), positions: BTreeMap::new(), mixed: None, counts: 0..=0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns whether both rounds have the same targets, each equally often.
    pub(super) fn is_equivalent_to(&self, other: &ChainTargets) -> bool {
        let [own, other] = [self, other].map(|targets| {
            let mut round = targets.get_round().to_vec();
            round.sort_unstable();
            round
        });
        own == other
    }

    fn get_round(&self) -> &[IpAddr] {
        self.mixed.as_deref().unwrap_or(&self.list)
    }

    /// Returns the keys through which each rule counts.
    pub(super) fn list_selections(&self) -> Vec<Selection> {
        let Some(block) = self.block.filter(|_| !self.is_empty()) else { return Vec::new() };
        let first = (usize::from(block) * BLOCK_SIZE) as u32;
        let counts = [self.counts.end(), self.counts.start()];
        let mut selections = Vec::from(counts.map(|count| Selection { first, count: *count as u32 }));
        selections.dedup();
        selections
    }

    /// Chooses other rules if the present ones are wrong for the round.
    fn fit_counts(&mut self) {
        let count = self.get_round().len().min(BLOCK_SIZE);
        if self.mixed.is_some() {
            // Canaries get exactly their share.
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

    fn create_element(&self, position: usize, target: IpAddr) -> Option<(Key, Value)> {
        let number = usize::from(self.block.filter(|_| position < BLOCK_SIZE)?) * BLOCK_SIZE + position;
        let key = Key::new(TARGETS_MAP, target.is_ipv6(), &[Field::Number(number as u32)]);
        Some((key, Value::Data(vec![Field::Address(target)])))
    }

    /// Adds and removes targets, and returns the changes of elements. `canaries` are all canaries, each after
    /// its share.
    pub(super) fn update(
        &mut self,
        added: &[IpAddr],
        removed: &[IpAddr],
        canaries: &[(u32, IpAddr)],
    ) -> Vec<Change> {
        let old_round = (self.mixed.is_some() || !canaries.is_empty()).then(|| self.get_round().to_vec());
        let mut before = self.update_list(added, removed);
        let percent =
            canaries.iter().map(|(percent, _)| *percent as usize).min().filter(|_| !self.is_empty());
        let canaries: Vec<IpAddr> = canaries.iter().map(|(_, canary)| *canary).collect();
        self.mixed = percent.map(|percent| mix_canaries(&self.list, &canaries, percent));
        self.fit_counts();
        let round = self.get_round();
        let mut changes = Vec::new();
        if let Some(old) = old_round {
            before = (0..old.len().max(round.len()))
                .map(|position| (position, old.get(position).copied()))
                .collect();
        }
        for (position, old) in before {
            let new = round.get(position).copied();
            if new != old {
                let [old, new] = [old, new].map(|target| self.create_element(position, target?));
                changes.extend(old.map(|(key, _)| Change::DeleteElement(key)));
                changes.extend(new.map(|(key, value)| Change::AddElement(key, value)));
            }
        }
        changes
    }

    /// Returns the former content of each position that changes.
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
