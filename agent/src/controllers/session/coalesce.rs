//! Coalesces the network updates that have arrived while the node was busy, so that the node changes its
//! rules once for the whole batch.

use std::collections::HashSet;

use wharf_proto::v1::NetworkNews;

/// Number of tasks from which nothing more is merged into an update. The limit bounds the cost of `add`,
/// which scans all tasks of the update.
const MAX_TASKS: usize = 1000;

/// Returns whether `next` can be merged into `first`. That requires all of the following:
///
/// * `next` changes nothing but tasks, because the order of such changes does not matter;
/// * `first` is a difference, and not the complete state (`full`);
/// * `first` has fewer than `MAX_TASKS` tasks.
pub(super) fn can_add(first: &NetworkNews, next: &NetworkNews) -> bool {
    let NetworkNews {
        sequence: _,
        tasks: _,
        starting_tasks: _,
        gone_tasks: _,
        full,
        networks,
        gone_networks,
        services,
        gone_services,
        relay_partners,
        peer_changes,
        // The caller unpacks these compressed lists before it calls `add`.
        packed: _,
        // Only an update with `full` has these.
        isolation: _,
        host_routes: _,
        node: _,
    } = next;
    let other_changes =
        networks.len() + gone_networks.len() + services.len() + gone_services.len() + peer_changes.len();
    let changes_only_tasks = !full && other_changes == 0 && relay_partners.is_none();
    let task_count = first.tasks.len() + first.starting_tasks.len() + first.gone_tasks.len();
    !first.full && task_count < MAX_TASKS && changes_only_tasks
}

/// Changes `first`, so that it has the effect of both updates.
pub(super) fn add(first: &mut NetworkNews, next: NetworkNews) {
    // If both updates mention a task, the entry of the later update replaces the entry of the earlier update.
    let present = next.tasks.iter().chain(&next.starting_tasks).map(|task| &task.id);
    let replaced: HashSet<&String> = present.chain(&next.gone_tasks).collect();
    first.tasks.retain(|task| !replaced.contains(&task.id));
    first.starting_tasks.retain(|task| !replaced.contains(&task.id));
    first.gone_tasks.retain(|id| !replaced.contains(id));
    first.tasks.extend(next.tasks);
    first.starting_tasks.extend(next.starting_tasks);
    first.gone_tasks.extend(next.gone_tasks);
    first.sequence = next.sequence;
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::TaskEndpoint;

    fn create_check_result(sequence: u64, [running, starting, gone]: [&[&str]; 3]) -> NetworkNews {
        let describe = |ids: &[&str]| {
            ids.iter().map(|id| TaskEndpoint { id: (*id).to_owned(), ..TaskEndpoint::default() }).collect()
        };
        NetworkNews {
            sequence,
            tasks: describe(running),
            starting_tasks: describe(starting),
            gone_tasks: gone.iter().map(|id| (*id).to_owned()).collect(),
            ..NetworkNews::default()
        }
    }

    #[test]
    fn the_later_news_of_a_task_counts() {
        let mut first = create_check_result(1, [&["a", "b"], &["c"], &["d", "e"]]);
        let next = create_check_result(2, [&["c"], &["d"], &["a"]]);
        assert!(can_add(&first, &next));
        add(&mut first, next);
        assert_eq!(first, create_check_result(2, [&["b", "c"], &["d"], &["e", "a"]]));
    }

    #[test]
    fn other_changes_keep_their_order() {
        let tasks = create_check_result(1, [&["a"], &[], &[]]);
        let full = NetworkNews { full: true, ..tasks.clone() };
        assert!(!can_add(&tasks, &NetworkNews { gone_networks: vec![7], ..tasks.clone() }));
        assert!(!can_add(&tasks, &full) && !can_add(&full, &tasks));
    }
}
