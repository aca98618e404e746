//! Selects the logs of removed tasks for a request, and the order in which they are read. These tasks are no
//! longer in the replicated state, so the leader asks the nodes which logs they still store.

use std::collections::BTreeMap;

use tonic::Status;

use crate::{
    features::history::{list_removed_logs, select_named_logs},
    leader::dispatcher::Sessions,
};
use wharf_proto::{
    missing_nodes::describe_missing_nodes,
    v1::{LogsRequest, RemovedLog, RemovedLogs},
};
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// Largest number of these logs that are read from one node at the same time.
const MAX_STREAMS: usize = 16;
/// Longest name in bytes for which the nodes are asked.
const MAX_NAME_LENGTH: usize = 1024;

/// Returns the logs of the removed tasks that match the name of a service or task, as far as the user may
/// read them.
pub(super) async fn find_logs(
    sessions: &Sessions,
    state: &State,
    rights: &Rights,
    request: &LogsRequest,
) -> Result<RemovedLogs, Status> {
    let name = request.target.as_str();
    if name.is_empty() || name.len() > MAX_NAME_LENGTH || rights.check_anywhere(Action::Logs).is_err() {
        return Ok(RemovedLogs::default());
    }
    let mut found = list_removed_logs(sessions, state, rights, name, request.since).await;
    select_named_logs(&mut found.logs, name)?;
    Ok(found)
}

/// Returns a note that names the nodes whose logs are missing from `found`, if there are any.
pub(super) fn describe_gap(found: &RemovedLogs) -> Option<String> {
    describe_missing_nodes(&found.missing_nodes, "logs of removed tasks")
}

/// Returns the logs that may contain requested lines, in at most `MAX_STREAMS` groups per node. The caller
/// reads the groups concurrently, and the logs within a group sequentially. The logs of one slot on a node
/// share a group, because their tasks ran one after the other. `logs` must be in the order of their tasks.
pub(super) fn group_logs<'a>(logs: &'a [RemovedLog], request: &LogsRequest) -> Vec<Vec<&'a RemovedLog>> {
    // If the client continues a broken stream, `continuation` has the limits of its original request.
    let (tail, since) = match &request.continuation {
        Some(original) => (original.tail, original.since),
        None => (request.tail, request.since),
    };
    // The logs by node and task name. All tasks of a slot have the same name.
    let mut slots: BTreeMap<(&str, &str), Vec<&RemovedLog>> = BTreeMap::new();
    // A task that was removed before `since` has no newer lines.
    for log in logs.iter().filter(|log| log.removed >= since) {
        slots.entry((&log.node_id, &log.task)).or_default().push(log);
    }
    // The slots of each node are distributed round-robin over its groups.
    let mut groups: BTreeMap<(&str, usize), Vec<&RemovedLog>> = BTreeMap::new();
    for (slot_index, ((node, _), slot_logs)) in slots.into_iter().enumerate() {
        // Each log has at least one line, so the last `tail` logs of a slot suffice. With `until`, they may
        // not, because all their lines could be too new.
        let needed_logs = match tail {
            Some(tail) if request.until == 0 => usize::try_from(tail).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        let skipped = slot_logs.len().saturating_sub(needed_logs);
        groups.entry((node, slot_index % MAX_STREAMS)).or_default().extend(&slot_logs[skipped..]);
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hundreds_of_logs_need_few_streams_and_only_requested_ones_are_read() {
        let create = |number: u64, slots: u64| RemovedLog {
            task: format!("shop/web.{}", number % slots),
            removed: number,
            ..RemovedLog::default()
        };
        let group = |count, slots, request: &LogsRequest| -> Vec<Vec<u64>> {
            let logs: Vec<_> = (0..count).map(|number| create(number, slots)).collect();
            let groups = group_logs(&logs, request);
            groups.iter().map(|group| group.iter().map(|log| log.removed).collect()).collect()
        };
        let all = group(500, 100, &LogsRequest::default());
        assert_eq!((all.len(), all.concat().len()), (MAX_STREAMS, 500));
        assert_eq!(group(6, 2, &LogsRequest { since: 2, ..LogsRequest::default() }), [[2, 4], [3, 5]]);
        assert_eq!(group(6, 2, &LogsRequest { tail: Some(1), ..LogsRequest::default() }), [[4], [5]]);
    }
}
