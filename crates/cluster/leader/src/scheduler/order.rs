//! Chooses the order in which groups of tasks are placed. A group is the unplaced tasks of one template
//! version.
//!
//! Groups with a higher priority always come first, and among equals their `Turn` decides. Apart from that,
//! the order matters only if nodes are scarce: a group that could run anywhere may take the only node of
//! another group. So there are up to three attempts:
//!
//! 1. The given order. This is the result unless a group is *starved*: it lacks a node that was suitable at
//!    first.
//! 2. The groups with the fewest suitable nodes first, with capacity reserved for tasks that wait for
//!    dependencies.
//! 3. If the second attempt leaves out a task that the first has placed, or preempts a further one: the same,
//!    without these reservations, and with all successors of running tasks first.

use super::{
    Decisions,
    cluster_view::ClusterView,
    global_tasks::AwaitedTasks,
    group::{Group, GroupResult, MAX_FORESEEN_SERVICES},
};
use std::{cmp::Reverse, collections::BTreeSet};
use wharf_model::ids::TaskId;

/// Treatment of tasks that wait for their dependencies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitingTasks {
    /// They only count for the ranks of nodes.
    Rank,
    /// Later groups cannot take the resources that they will need.
    Reserve,
}

/// Result of placing groups in one order.
struct Attempt<'a, 'g> {
    decisions: Decisions,
    view: ClusterView<'a>,
    /// Groups that were examined before the limit of placements was reached, each with its result.
    results: Vec<(&'g Group<'a>, GroupResult)>,
}

/// What the first attempt has shown about a group.
struct RatedGroup<'a, 'g> {
    group: &'g Group<'a>,
    first_result: GroupResult,
    /// Number of suitable nodes before any placement.
    suitable_nodes: usize,
}

/// Places the tasks of `groups` on the nodes of `view`, with the attempts that the module comment lists.
pub(super) fn place_groups<'a>(view: &ClusterView<'a>, groups: &[Group<'a>]) -> Decisions {
    let mut first = Attempt::run(view, groups.iter(), WaitingTasks::Rank);
    // Another order can only help if one group has taken the nodes of another.
    if first.decisions.placed.is_empty() || first.results.len() < 2 || !first.has_starved_group(view) {
        return first.decisions;
    }
    let mut rated: Vec<_> = first
        .results
        .iter()
        .map(|&(group, first_result)| RatedGroup {
            group,
            first_result,
            suitable_nodes: group.count_suitable_nodes(view),
        })
        .collect();
    // Second attempt. A successor that has found no node may need resources that its previous task is
    // releasing, so it stays in front.
    rated.sort_by_key(|rated| {
        let is_unplaced_successor =
            rated.group.has_replacements && rated.first_result == GroupResult::Unplaced;
        (
            Reverse(rated.group.precedence),
            rated.group.turn,
            Reverse(is_unplaced_successor),
            rated.suitable_nodes,
        )
    });
    let mut best = Attempt::run(view, rated.iter().map(|rated| rated.group), WaitingTasks::Reserve).decisions;
    let placed: BTreeSet<TaskId> = best.placed.iter().map(|(task, _)| *task).collect();
    let has_lost_placement = first.decisions.placed.iter().any(|(task, _)| !placed.contains(task));
    let has_further_victim = !list_victims(&best).is_subset(&list_victims(&first.decisions));
    if has_lost_placement || has_further_victim {
        // Third attempt. A waiting task may never start, so its reservation must not cost another task its
        // node. A successor continues a task that has run, so a new task must not cost it its node either.
        rated.sort_by_key(|rated| {
            let group = rated.group;
            (Reverse(group.precedence), group.turn, Reverse(group.has_replacements), rated.suitable_nodes)
        });
        best = Attempt::run(view, rated.iter().map(|rated| rated.group), WaitingTasks::Rank).decisions;
    }
    best.is_incomplete |= first.decisions.is_incomplete;
    best
}

fn list_victims(decisions: &Decisions) -> BTreeSet<TaskId> {
    decisions.preemptions.values().flat_map(|preemption| &preemption.victims).map(|(id, _)| *id).collect()
}

impl<'a, 'g> Attempt<'a, 'g> {
    /// Places `groups` in their order, on a copy of `view`.
    fn run(
        view: &ClusterView<'a>,
        groups: impl Iterator<Item = &'g Group<'a>>,
        waiting: WaitingTasks,
    ) -> Self {
        let mut view = view.clone();
        let mut decisions = Decisions::default();
        let mut results = Vec::new();
        let mut foreseen = 0;
        let mut awaited = AwaitedTasks::new(view.state());
        for group in groups {
            awaited.reserve_before(group, &mut view);
            // Tasks that waited for other services (`depends_on`) go to the nodes that the plan of their
            // stack showed. So the nodes are ranked without the tasks that started or completed meanwhile.
            let changes = group.find_changes_while_waiting();
            view.hide_changes(&changes);
            let result = group.place_tasks(&mut view, &mut decisions);
            match result {
                GroupResult::Waiting if waiting == WaitingTasks::Reserve => {
                    group.reserve_nodes(&mut view);
                }
                GroupResult::Waiting if foreseen < MAX_FORESEEN_SERVICES => {
                    foreseen += 1;
                    group.add_expected_tasks(&mut view);
                }
                // The state still has a reason why these tasks had no node, which is obsolete now.
                GroupResult::Placed if group.service.unplaced.contains_key(&group.version) => {
                    decisions.obsolete_reasons.push((group.service.id, group.version));
                }
                GroupResult::Placed | GroupResult::Unplaced | GroupResult::Waiting => {}
                GroupResult::LimitReached => decisions.is_incomplete = true,
            }
            view.show_changes(&changes);
            results.push((group, result));
            if decisions.is_incomplete {
                break;
            }
        }
        Attempt { decisions, view, results }
    }

    /// Returns whether a group lacks a node now, or will after its wait, although it had a suitable one in
    /// `before`.
    fn has_starved_group(&mut self, before: &ClusterView<'_>) -> bool {
        self.results.iter().any(|(group, result)| {
            let lacks_node = match result {
                GroupResult::Unplaced => true,
                GroupResult::Waiting => !group.reserve_nodes(&mut self.view),
                GroupResult::Placed | GroupResult::LimitReached => false,
            };
            lacks_node && group.count_suitable_nodes(before) > 0
        })
    }
}
