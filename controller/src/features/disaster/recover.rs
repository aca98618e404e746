//! Implements `wharf-controller --recover`: makes one controller the only one, after all others were lost for
//! good.
//!
//! Runs offline on the controller's data directory. The state at the end of its log becomes the snapshot of a
//! new log, with this controller as the only member and a term that no lost controller can have reached. This
//! is one atomic write, so the command can be repeated after a crash. The cluster's id, certificate authority
//! and certificates stay the same.

mod report;

use std::{
    io::{self, BufRead, IsTerminal, Write},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;

use crate::{
    base::{clock, data_dir::DataDir},
    core::credentials::get_controller_id,
    features::disaster::replay::{find_log, replay},
    raft::{LogMembers, LogStore, OfflineLog, choose_recovery_term},
};
use wharf_codec::encode_snapshot;
use wharf_identity::{Credentials, CredentialsCell, connect};
use wharf_model::{
    Controller,
    ids::{ControllerId, Timestamp},
};
use wharf_replicated::state::{RecoveryController, State};

/// Longest time that another controller has to answer before it counts as lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

fn describe_controller(controller: &Controller) -> String {
    format!("controller {} ({}, {})", controller.id, controller.name, controller.address)
}

fn removed_error(id: ControllerId) -> anyhow::Error {
    anyhow!("controller {id} was removed from the cluster; recover one that was not")
}

/// Effects of a recovery.
#[derive(Debug)]
pub struct RecoveryPlan {
    /// Cluster id.
    pub cluster_id: String,
    /// Controller that becomes the only one.
    pub survivor: Controller,
    /// True if this controller was a voter. A learner may be far behind.
    pub is_voter: bool,
    /// Last log index that this controller knows to be committed.
    pub commit_index: u64,
    /// Last log index.
    pub last_index: u64,
    /// Time of the last change in its log.
    pub last_change: Timestamp,
    /// Controllers that are removed.
    pub removed: Vec<Controller>,
    /// True if this controller is already the only one, so that there is nothing to recover.
    pub is_alone: bool,
}

/// Data of a controller that can be recovered.
#[derive(Debug)]
pub struct Recovery {
    store: LogStore,
    credentials: Credentials,
    state: State,
    plan: RecoveryPlan,
}

impl Recovery {
    /// Reads a controller's data without changing the state in it.
    ///
    /// # Errors
    /// When another process uses the data, or it is not sufficient for a recovery.
    pub fn open(path: &Path) -> Result<Self> {
        // Checked first, because `DataDir::open` creates a missing directory.
        find_log(path)?;
        let data_dir = DataDir::open(path)?;
        let store = LogStore::open(data_dir.log())?;
        // Each of these files exists only during an initialization.
        for marker in [data_dir.init_command_file(), data_dir.join_marker(), data_dir.staged_backup()] {
            ensure!(
                !marker.exists()?,
                "the data directory is still being initialized (it has the file \"{}\"); start the controller as before, or \
                 recover another one",
                marker.name()
            );
        }
        let incomplete = "the data directory is incomplete: its log and its identity do not belong to the same controller; \
                          recover another controller or restore a backup";
        let credentials = data_dir.identity().load()?.context(incomplete)?;
        let log = OfflineLog::open(&store)?;
        ensure!(log.id() == get_controller_id(&credentials)?.0, incomplete);
        let (state, members) = replay(&log)?;
        let plan = create_plan(&log, &state, &members)?;
        Ok(Recovery { store, credentials, state, plan })
    }

    /// Returns what [`Recovery::apply`] would do.
    #[must_use]
    pub fn plan(&self) -> &RecoveryPlan {
        &self.plan
    }

    /// Returns one of the controllers to be removed that still answers, if there is one.
    pub async fn find_reachable(&self) -> Option<Controller> {
        let cell = CredentialsCell::new(self.credentials.clone());
        let attempts = self.plan.removed.iter().map(|other| {
            let cell = cell.clone();
            async move {
                let connected = tokio::time::timeout(RESPONSE_TIMEOUT, connect(&other.address, &cell)).await;
                matches!(connected, Ok(Ok(_))).then(|| other.clone())
            }
        });
        join_all(attempts).await.into_iter().flatten().next()
    }

    /// Makes this controller the only one.
    ///
    /// # Errors
    /// When the log cannot be written. It is unchanged then.
    pub fn apply(mut self, now: Timestamp) -> Result<()> {
        let id = self.plan.survivor.id;
        self.state.recover_with(&RecoveryController::Survivor(id), now).ok_or_else(|| removed_error(id))?;
        // The changed state becomes the snapshot of a new log, in a term that no lost controller can have
        // reached.
        let log = OfflineLog::open(&self.store)?;
        let term = choose_recovery_term(log.term(), now.0);
        log.replace_with(term, |to| encode_snapshot(&self.state, to))?;
        Ok(())
    }
}

fn create_plan(log: &OfflineLog<'_>, state: &State, members: &LogMembers) -> Result<RecoveryPlan> {
    let id = ControllerId(log.id());
    let no_state =
        "this controller has never received the cluster's state; recover another one or restore a backup";
    let cluster_id = state.cluster().context(no_state)?.id.clone();
    let survivor = state.controller(id).ok_or_else(|| removed_error(id))?.clone();
    let removed: Vec<Controller> =
        state.controllers().filter(|controller| controller.id != id).cloned().collect();
    // A removed controller leaves the state first, and Raft's members later. The log may end in between, so
    // both are checked.
    let is_alone = removed.is_empty() && members.voters == [id.0].into() && members.learners.is_empty();
    Ok(RecoveryPlan {
        cluster_id,
        survivor,
        is_voter: members.voters.contains(&id.0),
        commit_index: log.commit(),
        last_index: log.last(),
        last_change: state.now(),
        removed,
        is_alone,
    })
}

/// Runs the command: prints the effects, asks for confirmation unless `skip_confirmation` is true, and
/// recovers the controller.
///
/// # Errors
/// When the recovery is impossible or not confirmed.
pub async fn run(data_dir: &Path, skip_confirmation: bool, out: &mut impl Write) -> Result<()> {
    let recovery = Recovery::open(data_dir)?;
    if recovery.plan().is_alone {
        return Ok(report::print_nothing_to_do(out, recovery.plan())?);
    }
    if let Some(other) = recovery.find_reachable().await {
        bail!(
            "{} answers, so not all other controllers are lost; if most of them run, remove the lost ones with `wharf \
             controller rm`. Otherwise stop that controller first, or it and the recovered one become two separate clusters",
            describe_controller(&other)
        );
    }
    let now = clock::now();
    report::print_plan(out, recovery.plan(), data_dir, now)?;
    if !skip_confirmation {
        ensure!(
            io::stdin().is_terminal(),
            "nothing was changed: cannot ask for confirmation without a terminal; use --yes"
        );
        ensure!(confirm(out).context("cannot ask for confirmation")?, "nothing was changed");
    }
    let survivor = recovery.plan().survivor.clone();
    recovery.apply(now)?;
    Ok(report::print_done(out, &survivor)?)
}

fn confirm(out: &mut impl Write) -> io::Result<bool> {
    write!(out, "Continue? Type yes to recover this controller: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}
