//! Positions of the targets of one chain.
//!
//! All chains share one map of targets. Each has a block of its keys, and its rule counts through the used ones. These
//! have no gaps, so the last target takes the position of a removed one. A change of one target therefore changes at most
//! two elements and the rule. Only a chain with canaries has a longer round, which is computed again for each change.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::TARGETS_MAP;
use super::entries::{Change, Field, Key, Selection, Value};
use crate::network::canaries::mix_canaries;

/// Number of keys in a block. Further targets get no connections until others are removed.
const BLOCK_SIZE: usize = 1 << 16;

/// Targets of a chain.
#[derive(Debug)]
pub(super) struct Targets {
    /// Number of the chain's block; `None` if all were in use when the chain was created.
    pub(super) block: Option<u16>,
    list: Vec<IpAddr>,
    /// Positions in `list`.
    positions: BTreeMap<IpAddr, usize>,
    /// Round that is used instead of `list` while there are canaries.
    mixed: Option<Vec<IpAddr>>,
}

impl Targets {
    pub(super) fn new(block: Option<u16>) -> Self {
        Targets { block, list: Vec::new(), positions: BTreeMap::new(), mixed: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns whether both rounds have the same targets, each equally often.
    pub(super) fn is_equivalent_to(&self, other: &Targets) -> bool {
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

    /// Returns the keys that are in use, if there are any.
    pub(super) fn find_selection(&self) -> Option<Selection> {
        let (first, count) = (usize::from(self.block?) * BLOCK_SIZE, self.get_round().len().min(BLOCK_SIZE));
        (count > 0).then_some(Selection { first: first as u32, count: count as u32 })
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

    /// Adds and removes targets, and returns the changes of elements. `canaries` are all canaries, each after its share.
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
        let (round, mut changes) = (self.get_round(), Vec::new());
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
        let mut targets = Targets::new(Some(u16::MAX));
        assert_eq!(targets.update(&addresses, &[], &[]).len(), 65_536);
        let changes = targets.update(&[], &addresses[..1], &[]);
        let (key, value) = targets.create_element(0, addresses[65_536]).unwrap();
        assert_eq!(changes, [Change::DeleteElement(key.clone()), Change::AddElement(key, value)]);
        assert_eq!(targets.find_selection(), Some(Selection { first: 0xffff_0000, count: 65_536 }));
    }
}
