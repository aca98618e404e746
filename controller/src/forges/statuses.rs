//! Loop of the leader that shows the state of each deployment at its commit. A status that is set twice does no harm, so nothing
//! is stored: a new leader sends those of the last hours again. Each source has its own task, so a slow forge delays no other.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use backon::{BackoffBuilder, ExponentialBuilder};
use reqwest::{Method, header::USER_AGENT};
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::api::{CommitStatus, Repository};
use crate::{
    core::Core, outgoing::prepare_request, propose::WriteError, raft::ProposeError, replica::Change,
};
use wharf_cluster::{
    event::Event,
    ids::Timestamp,
    model::{DeploymentState, Source, SourceSecret},
};
use wharf_tls::http::HttpError;

/// Time after which a status is no longer sent, in milliseconds.
const MAX_AGE: u64 = 6 * 3_600_000;
/// Longest delay after failures.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// States of a source's deployments, by stack and commit.
type States = BTreeMap<(Arc<str>, String), DeploymentState>;

/// Sends statuses while this controller leads.
pub(crate) async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    let mut changes = core.published.subscribe_to(|event| find_changed_source(event).is_some());
    let (mut tasks, mut wakers) = (JoinSet::new(), BTreeMap::<Arc<str>, watch::Sender<()>>::new());
    core.forges.errors.lock().clear();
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
            if !state
                .source(&name)
                .is_some_and(|source| source.secrets.contains_key(&SourceSecret::ForgeToken))
            {
                // This ends the task.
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

/// Returns the state of the last deployment of each commit, if it is recent.
fn list_states(source: &Source, now: Timestamp) -> States {
    let deployments = source.stacks.iter().flat_map(|(name, stack)| {
        let recent =
            stack.deployments.iter().filter(move |deployment| now.millis_since(deployment.since) < MAX_AGE);
        recent.map(move |deployment| ((name.clone(), deployment.commit.id.clone()), deployment.state))
    });
    let mut states = States::new();
    // Later entries replace earlier ones.
    states.extend(deployments);
    states
}

/// Sends the statuses of a source whenever it has changed, and repeats those that fail.
async fn follow_source(core: Arc<Core>, name: Arc<str>, mut woken: watch::Receiver<()>) {
    let backoff = ExponentialBuilder::new().with_max_delay(MAX_RETRY_DELAY).without_max_times();
    let (mut sent, mut retry_delays) = (States::new(), backoff.build());
    loop {
        let now = core.proposer.now();
        let states =
            core.published.state().source(&name).map(|source| list_states(source, now)).unwrap_or_default();
        sent.retain(|key, state| states.get(key) == Some(state));
        let due: States = states.into_iter().filter(|(key, _)| !sent.contains_key(key)).collect();
        let (is_due, mut failure) = (!due.is_empty(), None);
        for (key, state) in due {
            let result = send(&core, &name, &key.0, &key.1, state).await;
            match result {
                Ok(()) => drop(sent.insert(key, state)),
                // A commit that the forge has lost must not hold back the others.
                Err(error) => failure = Some(format!("{error:#}")),
            }
        }
        let delay = match failure {
            Some(error) => {
                if core.forges.errors.lock().insert(name.clone(), error.clone()).as_ref() != Some(&error) {
                    tracing::warn!(source = %name, %error, "cannot set the status of a commit");
                }
                retry_delays.next().unwrap_or(MAX_RETRY_DELAY)
            }
            None => {
                if is_due {
                    core.forges.errors.lock().remove(&name);
                }
                retry_delays = backoff.build();
                Duration::MAX
            }
        };
        if let Ok(Err(_)) = timeout(delay, woken.changed()).await {
            core.forges.errors.lock().remove(&name);
            return;
        }
    }
}

async fn send(core: &Core, name: &str, stack: &str, commit: &str, state: DeploymentState) -> Result<()> {
    let cluster = core.published.state();
    let source = cluster.source(name).context("the source was removed")?;
    let token = core.vault.read_source_secret(&cluster, source, SourceSecret::ForgeToken);
    let token =
        token.map_err(|status| anyhow::anyhow!("{}", status.message()))?.context("the token was removed")?;
    let token = String::from_utf8_lossy(&token).trim().to_owned();
    let repository = Repository::find(&source.spec)?;
    let link = cluster.find_console_url().map(|url| format!("{url}/stack?name={stack}"));
    let (url, body) = repository.build_request(&CommitStatus { stack, commit, state, link })?;
    let (rights, server) = (source.author.find_rights(&cluster), url.origin().ascii_serialization());
    let request = prepare_request(&cluster, &rights, Some(name), Method::POST, url, "").await?;
    // An old state must not be kept during a slow request.
    drop(cluster);
    let request = match token.split_once(':') {
        // Bitbucket's API tokens belong to an address of mail.
        Some((user, password)) => request.basic_auth(user, Some(password)),
        None => request.bearer_auth(&token),
    };
    // GitHub refuses requests without this header.
    let response = request.header(USER_AGENT, "wharf").json(&body).send().await.map_err(HttpError::from);
    let response = response.with_context(|| format!("cannot reach {server}"))?.status();
    ensure!(
        repository.has_accepted(state, response),
        "{server} responds with {response}; check --forge, --forge-url, and that the token may write statuses"
    );
    Ok(())
}
