//! Loop of the leader that reports the state of each deployment as a commit status to the *forge* (such as
//! GitHub) of its *source*, the Git repository from which it is deployed. The *state* is Wharf's record of
//! how far a deployment has come. The *status* is the mark that the forge shows for it beside the commit.
//!
//! Setting a status is idempotent, so nothing is stored: a new leader sends the statuses of the last hours
//! again. Each source has its own Tokio task, so a slow forge delays no other. The loop wakes that task
//! through a channel when the source changes, and ends it by dropping the channel.

use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_replicated::access::Rights;

use anyhow::{Context, Result};
use backon::{BackoffBuilder, ExponentialBuilder};
use reqwest::{
    Method, StatusCode, Url,
    header::{RETRY_AFTER, USER_AGENT},
};
use serde_json::Value;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{
    Forges,
    api::{CommitStatus, Repository, read_reason},
};
use crate::{
    access::outgoing::{prepare_request, read_body},
    core::{Core, propose::WriteError},
    raft::ProposeError,
    replica::Change,
};
use wharf_model::{DeploymentState, Source, SourceSecret, ids::Timestamp};
use wharf_replicated::event::Event;
use wharf_tls::http::HttpError;

/// Time after which a status is no longer sent.
const MAX_AGE: Duration = Duration::from_secs(6 * 3600);
/// Longest delay after failures.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// Longest time that a forge can make statuses wait.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// Size at which the rest of a response is ignored.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// Statuses of a source's deployments, by stack and commit.
type Statuses = BTreeMap<(Arc<str>, String), StatusContent>;

/// Content of a status about a deployment.
#[derive(PartialEq, Eq)]
struct StatusContent {
    /// Full name of the branch or tag.
    reference: String,
    state: DeploymentState,
}

/// Sends statuses while this controller leads.
pub(crate) async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let mut changes = core.published.subscribe_to(|event| find_changed_source(event).is_some());
    let mut tasks = JoinSet::new();
    let mut wakers = BTreeMap::<Arc<str>, watch::Sender<()>>::new();
    core.extension::<Forges>().errors.lock().clear();
    let mut change = Change::Resync;
    loop {
        let state = core.published.state();
        let names: Vec<Arc<str>> = match change {
            Change::Resync => {
                state.sources().map(|source| &source.name).chain(wakers.keys()).cloned().collect()
            }
            Change::Batch(batch) => batch.events.iter().filter_map(find_changed_source).collect(),
        };
        for name in names {
            let has_token = state
                .source(&name)
                .is_some_and(|source| source.secrets.contains_key(&SourceSecret::ForgeToken));
            if !has_token {
                // The source or its token is gone. Dropping the channel ends its task.
                wakers.remove(&name);
            } else if let Some(waker) = wakers.get(&name) {
                waker.send_replace(());
            } else {
                let (waker, woken) = watch::channel(());
                tasks.spawn(follow_source(core.clone(), name.clone(), woken));
                wakers.insert(name, waker);
            }
        }
        drop(state);
        while tasks.try_join_next().is_some() {}
        change = changes.next().await.ok_or(ProposeError::Stopped)?;
    }
}

fn find_changed_source(event: &Event) -> Option<Arc<str>> {
    match event {
        Event::SourceRecorded { source } => Some(source.name.clone()),
        Event::SourceRemoved { name } => Some(name.clone()),
        _ => None,
    }
}

/// Returns the statuses that the forge should show: for each stack and commit, the state of the last
/// deployment that is younger than `MAX_AGE`.
fn list_wanted_statuses(source: &Source, now: Timestamp) -> Statuses {
    let deployments = source.stacks.iter().flat_map(|(name, stack)| {
        let recent =
            stack.deployments.iter().filter(move |deployment| now.duration_since(deployment.since) < MAX_AGE);
        recent.map(move |deployment| {
            let content = StatusContent { reference: deployment.reference.clone(), state: deployment.state };
            ((name.clone(), deployment.commit.id.clone()), content)
        })
    });
    let mut wanted = Statuses::new();
    // Later entries replace earlier ones.
    wanted.extend(deployments);
    wanted
}

/// Sends the statuses of a source whenever it has changed, and repeats the requests that fail.
///
/// Each pass sends the statuses that are due, and then waits:
///
/// * after no failure, until the source changes;
/// * after a failure, for a growing delay, or until the source changes;
/// * after a failure with the header `Retry-After`, for that pause or the growing delay, whichever is longer.
async fn follow_source(core: Arc<Core>, name: Arc<str>, mut woken: watch::Receiver<()>) {
    let backoff = ExponentialBuilder::new().with_max_delay(MAX_RETRY_DELAY).without_max_times();
    let mut sent = Statuses::new();
    let mut retry_delays = backoff.build();
    loop {
        let now = core.proposer.now();
        let wanted = core
            .published
            .state()
            .source(&name)
            .map(|source| list_wanted_statuses(source, now))
            .unwrap_or_default();
        // A status is due if it was not sent yet, or if it has changed since then.
        sent.retain(|key, content| wanted.get(key) == Some(&*content));
        let due: Statuses = wanted.into_iter().filter(|(key, _)| !sent.contains_key(key)).collect();
        let has_due_statuses = !due.is_empty();
        let mut last_error = None;
        // Time for which the forge has asked to get no further request.
        let mut forge_pause = None;
        for (key, content) in due {
            let (stack, commit) = &key;
            let Err(error) = send(&core, &name, stack, commit, &content).await else {
                sent.insert(key, content);
                continue;
            };
            // Continue with the other commits, because the failure may concern only this one, for example if
            // the forge no longer has it. But stop if the forge asks for a pause.
            last_error = Some(format!("{error:#}"));
            forge_pause = error.downcast_ref::<Refusal>().and_then(|refusal| refusal.retry_after);
            if forge_pause.is_some() {
                break;
            }
        }
        let retry_delay = match last_error {
            Some(error) => {
                // Users see the error with the source. It is logged only when it changes.
                let previous = core.extension::<Forges>().errors.lock().insert(name.clone(), error.clone());
                if previous.as_ref() != Some(&error) {
                    tracing::warn!(source = %name, %error, "cannot set the status of a commit");
                }
                retry_delays.next().unwrap_or(MAX_RETRY_DELAY)
            }
            None => {
                // Only a request that has succeeded shows that the forge works again. Without one, users
                // still see the previous error.
                if has_due_statuses {
                    core.extension::<Forges>().errors.lock().remove(&name);
                }
                retry_delays = backoff.build();
                // Nothing has to be retried, so only a change ends the wait.
                Duration::MAX
            }
        };
        // Wait for the next attempt or change. In both arms, `is_removed` means that the channel has closed,
        // which happens when the source or its token is removed.
        let is_removed = match forge_pause {
            // A change of the source must not shorten the pause that the forge has asked for. The condition
            // is never true, so `wait_for` returns before the timeout only if the channel closes.
            Some(forge_pause) => {
                timeout(forge_pause.max(retry_delay), woken.wait_for(|()| false)).await.is_ok()
            }
            // `Ok` means that the wait has ended before the timeout, and the inner `Err` that the channel has
            // closed.
            None => matches!(timeout(retry_delay, woken.changed()).await, Ok(Err(_))),
        };
        if is_removed {
            core.extension::<Forges>().errors.lock().remove(&name);
            return;
        }
    }
}

/// Response of a forge that has not accepted a request.
#[derive(Debug, thiserror::Error)]
#[error("{server} responds with {status}{}", explain_refusal(*.status, .reason))]
struct Refusal {
    server: String,
    status: StatusCode,
    /// Words of the forge; may be empty.
    reason: String,
    /// Time for which the forge wants no further request.
    retry_after: Option<Duration>,
}

fn explain_refusal(status: StatusCode, reason: &str) -> String {
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return reason;
    }
    format!("{reason}; check --forge, --forge-url, and that the token may write statuses")
}

/// Sets the status of a stack at a commit. `name` is the name of the source.
async fn send(core: &Core, name: &str, stack: &str, commit: &str, content: &StatusContent) -> Result<()> {
    let (repository, link) = {
        let cluster = core.published.state();
        let source = cluster.source(name).context("the source was removed")?;
        (
            Repository::find(&source.spec)?,
            cluster.find_console_url().map(|url| format!("{url}/stack?name={stack}")),
        )
    };
    let status = CommitStatus { stack, commit, reference: &content.reference, state: content.state, link };
    // Only GitLab needs the statuses that the commit already has for this stack: a status that is still
    // running can only be ended in its own pipeline, which the request then has to name.
    let earlier_statuses = match repository.locate_earlier_statuses(&status)? {
        Some(url) => call(core, name, url, /* body */ None).await?,
        None => Value::Null,
    };
    let (url, body) = repository.build_request(&status, &earlier_statuses)?;
    let Err(error) = call(core, name, url, Some(&body)).await else { return Ok(()) };
    match error.downcast_ref::<Refusal>() {
        // GitLab refuses to set a running status to "running" again. The commit then has the wanted status.
        Some(refusal) if repository.is_repetition(refusal.status, &refusal.reason) => Ok(()),
        _ => Err(error),
    }
}

/// Calls the forge of a source, with POST if there is a body. Returns the JSON of the response, or null.
async fn call(core: &Core, name: &str, url: Url, body: Option<&Value>) -> Result<Value> {
    let cluster = core.published.state();
    let source = cluster.source(name).context("the source was removed")?;
    let token = core.vault.read_source_secret(&cluster, source, SourceSecret::ForgeToken);
    let token =
        token.map_err(|status| anyhow::anyhow!("{}", status.message()))?.context("the token was removed")?;
    let token = String::from_utf8_lossy(&token).trim().to_owned();
    let rights = Rights::of_delegate(&cluster, &source.author);
    let server = url.origin().ascii_serialization();
    let method = if body.is_some() { Method::POST } else { Method::GET };
    // This checks that the source's author may make the controller connect to the server.
    let mut request = prepare_request(&cluster, &rights, Some(name), method, url, &source.ca_pem).await?;
    // An old state must not be kept during a slow request.
    drop(cluster);
    if let Some(body) = body {
        request = request.json(body);
    }
    let request = match token.split_once(':') {
        // Bitbucket's API tokens have the form `EMAIL:TOKEN`.
        Some((user, password)) => request.basic_auth(user, Some(password)),
        None => request.bearer_auth(&token),
    };
    // GitHub refuses requests without this header.
    let response = request.header(USER_AGENT, "wharf").send().await.map_err(HttpError::from);
    let response = response.with_context(|| format!("cannot reach {server}"))?;
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let retry_after = seconds.map(|seconds| Duration::from_secs(seconds).min(MAX_RETRY_AFTER));
    let status = response.status();
    let answer: Value =
        serde_json::from_slice(&read_body(response, MAX_RESPONSE_BYTES).await).unwrap_or_default();
    if status.is_success() {
        return Ok(answer);
    }
    Err(Refusal { server, status, reason: read_reason(&answer, &token), retry_after }.into())
}
