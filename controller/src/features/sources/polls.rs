//! Task of the leader that polls the Git repository of one source.
//!
//! Each poll lists the repository's references with `git ls-remote`, records new commits and removed branches
//! in the state, and deletes the expired data of former *previews* (the stacks of branches). A webhook or a
//! user only makes the next poll happen sooner.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout},
};
use tonic::Status;

use super::{
    AttemptError, AuditedAction, MAX_MESSAGE_LENGTH, SourceWork, find_rights, git::Git, propose, shorten_text,
};
use crate::core::{Core, propose::WriteError};
use wharf_leader::sources::{Listing, list_poll_arguments, plan_cleanups, plan_poll};
use wharf_model::{FormerPreview, Source, SourceSpec};
use wharf_replicated::command::{PollResult, SourceChange};

/// Shortest time between the beginnings of two polls, however many webhooks arrive.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// Poll interval during the first `RETRY_TIME` of a failure, when the user is probably adding the deploy key.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a failure counts as new.
const RETRY_TIME: Duration = Duration::from_secs(5 * 60);
/// Longest time for a server to list its references.
const POLL_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest time for which the default branch is taken as known while no branch changes.
const DEFAULT_BRANCH_LIFETIME: Duration = Duration::from_secs(3600);

/// Cached listing of the references, which includes the name of the default branch.
///
/// A server names the default branch only in a listing of all references, and that is large because it
/// includes pull requests. So later polls list only the branches, and reuse this listing if they have not
/// changed.
struct FullListing {
    spec: SourceSpec,
    listing: Listing,
    time: Instant,
}

/// Connection between the task that polls a repository and the callers that request a poll.
pub(super) struct Signals {
    requested: Notify,
    /// Beginning of the last poll whose result is in the state.
    recorded: watch::Sender<Instant>,
}

fn find_signals(core: &Core, name: &str) -> Arc<Signals> {
    let create =
        || Arc::new(Signals { requested: Notify::new(), recorded: watch::Sender::new(Instant::now()) });
    core.extension::<SourceWork>().signals.lock().entry(name.into()).or_insert_with(create).clone()
}

/// Has the leader poll the repository of a source soon.
///
/// # Errors
/// When this controller is not the leader.
pub(crate) fn request_poll(core: &Core, name: &str) -> Result<(), Status> {
    if !core.is_leading() {
        return Err(Status::unavailable("this controller is not the leader; try again"));
    }
    find_signals(core, name).requested.notify_one();
    Ok(())
}

/// Waits up to `limit` for the result of a poll that begins after this call.
pub(super) async fn poll_now(core: &Core, name: &str, limit: Duration) {
    // A silent cluster polls nothing.
    if core.published.state().is_silent() {
        return;
    }
    let signals = find_signals(core, name);
    let asked = Instant::now();
    let mut recorded = signals.recorded.subscribe();
    signals.requested.notify_one();
    // If the server is slow, the caller continues without the result.
    let _ = timeout(limit, recorded.wait_for(|began| *began > asked)).await;
}

/// Polls the repository of a source at its interval, and on request, until the source is removed.
pub(super) async fn poll(core: Arc<Core>, name: Arc<str>) {
    let signals = find_signals(&core, &name);
    let mut last_full = None;
    loop {
        let Some(source) = core.published.state().source(&name).cloned() else { return };
        let began = Instant::now();
        let listed = list_references(&core, &source, &mut last_full).await;
        let has_failed_for_long = || {
            source
                .error
                .as_ref()
                .is_some_and(|error| core.proposer.now().duration_since(error.since) >= RETRY_TIME)
        };
        let is_failure_new = listed.is_err() && !has_failed_for_long();
        let recorded = record(&core, &source, listed).await;
        if recorded.is_ok() {
            signals.recorded.send_replace(began);
            clean_up(&core, &name).await;
        }
        sleep_until(began + MIN_INTERVAL).await;
        if let Err(error) = recorded {
            tracing::debug!(source = &*name, %error, "cannot record a poll of a repository; polling again");
            continue;
        }
        let interval = source.spec.interval.to_duration();
        let interval = if is_failure_new { interval.min(RETRY_INTERVAL) } else { interval };
        tokio::select! {
                    // A requested poll does not use the cache, so that it also sees a new default branch.
        () = signals.requested.notified() => last_full = None,
                    () = sleep_until(began + interval) => {}
                }
    }
}

/// Lists the branches and tags of a source's repository. Uses and updates the cache `last_full`.
async fn list_references(
    core: &Arc<Core>,
    source: &Arc<Source>,
    last_full: &mut Option<FullListing>,
) -> Result<Listing, AttemptError> {
    let rights = find_rights(&core.published.state(), source, &source.name)?;
    let share = core.extension::<SourceWork>().shares.find(source, &rights);
    // The limit of the user comes before the global limit, so that one user cannot fill the global queue.
    let _user_permit = share.polls.acquire().await;
    let _permit = core.extension::<SourceWork>().polls.acquire().await;
    let git = Git::new(core, source, &source.name)?;
    let server = git.connect(&git.remote).await?;
    let is_valid =
        |last: &&FullListing| last.spec == source.spec && last.time.elapsed() < DEFAULT_BRANCH_LIFETIME;
    if let Some(last) = last_full.as_ref().filter(is_valid) {
        let branches = git
            .run(&server, /* repository */ None, &["ls-remote", "--heads", "origin"], POLL_TIMEOUT)
            .await?;
        if last.listing.has_same_branches(&Listing::parse(&branches)) {
            return Ok(last.listing.clone());
        }
    }
    let arguments = list_poll_arguments(&source.spec);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let listing = Listing::parse(&git.run(&server, /* repository */ None, &arguments, POLL_TIMEOUT).await?);
    // Only a listing that names the default branch (`head`) is cached.
    *last_full = if listing.head.is_some() {
        Some(FullListing { spec: source.spec.clone(), listing: listing.clone(), time: Instant::now() })
    } else {
        None
    };
    Ok(listing)
}

/// Proposes the result of a poll, if it changes the source.
async fn record(
    core: &Core,
    source: &Source,
    listed: Result<Listing, AttemptError>,
) -> Result<(), WriteError> {
    let listed = listed.map_err(|error| shorten_text(&error.to_string(), MAX_MESSAGE_LENGTH));
    let Some(change) = plan_poll(&core.published.state(), source, listed) else { return Ok(()) };
    // The change removes the previews that it does not list. That needs an entry in the audit log.
    let gone: Vec<&str> = match &change {
        SourceChange::RecordLook { look: PollResult::Found { stacks, .. }, .. } => {
            source.stacks.keys().map(|name| &**name).filter(|name| !stacks.contains_key(*name)).collect()
        }
        _ => Vec::new(),
    };
    let audited = (!gone.is_empty()).then(|| AuditedAction {
        action: "stack.remove",
        stack: gone.join(","),
        detail: "no branch needs this preview".to_owned(),
    });
    propose(core, source, change, audited).await
}

/// Deletes the volumes and images of former previews whose retention time has ended.
async fn clean_up(core: &Core, name: &str) {
    let Some(source) = core.published.state().source(name).cloned() else { return };
    let changes = plan_cleanups(&core.published.state(), &source, core.proposer.now());
    for change in changes {
        // A clean-up either deletes data or only forgets a preview. Only the deletion is audited: it happens
        // if the data is still `Kept`, and no stack has that name again.
        let audited = match &change {
            SourceChange::CleanUp { stack, .. }
                if matches!(source.former_previews.get(stack.as_str()), Some(FormerPreview::Kept(_)))
                    && core.published.state().stack(stack).is_none() =>
            {
                Some(AuditedAction {
                    action: "source.clean-up",
                    stack: stack.clone(),
                    detail: "deletes the data of this former preview".to_owned(),
                })
            }
            _ => None,
        };
        if let Err(error) = propose(core, &source, change, audited).await {
            tracing::debug!(source = name, %error, "cannot clean up after a preview; the next look tries again");
        }
    }
}
