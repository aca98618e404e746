//! Finds the logs that nodes have kept of removed tasks.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;

use super::Reported;
use crate::access::readable::list_readable_stacks;
use crate::leader::{agent_queries::ask_agents, dispatcher::Sessions};
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{RemovedLog, RemovedLogs, RemovedLogsRequest, open_stream::What, stream_data::Data};
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// Largest number of logs in a list. The logs of the newest tasks are kept.
const MAX_LOGS: usize = 5000;
/// Milliseconds for which nodes keep these logs.
const RETENTION: u64 = 7 * wharf_proto::history::DAY;

/// Returns the logs that have this name and that the user may read, in the order of their tasks. An empty
/// name means all. Nodes that were removed before `since` do not count as missing.
pub(crate) async fn list_removed_logs(
    sessions: &Sessions,
    state: &State,
    rights: &Rights,
    name: &str,
    since: u64,
) -> RemovedLogs {
    let readable = list_readable_stacks(state, rights, Action::Logs);
    let names = if name.is_empty() { Vec::new() } else { vec![name.to_owned()] };
    let nodes = sessions.extension::<Reported>().select_nodes(state, &names);
    let mut logs: BTreeMap<TaskId, RemovedLog> = BTreeMap::new();
    let mut add_answer = |node: NodeId, answer: Data| {
        let Data::RemovedLogs(answer) = answer else { return };
        for log in answer.logs.into_iter().filter(|log| readable.allows(&log.stack, log.service_created)) {
            if let Ok(id) = log.task_id.parse::<TaskId>() {
                logs.insert(id, RemovedLog { node_id: node.to_string(), ..log });
            }
            if logs.len() > MAX_LOGS {
                // The lowest id belongs to the oldest task.
                logs.pop_first();
            }
        }
    };
    let question = What::RemovedLogs(RemovedLogsRequest { name: name.to_owned() });
    let coverage = ask_agents(sessions, state, nodes, &question, &mut add_answer).await;
    let since = since.max(state.now().0.saturating_sub(RETENTION));
    let missing_nodes = coverage.add_removed(state, since).missing;
    RemovedLogs { logs: logs.into_values().collect(), missing_nodes }
}

/// Keeps only the logs that `name` refers to. If it is the name of both a service and a stack, the service
/// has precedence, as it has for existing objects.
///
/// # Errors
/// If it is the name of services in several stacks.
pub(crate) fn select_named_logs(logs: &mut Vec<RemovedLog>, name: &str) -> Result<(), Status> {
    // `list_names` returns the names of a log in the order of precedence: `shop/web`, `shop/web.1`, `web`,
    // `shop`, and the task's id. Only the logs that match in the earliest position are kept.
    let rank = |log: &RemovedLog| log.list_names().iter().position(|known| *known == name);
    let best_rank = logs.iter().filter_map(rank).min();
    logs.retain(|log| best_rank.is_some() && rank(log) == best_rank);
    // A stack's name rightly matches several services. A short name such as `web` must match only one.
    let services: BTreeSet<&str> =
        logs.iter().filter(|log| log.stack != name).map(|log| log.service.as_str()).collect();
    if services.len() > 1 && !name.contains('/') {
        let choices = Vec::from_iter(services).join(" or ");
        return Err(Status::invalid_argument(format!("the service name {name} is ambiguous; use {choices}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_means_a_task_a_service_or_a_stack() {
        let select = |name: &str| {
            let create = |(id, service): (&str, &str)| RemovedLog {
                task_id: id.to_owned(),
                task: format!("{service}.1"),
                service: service.to_owned(),
                stack: service[..4].to_owned(),
                ..RemovedLog::default()
            };
            let tasks = [("a", "shop/web"), ("b", "shop/db"), ("c", "blog/web"), ("d", "blog/blog")];
            let mut logs = Vec::from(tasks.map(create));
            select_named_logs(&mut logs, name).ok()?;
            Some(logs.into_iter().map(|log| log.task_id).collect::<String>())
        };
        for (name, ids) in
            [("shop", "ab"), ("db", "b"), ("blog", "d"), ("shop/web.1", "a"), ("c", "c"), ("x", "")]
        {
            assert_eq!(select(name).as_deref(), Some(ids), "{name}");
        }
        assert_eq!(select("web"), None);
    }
}
