//! GitOps: a *source* is a Git repository from which the leader deploys a stack, and optionally a *preview*
//! stack for each branch. `wharf_leader::sources` makes the decisions, and all progress is in the replicated
//! state.
//!
//! The loop in this file runs one polling task for each source, and one *preparation* task for each new
//! commit. An applied commit is on *trial* until it proves healthy or fails, and the loop proposes that
//! verdict.
//!
//! * `api`: the gRPC service; `keys`: deploy keys
//! * `polls`: polls a repository; `git`: runs the `git` program; `checkout`: downloads a commit
//! * `deployment`: deploys a commit, with `project` (Compose files) and `builds` (images)
//! * `build_logs`: the output of the latest builds
//! * `forges`: webhooks, and the statuses of commits
//! * `parser`: parses the repository's files with limited memory and time
//! * `shares`: limits the resources that the sources of one user can take

mod api;
mod build_logs;
mod builds;
mod checkout;
mod deployment;
pub(crate) mod forges;
mod git;
mod keys;
mod parser;
mod polls;
mod project;
mod shares;

pub(crate) use parser::PARSER_COMMAND;
pub use parser::run_source_parser;
pub(crate) use polls::request_poll;

use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf, sync::Arc, time::Duration};
use wharf_units::text::clean_output;

use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;

use crate::{
    access::audit,
    core::{Core, Extension, propose::WriteError},
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
    raft::ProposeError,
};
use wharf_client::{ErrorKind, is_transient};
use wharf_leader::sources::judge_trial;
use wharf_model::{AuditEntry, DeploymentState, Source, SourceStack, ids::Timestamp};
use wharf_replicated::{
    access::{Action, Rights},
    command::{Command, DeploymentStep, SourceChange},
    event::Event,
    state::State,
};

/// Interval at which applied commits are judged.
const VERDICT_INTERVAL: Duration = Duration::from_millis(200);
/// Number of polls, and of downloads, at the same time.
const PARALLEL_POLLS: usize = 32;
const PARALLEL_DOWNLOADS: usize = 4;
/// Longest text in the state, in characters.
const MAX_MESSAGE_LENGTH: usize = 2000;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(api::SourceService::server(core.clone()))
    }

    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, _: &Arc<Sessions>) {
        spawn_outward(loops, core, forges::statuses::run(core.clone()));
        spawn_outward(loops, core, run(core.clone()));
    }

    /// Deletes the checkouts that a crash has left.
    fn prepare(&self, core: &Core) {
        // An error does no harm: the directory rarely exists, and new checkouts have other names.
        let _ = std::fs::remove_dir_all(&core.extension::<SourceWork>().directory);
    }
}

/// State that all sources share on one controller.
pub(crate) struct SourceWork {
    /// Directory for checkouts. They last for one attempt.
    directory: PathBuf,
    /// Channels with which callers request a poll, by source.
    signals: Mutex<BTreeMap<Arc<str>, Arc<polls::Signals>>>,
    /// Global limits for all sources together.
    polls: Semaphore,
    downloads: Semaphore,
    shares: shares::Shares,
    build_logs: build_logs::BuildLogs,
}

impl Extension<Core> for SourceWork {
    fn create(core: &Core) -> Self {
        let data_dir = core.data_dir.path();
        SourceWork {
            directory: std::path::absolute(data_dir)
                .unwrap_or_else(|_| data_dir.to_owned())
                .join("checkouts"),
            signals: Mutex::default(),
            polls: Semaphore::new(PARALLEL_POLLS),
            downloads: Semaphore::new(PARALLEL_DOWNLOADS),
            shares: shares::Shares::default(),
            build_logs: build_logs::BuildLogs::default(),
        }
    }
}

/// Reason why an attempt to poll a repository or to deploy a commit has failed.
///
/// Everybody who may see the stack can read it, except for its details. So an error that quotes a file or the
/// output of a build is `Invalid`.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    /// A retry of the same commit may succeed.
    #[error("{0}")]
    Transient(String),
    /// The error lasts until the next commit, or until somebody asks for the deployment again.
    #[error("{0}")]
    Permanent(String),
    /// A permanent error with quotations, which may contain secrets.
    #[error("{summary}\n{details}")]
    Invalid { summary: String, details: String },
    /// One of the other errors, whose cause is that the deployment would only repeat an earlier one.
    #[error("{0}")]
    Repetition(Box<AttemptError>),
}

impl AttemptError {
    fn invalid(summary: impl Into<String>, details: impl std::fmt::Display) -> Self {
        AttemptError::Invalid { summary: summary.into(), details: details.to_string() }
    }

    /// Returns the summary and the details, as short and clean as the state stores them.
    fn to_parts(&self) -> (String, String) {
        let (text, quoted) = match self {
            AttemptError::Transient(text) | AttemptError::Permanent(text) => (text, None),
            AttemptError::Invalid { summary, details } => (summary, Some(details.as_str())),
            AttemptError::Repetition(error) => return error.to_parts(),
        };
        // A summary is one line. Errors of libraries may have more, of which nobody knows what they quote.
        let mut lines = text.trim().lines();
        let summary = shorten_text(lines.next().unwrap_or_default(), MAX_MESSAGE_LENGTH);
        let room = MAX_MESSAGE_LENGTH.saturating_sub(summary.chars().count());
        (summary, shorten_text(&Vec::from_iter(lines.chain(quoted)).join("\n"), room))
    }

    fn is_transient(&self) -> bool {
        match self {
            AttemptError::Transient(_) => true,
            AttemptError::Permanent(_) | AttemptError::Invalid { .. } => false,
            AttemptError::Repetition(error) => error.is_transient(),
        }
    }

    fn transient(error: impl std::fmt::Display) -> Self {
        AttemptError::Transient(format!("{error:#}"))
    }

    fn permanent(error: impl std::fmt::Display) -> Self {
        AttemptError::Permanent(format!("{error:#}"))
    }
}

impl From<wharf_files::Interrupted> for AttemptError {
    fn from(interrupted: wharf_files::Interrupted) -> Self {
        AttemptError::permanent(interrupted)
    }
}

impl From<wharf_client::Error> for AttemptError {
    fn from(error: wharf_client::Error) -> Self {
        if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Unreachable)
            || error.status().is_some_and(is_transient)
        {
            AttemptError::Transient(error.message)
        } else {
            AttemptError::Permanent(error.message)
        }
    }
}

/// Returns a text of a repository or its server in the form that the state stores: short, and without control
/// characters.
fn shorten_text(text: &str, max_length: usize) -> String {
    let text = clean_output(text);
    let mut kept = text.trim().chars();
    let mut cleaned: String = kept.by_ref().take(max_length).collect();
    if kept.next().is_some() {
        cleaned.push('…');
    }
    cleaned
}

/// Returns the current rights of a source in one of its stacks, if they allow deploying it.
fn find_rights(state: &State, source: &Source, stack: &str) -> Result<Rights, AttemptError> {
    let Source { name, author, .. } = source;
    let rights = Rights::of_source(state, source, stack);
    if rights.allows(Action::Deploy, stack) {
        return Ok(rights);
    }
    Err(AttemptError::Transient(format!(
        "the source has the rights of {}, who lacks the role deploy:{stack}; to give it your rights: wharf source set {name}",
        author.name
    )))
}

/// Content of an entry in the audit log.
struct AuditedAction {
    action: &'static str,
    /// Name of the stack, or several names with commas between them.
    stack: String,
    detail: String,
}

/// Proposes a change of a source. A change that affects stacks is `audited` in the name of the source's
/// author.
async fn propose(
    core: &Core,
    source: &Source,
    change: impl Into<Command>,
    audited: Option<AuditedAction>,
) -> Result<(), WriteError> {
    let entry = audited.map(|AuditedAction { action, stack, detail }| {
        let detail = format!("source {}: {detail}", source.name);
        let entry = AuditEntry { stack: stack.clone(), detail, ..AuditEntry::new(action, stack) };
        Box::new(audit::attribute(entry, &source.author.name, Ipv4Addr::UNSPECIFIED.into()))
    });
    core.proposer.propose_audited(/* request */ None, change.into(), entry).await.map(drop)
}

/// Tokio tasks of the loop. Dropping a handle aborts its task.
#[derive(Default)]
struct Workers {
    /// By the name of the source.
    polls: BTreeMap<Arc<str>, AbortOnDropHandle<()>>,
    /// By deployment number.
    preparations: BTreeMap<u64, AbortOnDropHandle<()>>,
}

impl Workers {
    /// Starts the tasks that the state needs, including those that have ended early. Aborts all others, which
    /// ends the download or build of a superseded deployment.
    fn reconcile(&mut self, core: &Arc<Core>, state: &State) {
        // Tasks that are still needed move back to `self`. The others are aborted when `earlier` is dropped.
        let mut earlier = std::mem::take(self);
        for source in state.sources() {
            let poll = match earlier.polls.remove(&source.name) {
                Some(task) if !task.is_finished() => task,
                _ => AbortOnDropHandle::new(tokio::spawn(polls::poll(core.clone(), source.name.clone()))),
            };
            self.polls.insert(source.name.clone(), poll);
            for (name, stack) in &source.stacks {
                let Some(number) = stack.find_preparation().map(|deployment| deployment.number) else {
                    continue;
                };
                let preparation = match earlier.preparations.remove(&number) {
                    Some(task) if !task.is_finished() => task,
                    _ => AbortOnDropHandle::new(tokio::spawn(deployment::prepare(
                        core.clone(),
                        name.clone(),
                        number,
                    ))),
                };
                self.preparations.insert(number, preparation);
            }
        }
    }
}

/// Polls the repositories, prepares their commits and ends their trials, while this controller leads.
async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let mut changes = core
        .published
        .subscribe_to(|event| matches!(event, Event::SourceRecorded { .. } | Event::SourceRemoved { .. }));
    let leading_since = core.proposer.now();
    let mut workers = Workers::default();
    loop {
        let state = core.published.state();
        // Forget the signals of removed sources, once their polling tasks are gone.
        core.extension::<SourceWork>()
            .signals
            .lock()
            .retain(|name, _| workers.polls.contains_key(name) || state.source(name).is_some());
        workers.reconcile(&core, &state);
        let has_trials =
            state.sources().any(|source| source.stacks.values().any(|stack| stack.trial.is_some()));
        end_trials(&core, &state, leading_since).await;
        drop(state);
        // A verdict depends on tasks and on time, not on changes of the source, so trials are polled.
        tokio::select! {
            change = changes.next() => drop(change.ok_or(ProposeError::Stopped)?),
            () = tokio::time::sleep(VERDICT_INTERVAL), if has_trials => {}
        }
    }
}

/// Proposes the verdict for each applied commit that has succeeded or failed.
async fn end_trials(core: &Arc<Core>, state: &State, leading_since: Timestamp) {
    let now = core.proposer.now();
    let mut proposals = JoinSet::new();
    for source in state.sources() {
        for (name, stack) in &source.stacks {
            let Some(command) = judge_trial(state, source, name, now, leading_since) else { continue };
            let audited = describe_rollback(name, stack, &command);
            let core = core.clone();
            let source = source.clone();
            proposals.spawn(async move { propose(&core, &source, command, audited).await });
        }
    }
    while let Some(result) = proposals.join_next().await {
        // The next round decides again, or the next leader does.
        if let Ok(Err(error)) = result {
            tracing::debug!(%error, "cannot record the result of a deployment");
        }
    }
}

/// Returns the audit entry for a verdict that rolls the stack back. Other verdicts do not change the stack.
fn describe_rollback(name: &str, stack: &SourceStack, verdict: &Command) -> Option<AuditedAction> {
    let Command::Source { change: SourceChange::Advance { step, .. } } = verdict else { return None };
    // A failure with `returns_from` returns the stack to its previous state.
    let DeploymentStep::Fail { returns_from: Some(_), .. } = **step else { return None };
    let failed = stack.find_in_state(DeploymentState::Deploying)?;
    Some(AuditedAction {
        action: "source.roll-back",
        stack: name.to_owned(),
        detail: failed.commit.describe(),
    })
}
