//! Priority queue of nodes that spreads tasks by the placement preferences of their service.
//!
//! The queue is a tree with one level for each preference, and one branch for each value of the preference.
//! The branch with the fewest tasks comes first, and among equals the one with the best node. Each leaf is a
//! heap of nodes by their rank `R`. A node is identified by its *position* in a list of the caller.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};
use wharf_model::{Node, Preference};
use wharf_replicated::state::get_property;

/// Nodes that have the same values of all preferences above this branch.
pub(crate) enum SpreadTree<R> {
    /// Ranks and positions of the nodes, below the last preference.
    Leaf(BinaryHeap<Reverse<(R, usize)>>),
    /// One branch for each value of the next preference. `order` has the number of the service's tasks, the
    /// rank of the next node, and the index of each branch that is not empty.
    Inner { branches: Vec<SpreadTree<R>>, order: BinaryHeap<Reverse<(u64, R, usize)>> },
}

impl<R: Copy + Ord> SpreadTree<R> {
    /// Builds the tree of the nodes at `positions`. `describe` returns a node with its number of the
    /// service's tasks. `rank` returns `None` for a node that gets no further task.
    pub(crate) fn new<'a>(
        positions: &[usize],
        preferences: &[Preference],
        describe: &dyn Fn(usize) -> (&'a Node, u32),
        rank: &dyn Fn(usize) -> Option<R>,
    ) -> Self {
        let Some((first, rest)) = preferences.split_first() else {
            let ranked = positions.iter().filter_map(|position| Some(Reverse((rank(*position)?, *position))));
            return SpreadTree::Leaf(ranked.collect());
        };
        let mut values: BTreeMap<Cow<'_, str>, Vec<usize>> = BTreeMap::new();
        for position in positions {
            values.entry(get_property(&first.spread, describe(*position).0)).or_default().push(*position);
        }
        let mut branches = Vec::with_capacity(values.len());
        let mut order = BinaryHeap::with_capacity(values.len());
        for members in values.values() {
            // Tasks on nodes that get no further task count too. Otherwise this value would get more than its
            // share.
            let tasks: u64 = members.iter().map(|position| u64::from(describe(*position).1)).sum();
            let branch = SpreadTree::new(members, rest, describe, rank);
            if let Some(next) = branch.peek_rank() {
                order.push(Reverse((tasks, next, branches.len())));
                branches.push(branch);
            }
        }
        SpreadTree::Inner { branches, order }
    }

    fn peek_rank(&self) -> Option<R> {
        match self {
            SpreadTree::Leaf(nodes) => nodes.peek().map(|Reverse((rank, _))| *rank),
            SpreadTree::Inner { order, .. } => order.peek().map(|Reverse((_, rank, _))| *rank),
        }
    }

    /// Removes the best node. The order of the branches does not change until [`SpreadTree::reinsert`] is
    /// called.
    pub(crate) fn pop(&mut self) -> Option<usize> {
        match self {
            SpreadTree::Leaf(nodes) => nodes.pop().map(|Reverse((_, position))| position),
            SpreadTree::Inner { branches, order } => {
                let Reverse((_, _, first)) = order.peek()?;
                branches[*first].pop()
            }
        }
    }

    /// Completes [`SpreadTree::pop`]: reinserts the node with its new rank, or leaves it out if `new_rank` is
    /// `None`. `added_tasks` is the number of tasks that the node got.
    pub(crate) fn reinsert(&mut self, position: usize, new_rank: Option<R>, added_tasks: u64) {
        match self {
            SpreadTree::Leaf(nodes) => nodes.extend(new_rank.map(|rank| Reverse((rank, position)))),
            SpreadTree::Inner { branches, order } => {
                // `pop` has taken the node from the first branch, and has left that branch on top of `order`.
                let Some(Reverse((tasks, _, first))) = order.pop() else { return };
                branches[first].reinsert(position, new_rank, added_tasks);
                if let Some(next) = branches[first].peek_rank() {
                    order.push(Reverse((tasks + added_tasks, next, first)));
                }
            }
        }
    }
}
