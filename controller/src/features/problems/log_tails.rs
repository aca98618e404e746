//! Adds the last lines of a failed task's log to its problem. The lines are fetched from the task's node in
//! background tasks and cached, so that a slow node does not delay the list of problems.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{task::JoinSet, time::Instant};

use crate::{
    core::vault::Vault,
    leader::{agent_queries::ask_agents, dispatcher::Sessions},
};
use wharf_model::{
    KnownSecrets, NodeState, RollbackCause,
    ids::{NodeId, TaskId},
};
use wharf_problems::{Kind, ProblemList, TypedProblem, append_sentence, find_logged_task};
use wharf_proto::v1::{LogsRequest, Problem, TaskLogs, open_stream::What, stream_data::Data};
use wharf_replicated::state::State;
use wharf_units::text::clean_output;

/// Only this many problems get log lines. The list begins with the worst problems.
const MAX_PROBLEMS: usize = 100;
/// Largest number of lines for one problem.
const MAX_LINES: usize = 5;
/// Longer lines are cut.
const MAX_LINE_CHARS: usize = 200;
/// Shortest time between two reads for one problem. Once the lines of its current task have arrived, they are
/// not read again.
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// Ids of a problem and of the task whose log is read for it.
type ReadKey = (String, TaskId);

/// Cache of the last log lines for each problem.
#[derive(Default)]
pub(super) struct LogTails {
    /// By the id of the problem.
    tails: BTreeMap<String, Tail>,
    reads: JoinSet<(ReadKey, Vec<String>)>,
}

struct Tail {
    /// Task whose lines these are. In a crash loop, they stay until the lines of the next task arrive.
    task: Option<TaskId>,
    lines: Vec<String>,
    next_read: Instant,
}

impl LogTails {
    /// Stores the lines that have arrived, and requests the missing ones. Returns whether any lines have
    /// arrived.
    pub(super) fn update(
        &mut self,
        list: &ProblemList,
        state: &Arc<State>,
        sessions: &Arc<Sessions>,
        vault: &Vault,
    ) -> bool {
        let has_new_lines = self.store_finished_reads();
        self.start_reads(list, state, sessions, vault);
        has_new_lines
    }

    /// Returns whether any lines have arrived.
    fn store_finished_reads(&mut self) -> bool {
        let mut has_changed = false;
        while let Some(result) = self.reads.try_join_next() {
            // An empty result is ignored and retried later, because the node may not be connected yet.
            if let Ok(((id, task), lines)) = result
                && !lines.is_empty()
                && let Some(tail) = self.tails.get_mut(&id)
            {
                tail.task = Some(task);
                tail.lines = lines;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Starts a read for each problem that lacks the lines of its task. Drops the lines of problems that have
    /// ended.
    fn start_reads(
        &mut self,
        list: &ProblemList,
        state: &Arc<State>,
        sessions: &Arc<Sessions>,
        vault: &Vault,
    ) {
        let mut previous_tails = std::mem::take(&mut self.tails);
        let now = Instant::now();
        for problem in list.problems.iter().take(MAX_PROBLEMS) {
            let Some((task, node)) = find_ended_task(state, problem) else { continue };
            let mut tail = previous_tails.remove(&problem.id).unwrap_or(Tail {
                task: None,
                lines: Vec::new(),
                next_read: now,
            });
            if tail.task != Some(task) && tail.next_read <= now {
                tail.next_read = now + READ_INTERVAL;
                let secrets = vault.collect_secrets(state, task, &problem.stack);
                let lines = read_lines(sessions.clone(), state.clone(), task, node, secrets);
                let key = (problem.id.clone(), task);
                self.reads.spawn(async move { (key, lines.await) });
            }
            self.tails.insert(problem.id.clone(), tail);
        }
    }

    /// Returns a copy of the list in which the cached lines are appended to the details of their problems.
    pub(super) fn add_lines(&self, list: &ProblemList) -> ProblemList {
        let worst = &list.problems[..list.problems.len().min(MAX_PROBLEMS)];
        let mut list = list.clone();
        for problem in list.problems.iter_mut().take(MAX_PROBLEMS) {
            // If a bad commit or image has caused a rollback, there are two problems: the cause and the
            // rollback. Notifications are only sent for the cause. So the cause shows the rollback's lines,
            // unless it has lines of its own.
            let rollbacks = worst.iter().filter(|other| {
                other.cause == problem.id
                    && other.stack == problem.stack
                    && other.kind() == Some(Kind::UpdateRolledBack)
            });
            let mut ids = std::iter::once(&problem.id).chain(rollbacks.map(|other| &other.id));
            let lines = ids.find_map(|id| self.tails.get(id)).map(|tail| tail.lines.clone());
            problem.details.extend(lines.unwrap_or_default());
        }
        list
    }
}

/// Withdraws the advice to read the log of a task whose node is down or removed, and says where that log is.
pub(super) fn withdraw_lost_logs(list: &mut ProblemList, state: &State) {
    for problem in &mut list.problems {
        withdraw_lost_log(problem, state);
    }
}

fn withdraw_lost_log(problem: &mut Problem, state: &State) {
    let Some(task) = find_logged_task(problem).map(str::to_owned) else { return };
    let Some(node) = task.parse().ok().and_then(|id| find_task_node(state, problem, id)) else { return };
    let note = match state.node(node) {
        Some(node) if node.status.state != NodeState::Down => return,
        Some(node) => format!("The task's log cannot be read while {} is down.", node.name),
        None => "The task's log went with its node.".to_owned(),
    };
    problem.remedies.retain(|remedy| remedy.task != task);
    append_sentence(problem, &note);
}

/// Returns the task whose log explains a problem, and its node. Returns `None` for a task that still runs,
/// because its cached lines would be outdated at once.
fn find_ended_task(state: &State, problem: &Problem) -> Option<(TaskId, NodeId)> {
    let id = find_logged_task(problem)?.parse().ok()?;
    if state.task(id).is_some_and(|task| !task.is_final()) {
        return None;
    }
    Some((id, find_task_node(state, problem, id)?))
}

fn find_task_node(state: &State, problem: &Problem, id: TaskId) -> Option<NodeId> {
    if let Some(task) = state.task(id) {
        return task.node;
    }
    // A rollback may have removed the failed task, such as the task of a migration. The rollout remembers its
    // node.
    state.services_of(&problem.stack).find_map(|service| match service.rollout.as_ref()?.cause {
        Some(RollbackCause::Task(task, node)) if task == id => Some(node),
        _ => None,
    })
}

async fn read_lines(
    sessions: Arc<Sessions>,
    state: Arc<State>,
    task: TaskId,
    node: NodeId,
    secrets: KnownSecrets,
) -> Vec<String> {
    let options =
        LogsRequest { target: task.to_string(), tail: Some(MAX_LINES as u64), ..LogsRequest::default() };
    let question = What::Logs(TaskLogs { task: task.to_string(), options: Some(options) });
    let mut lines = Vec::new();
    let mut add_line = |_, data| {
        // Skip the stream with Wharf's own notes.
        if let Data::Log(entry) = data
            && matches!(&*entry.stream, "stdout" | "stderr")
        {
            // Cutting first could leave half of an escape sequence, or of a secret.
            let line = clean_output(&secrets.mask(&String::from_utf8_lossy(&entry.line)));
            lines.push(line.trim_end().chars().take(MAX_LINE_CHARS).collect::<String>());
        }
    };
    ask_agents(&sessions, &state, vec![node], &question, &mut add_line).await;
    lines.retain(|line| !line.is_empty());
    lines.split_off(lines.len().saturating_sub(MAX_LINES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_of_a_task_on_a_lost_node_is_not_offered() {
        use crate::base::test_commands::{apply_shop, create_task, execute};
        use wharf_model::{NodeDescription, ServiceSpec, Slot};
        use wharf_replicated::command::Command;

        let mut state = State::default();
        execute(&mut state, Command::RegisterNode { description: NodeDescription::default() });
        let node = state.nodes().next().unwrap().id;
        let set = |to| Command::SetNodeStates { nodes: vec![(node, to, String::new())] };
        execute(&mut state, set(NodeState::Ready));
        execute(&mut state, apply_shop([("web", ServiceSpec::default())]));
        let service = state.services().next().unwrap().id;
        execute(&mut state, create_task(service, Slot::Replica(1)));
        let task = state.tasks_of(service).next().unwrap().id;
        execute(&mut state, Command::PlaceTasks { placements: vec![(task, node)] });
        let remedies = vec![wharf_problems::offer_log(&task.to_string())];
        let mut problem = Problem { remedies, ..Problem::default() };
        withdraw_lost_log(&mut problem, &state);
        assert_eq!(problem.remedies.len(), 1);
        execute(&mut state, set(NodeState::Down));
        withdraw_lost_log(&mut problem, &state);
        assert!(problem.remedies.is_empty() && problem.reason.ends_with("is down."), "{problem:?}");
    }
}
