//! GitOps: a *source* is a Git repository from which the leader deploys a stack, and optionally a *preview*
//! stack for each branch. `wharf_cluster::sources` makes the decisions, and all progress is in the replicated
//! state.
//!
//! The loop in this file runs one polling task for each source, and one *preparation* task for each new
//! commit. An applied commit is on *trial* until it proves healthy or fails, and the loop proposes that
//! verdict.
//!
//! * `api`: the gRPC service; `keys`: deploy keys
//! * `polls`: polls a repository; `git`: runs the `git` program; `checkout`: downloads a commit
//! * `deployment`: deploys a commit, with `project` (Compose files) and `builds` (images)
//! * `forges`: webhooks, and the statuses of commits
//! * `parser`: parses the repository's files with limited memory and time
//! * `shares`: limits the resources that the sources of one user can take

mod api;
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

use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;

use crate::{
    access::audit,
    core::{Core, Extension, propose::WriteError},
    leader::{Feature, Loops, dispatcher::Sessions},
    raft::ProposeError,
};
use wharf_client::{ErrorKind, is_transient};
use wharf_cluster::{
    access::{Action, Rights},
    command::{DeploymentStep, SourceChange},
    event::Event,
    ids::Timestamp,
    model::{AuditEntry, DeploymentState, Source},
    sources::judge_trial,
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
        loops.spawn(forges::statuses::run(core.clone()));
        loops.spawn(run(core.clone()));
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
    signals: Mutex<BTreeMap<Arc<str>, Arc<polls::Signals>>>,
    polls: Semaphore,
    downloads: Semaphore,
    shares: shares::Shares,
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
        }
    }
}

/// Reason why an attempt has not succeeded. Everybody who may see the stack reads the first line of the text.
/// Further lines can quote files and the output of builds.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    /// A retry of the same commit may succeed.
    #[error("{0}")]
    Transient(String),
    /// The error lasts until the next commit, or until somebody asks for the deployment again.
    #[error("{0}")]
    Permanent(String),
}

impl AttemptError {
    fn transient(error: impl std::fmt::Display) -> Self {
        AttemptError::Transient(format!("{error:#}"))
    }

    fn permanent(error: impl std::fmt::Display) -> Self {
        AttemptError::Permanent(format!("{error:#}"))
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
fn clean_text(text: &str, max_length: usize) -> String {
    let mut kept = text.trim().chars().filter(|c| *c == '\n' || !c.is_control());
    let mut cleaned: String = kept.by_ref().take(max_length).collect();
    if kept.next().is_some() {
        cleaned.push('…');
    }
    cleaned
}

/// Runs work that reads many files on another thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, AttemptError> + Send + 'static,
) -> Result<T, AttemptError> {
    tokio::task::spawn_blocking(work).await.map_err(AttemptError::permanent)?
}

/// Returns the current rights of a source in one of its stacks, if they allow deploying it.
fn find_rights(state: &State, source: &Source, stack: &str) -> Result<Rights, AttemptError> {
    let Source { name, author, .. } = source;
    let rights = source.find_rights(state, stack);
    if rights.allows(Action::Deploy, stack) {
        return Ok(rights);
    }
    Err(AttemptError::Transient(format!(
        "the source has the rights of {}, who lacks the role deploy:{stack}; to give it your rights: wharf source set {name}",
        author.name
    )))
}

/// Proposes a change. `audited` is the action, the stacks and the detail of its entry in the audit log, if it
/// changes stacks.
async fn propose(
    core: &Core,
    source: &Source,
    change: SourceChange,
    audited: Option<(&str, String, String)>,
) -> Result<(), WriteError> {
    let entry = audited.map(|(action, stack, detail)| {
        let detail = format!("source {}: {detail}", source.name);
        let entry = AuditEntry { stack: stack.clone(), detail, ..AuditEntry::new(action, stack) };
        Box::new(audit::attribute(entry, &source.author.name, Ipv4Addr::UNSPECIFIED.into()))
    });
    core.proposer.propose_audited(None, change.into(), entry).await.map(drop)
}

/// Polls the repositories, prepares their commits and judges these, while this controller leads.
async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let mut changes = core
        .published
        .subscribe_to(|event| matches!(event, Event::SourceRecorded { .. } | Event::SourceRemoved { .. }));
    let leading_since = core.proposer.now();
    let mut polls: BTreeMap<Arc<str>, AbortOnDropHandle<()>> = BTreeMap::new();
    // By deployment number. The task of a superseded deployment is aborted, which ends its download or build.
    let mut preparations: BTreeMap<u64, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let state = core.published.state();
        core.extension::<SourceWork>()
            .signals
            .lock()
            .retain(|name, _| polls.contains_key(name) || state.source(name).is_some());
        // Tasks that are still needed move to the new maps. The others are aborted when the old maps are
        // dropped.
        let mut earlier_polls = std::mem::take(&mut polls);
        let mut earlier_preparations = std::mem::take(&mut preparations);
        let mut has_trials = false;
        for source in state.sources() {
            let start =
                || AbortOnDropHandle::new(tokio::spawn(polls::poll(core.clone(), source.name.clone())));
            let running = earlier_polls.remove(&source.name).filter(|task| !task.is_finished());
            polls.insert(source.name.clone(), running.unwrap_or_else(start));
            for (name, stack) in &source.stacks {
                has_trials |= stack.trial.is_some();
                let Some(number) = stack.find_preparation().map(|deployment| deployment.number) else {
                    continue;
                };
                let start = || {
                    AbortOnDropHandle::new(tokio::spawn(deployment::prepare(
                        core.clone(),
                        name.clone(),
                        number,
                    )))
                };
                let running = earlier_preparations.remove(&number).filter(|task| !task.is_finished());
                preparations.insert(number, running.unwrap_or_else(start));
            }
        }
        drop((earlier_polls, earlier_preparations));
        end_trials(&core, &state, leading_since).await;
        drop(state);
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
            let Some(change) = judge_trial(state, source, name, now, leading_since) else { continue };
            let is_rollback = matches!(
                &change,
                SourceChange::Advance { step, .. } if matches!(**step, DeploymentStep::Fail { returns_from: Some(_), .. })
            );
            let failed = if is_rollback { stack.find_in_state(DeploymentState::Deploying) } else { None };
            let audited =
                failed.map(|failed| ("source.roll-back", name.to_string(), failed.commit.describe()));
            let core = core.clone();
            let source = source.clone();
            proposals.spawn(async move { propose(&core, &source, change, audited).await });
        }
    }
    while let Some(result) = proposals.join_next().await {
        // The next round decides again, or the next leader does.
        if let Ok(Err(error)) = result {
            tracing::debug!(%error, "cannot record the result of a deployment");
        }
    }
}
