//! Loop of the leader that maintains the list of problems. Each *round* collects the facts, lets the
//! `Examiner` examine what has changed, adds log lines, and publishes the list.
//!
//! A *reader* is an API request that waits for the end of the next round, so that its result includes the
//! latest changes. A waiting reader starts the round early.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    ProblemList, PublishedProblems,
    examiner::{Examiner, Facts, Measurements},
    log_tails::{LogTails, withdraw_lost_logs},
    node_loss::{self, LossRisks},
    registries::{self, RegistryOutages},
    timing::update_timing,
};
use crate::{
    access::views::convert_controllers,
    core::{Core, propose::WriteError},
    features::history::Reported,
    leader::{dispatcher::Sessions, offload},
    raft::ProposeError,
    replica::Changes,
};
use wharf_problems::{PastProblems, Timing};

/// Time between two rounds, unless a reader waits or the examiner has work left in its queue.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a round is at least this many times as long as the round, which limits the leader's CPU
/// time for this loop.
const PAUSE_FACTOR: u32 = 3;
/// Longest such pause.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// Time between two polls of what agents report in their sessions. A poll visits every node, so it is too
/// expensive for each round.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);
/// Time that agents and controllers need to connect to a new leader.
const CONNECT_TIME: Duration = Duration::from_secs(10);
/// Time that agents need to send their first measurements to a new leader.
const MEASUREMENT_TIME: Duration = Duration::from_secs(45);

/// Guard that clears the published problems when the loop ends, because this controller no longer leads.
struct PublishGuard<'a>(&'a PublishedProblems);

impl Drop for PublishGuard<'_> {
    fn drop(&mut self) {
        self.0.list.send_replace(None);
        *self.0.past.lock() = PastProblems::default();
    }
}

/// Runs while this controller leads.
pub(crate) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let mut changes = core.published.subscribe();
    let published = PublishGuard(core.extension::<PublishedProblems>());
    let term_start = Instant::now();
    let mut examiner = Examiner::default();
    let mut next_measurement = term_start;
    let mut timing = Timing::default();
    // The examiner's latest list, without log lines.
    let mut latest_list = ProblemList::default();
    let mut tails = LogTails::default();
    let risks = LossRisks::default();
    let outages = RegistryOutages::default();
    let unreadable = super::repository_access::RepositoryProblems::default();
    // The set ends its tasks together with this loop.
    let mut watchers = JoinSet::new();
    watchers.spawn(node_loss::watch(core.clone(), risks.clone()));
    watchers.spawn(registries::watch(core.clone(), sessions.clone(), outages.clone()));
    watchers.spawn(super::repository_access::watch(core.clone(), sessions.clone(), unreadable.clone()));
    loop {
        let round_start = Instant::now();
        // Collect the facts. Readers are taken first, so that the round includes all changes before their
        // requests.
        let readers = std::mem::take(&mut *core.extension::<PublishedProblems>().readers.lock());
        while let Some(change) = changes.try_next() {
            examiner.observe(&core.published.state(), &change);
        }
        let routing = sessions.with_dispatcher(|dispatcher, state, _| dispatcher.find_routing(state));
        let state = core.published.state();
        let is_measurement_due = next_measurement <= round_start;
        if is_measurement_due {
            next_measurement = round_start + MEASUREMENT_INTERVAL;
        }
        update_timing(&mut timing, &core, term_start.elapsed());
        let facts = Facts {
            timing,
            controllers: convert_controllers(&core, &state),
            measurements: is_measurement_due
                .then(|| read_measurements(&core, &sessions, &risks, [&*outages, &*unreadable])),
            has_connections: term_start.elapsed() >= CONNECT_TIME,
            has_measurements: term_start.elapsed() >= MEASUREMENT_TIME,
            now: core.proposer.now(),
            state: state.clone(),
            routing,
        };
        // The examination may run on another thread, so the examiner is moved there and back.
        let examine = move || {
            let list = examiner.examine(&facts);
            (examiner, list)
        };
        let Some((examined, list)) = offload::run_decision(&state, examine).await else {
            tracing::error!("the search for problems panicked; starting it again");
            sleep(MAX_PAUSE).await;
            examiner = Examiner::default();
            continue;
        };
        examiner = examined;
        // Publish the list, if it or its log lines have changed.
        let is_new = list.is_some();
        if let Some(list) = list {
            latest_list = list;
            published.0.past.lock().observe(&latest_list, core.proposer.now());
        }
        let has_new_lines = tails.update(&latest_list, &state, &sessions, &core.vault);
        if is_new || has_new_lines {
            let mut list = tails.add_lines(&latest_list);
            withdraw_lost_logs(&mut list, &state);
            if published.0.list.borrow().as_deref() != Some(&list) {
                published.0.list.send_replace(Some(Arc::new(list)));
            }
        }
        drop(state);
        for reader in readers {
            // This fails if the reader has given up.
            let _ = reader.send(());
        }
        // Pause in proportion to the round's duration. If work is left, continue right after that pause.
        let earliest = Instant::now() + (round_start.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        let latest = if examiner.queue.is_empty() { round_start + INTERVAL } else { earliest };
        wait_for_round(&core, &mut changes, &mut examiner, earliest, latest).await?;
    }
}

/// Passes changes to the examiner until the next round is due: at `earliest` if a reader waits, otherwise at
/// `latest`.
async fn wait_for_round(
    core: &Core,
    changes: &mut Changes,
    examiner: &mut Examiner,
    earliest: Instant,
    latest: Instant,
) -> Result<(), ProposeError> {
    let mut due = std::pin::pin!(async {
        sleep_until(earliest).await;
        // Both a reader and the timeout start the round.
        let _ =
            tokio::time::timeout_at(latest, core.extension::<PublishedProblems>().reader_arrived.notified())
                .await;
    });
    loop {
        tokio::select! {
            () = &mut due => return Ok(()),
            change = changes.next() => {
                examiner.observe(&core.published.state(), &change.ok_or(ProposeError::Stopped)?);
            }
        }
    }
}

fn read_measurements(
    core: &Core,
    sessions: &Sessions,
    risks: &LossRisks,
    found: [&parking_lot::Mutex<Vec<wharf_proto::v1::Problem>>; 2],
) -> Measurements {
    let proxy_failures = sessions.with_dispatcher(|dispatcher, _, _| dispatcher.list_proxy_failures());
    let mut observed = core.extension::<PublishedProblems>().removed_nodes.list_problems();
    // The simulations may be in a long pause when an admin turns the check off.
    if core.published.state().balance_settings().checks_node_loss {
        observed.extend(risks.lock().values().cloned());
    }
    for problems in found {
        observed.extend(problems.lock().iter().cloned());
    }
    Measurements { recent: sessions.extension::<Reported>().read_recent(), proxy_failures, observed }
}
