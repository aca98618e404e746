//! Helpers that create problems and their remedies, and the selection of the problems that a user may read.
//!
//! A remedy is a line of advice with a command. The `offer_*` functions create the remedies that have a kind
//! of their own.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::RUN_STACK;
use wharf_proto::{
    remedies::RemedyKind,
    v1::{Problem, Remedy, Task},
};
use wharf_replicated::access::{Action, Rights};
use wharf_units::{CommandLine, text::clean_output};

use crate::{Kind, Severity, TypedProblem};

/// Largest length of a reason in characters. It can contain the output of a program.
const MAX_REASON_CHARS: usize = 1000;

/// Planned work that explains a problem for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// A node is drained.
    Drain,
    /// The machine of a node shuts down in order.
    Shutdown,
    /// The tasks of a service are replaced.
    Rollout,
    /// The controllers get another version.
    Upgrade,
    /// A volume is moved, backed up or restored while its tasks are stopped.
    VolumeCopy,
    /// Projects move from Docker, or return to it.
    Adoption,
}

impl Work {
    /// Returns the word for `Problem::planned`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Work::Drain => "drain",
            Work::Shutdown => "shutdown",
            Work::Rollout => "rollout",
            Work::Upgrade => "upgrade",
            Work::VolumeCopy => "volume-copy",
            Work::Adoption => "adoption",
        }
    }
}

/// Returns a problem of the object with this name. Callers add its stack, service and node.
#[must_use]
pub fn create_problem(
    kind: Kind,
    name: &str,
    severity: Severity,
    title: String,
    reason: &str,
    remedies: Vec<Remedy>,
) -> Problem {
    // Cutting first could leave half of an escape sequence.
    let reason = clean_output(reason).chars().take(MAX_REASON_CHARS).collect();
    Problem {
        id: kind.create_id(name),
        kind: kind.name().to_owned(),
        severity: severity.name().to_owned(),
        title,
        reason,
        remedies,
        ..Problem::default()
    }
}

/// Advises to run `wharf` with these arguments.
#[must_use]
pub fn advise(text: &str, arguments: &[&str]) -> Remedy {
    offer(RemedyKind::Command, text, arguments)
}

/// Advises to run a program on the machine that has the problem.
#[must_use]
pub fn advise_on_machine(text: &str, words: &[&str]) -> Remedy {
    Remedy::of_kind(RemedyKind::OnMachine, text, &CommandLine::new(words.iter().copied()))
}

/// Advises a command that the cluster's refusals name, too. It is a constant, whose words have no spaces.
#[must_use]
pub fn advise_constant(text: &str, command: &'static str) -> Remedy {
    Remedy::new(text, &CommandLine::new(command.split(' ')))
}

/// Offers a remedy of some kind that runs `wharf` with these arguments.
#[must_use]
pub fn offer(kind: RemedyKind, text: &str, arguments: &[&str]) -> Remedy {
    Remedy::of_kind(kind, text, &CommandLine::wharf(arguments.iter().copied()))
}

/// Offers to deploy a changed Compose file. The tracker adds the name of the stack.
#[must_use]
pub fn offer_apply(text: &str) -> Remedy {
    offer(RemedyKind::Apply, text, &["apply"])
}

/// Lets the remedies that deploy a Compose file name the problem's stack. Otherwise the directory, or the
/// variables of the reader's shell, could choose another one.
pub(crate) fn name_stack_in_remedies(problem: &mut Problem) {
    if problem.stack.is_empty() || problem.stack == RUN_STACK {
        return;
    }
    for remedy in problem.remedies.iter_mut().filter(|remedy| remedy.kind() == RemedyKind::Apply) {
        let command = CommandLine::new(remedy.words.clone()).args(["-p", problem.stack.as_str()]);
        *remedy = Remedy::of_kind(RemedyKind::Apply, remedy.text.clone(), &command);
    }
}

/// Offers the log of a task. It takes the task's id, because its name would refer to the task that has
/// replaced it.
#[must_use]
pub fn offer_log(task: &str) -> Remedy {
    let text = format!("Read the log of its task, whose id is \"{task}\":");
    let advice = offer(RemedyKind::TaskLog, &text, &["logs", "--tail", "50", task]);
    Remedy { task: task.to_owned(), ..advice }
}

/// Like [`offer_log`], for a task whose name is known.
pub(crate) fn offer_task_log(task: &Task) -> Remedy {
    Remedy {
        text: format!("Read the log of {}, whose id is \"{}\":", task.name, task.id),
        ..offer_log(&task.id)
    }
}

/// Offers the logs of a service or a slot, with the logs of its removed tasks.
#[must_use]
pub fn offer_all_logs(name: &str) -> Remedy {
    advise("Read its last logs:", &["logs", "--all", "--tail", "50", name])
}

/// Offers the return of a service to a version of its template.
#[must_use]
pub fn offer_rollback(text: &str, service: &str, version: u64) -> Remedy {
    let number = version.to_string();
    Remedy { version, ..offer(RemedyKind::RollBack, text, &["rollout", "undo", service, "--to", &number]) }
}

/// Offers the restart of the service with this full name.
pub(crate) fn offer_restart(text: &str, service: &str) -> Remedy {
    offer(RemedyKind::Restart, text, &["restart", service])
}

/// Offers to remove a node that does not answer.
#[must_use]
pub fn offer_node_removal(node: &str) -> Remedy {
    offer(RemedyKind::RemoveNode, "If the machine is gone:", &["node", "rm", node])
}

/// Adds a sentence to the reason of a problem.
pub fn append_sentence(problem: &mut Problem, sentence: &str) {
    problem.reason = match problem.reason.trim_end_matches('.') {
        "" => sentence.to_owned(),
        reason => format!("{reason}. {sentence}"),
    };
}

/// Returns the id of the task whose log explains a problem.
#[must_use]
pub fn find_logged_task(problem: &Problem) -> Option<&str> {
    problem.remedies.iter().map(|remedy| remedy.task.as_str()).find(|task| !task.is_empty())
}

/// Returns whether a user may see a problem. An empty `stack` marks a problem of the cluster itself, and most
/// of these are visible with any role.
#[must_use]
pub fn may_read(rights: &Rights, problem: &Problem) -> bool {
    match problem.stack.as_str() {
        "" if matches!(
            problem.kind(),
            Some(
                Kind::TargetFailing
                    | Kind::StateBackupFailing
                    | Kind::NightlyBackupsOff
                    | Kind::RepositoryUnusable
            )
        ) =>
        {
            rights.is_admin()
        }
        "" => rights.check_anywhere(Action::Read).is_ok(),
        stack => rights.allows(Action::Read, stack),
    }
}

/// Returns whether a user who sees a problem also gets its `details`. The details of a stack's problem are
/// log lines. The details of a machine's problem name volumes of all stacks, so they are only for admins.
#[must_use]
pub fn may_read_details(rights: &Rights, problem: &Problem) -> bool {
    match problem.stack.as_str() {
        "" => rights.is_admin(),
        stack => rights.allows(Action::Logs, stack),
    }
}

/// Returns the problems that a user may see. If `stack` is not empty, it returns only the problems of that
/// stack and their causes.
#[must_use]
pub fn select_problems(problems: &[Problem], rights: &Rights, stack: &str) -> Vec<Problem> {
    let is_wanted = |problem: &Problem| stack.is_empty() || problem.stack == stack;
    let readable = || problems.iter().filter(|problem| may_read(rights, problem));
    let causes: BTreeSet<&str> =
        readable().filter(|problem| is_wanted(problem)).map(|problem| problem.cause.as_str()).collect();
    let mut selected: Vec<Problem> =
        readable().filter(|problem| is_wanted(problem) || causes.contains(&*problem.id)).cloned().collect();
    // The id of a cause that the user may not read is removed, because it can reveal the name of another
    // stack.
    let ids: BTreeSet<String> = selected.iter().map(|problem| problem.id.clone()).collect();
    for problem in selected.iter_mut().filter(|problem| !ids.contains(&problem.cause)) {
        problem.cause.clear();
    }
    for problem in selected.iter_mut().filter(|problem| !may_read_details(rights, problem)) {
        problem.details.clear();
        problem.remedies.retain(|remedy| !remedy.belongs_to_details());
    }
    selected
}

/// Groups problems by their root cause. It returns each root with the problems that name it in `cause`. A
/// problem is a root unless its cause is a root in the list.
#[must_use]
pub fn split_consequences(problems: &[Problem]) -> Vec<(&Problem, Vec<&Problem>)> {
    let ids: BTreeSet<&str> = problems.iter().map(|problem| problem.id.as_str()).collect();
    let without_cause = problems.iter().filter(|problem| !ids.contains(&*problem.cause));
    let root_ids: BTreeSet<&str> = without_cause.map(|problem| problem.id.as_str()).collect();
    let (consequences, roots): (Vec<&Problem>, Vec<&Problem>) =
        problems.iter().partition(|problem| root_ids.contains(&*problem.cause));
    let mut by_cause = BTreeMap::<&str, Vec<&Problem>>::new();
    for problem in consequences {
        by_cause.entry(&problem.cause).or_default().push(problem);
    }
    roots.into_iter().map(|root| (root, by_cause.remove(&*root.id).unwrap_or_default())).collect()
}
