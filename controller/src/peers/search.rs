//! Finds controllers whose address has changed.
//!
//! Usually a controller announces its new address to the leader with its Raft messages. This search handles
//! the other cases: all addresses have changed at once, or the controller is a learner, which never sends the
//! first message.
//!
//! Candidates for the new address come from incoming status requests (*calls*), from the reports of other
//! controllers, and from the controllers that `--join` names. An address is used once the missing controller
//! has answered there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures::future::join_all;
use parking_lot::Mutex;

use super::PeerMonitor;
use crate::{base::settings::is_address, peers::status::list_other_controllers};
use wharf_model::ids::ControllerId;
use wharf_proto::v1::Greeting;

/// Interval between two searches.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for a connection and a status request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after its last status request for which a controller counts as running.
const MAX_CALL_AGE: Duration = Duration::from_secs(5);
/// Time for which a calling controller may be unreachable before that is reported. It may be starting, or be
/// found soon.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// Status requests that other controllers have sent to this one, and status requests of this controller that
/// have failed. Both maps are keyed by the id of the other controller.
#[derive(Debug, Default)]
pub(crate) struct PeerSearch {
    calls: Mutex<BTreeMap<u64, Call>>,
    failures: Mutex<BTreeMap<u64, Failure>>,
}

/// Latest status request of a controller.
#[derive(Debug)]
struct Call {
    /// Address that it advertises.
    address: String,
    /// Time of the request.
    at: Instant,
    /// Time since which the controller has called without a break of `MAX_CALL_AGE` or more.
    since: Instant,
}

/// Status requests to a controller that have failed in a row.
#[derive(Debug)]
struct Failure {
    /// Time of the first of these requests.
    since: Instant,
    reason: String,
}

impl PeerSearch {
    /// Records the status request of a controller. A request without a valid address is ignored.
    pub(crate) fn record_call(&self, id: u64, address: String, at: Instant) {
        if is_address(&address) {
            let mut calls = self.calls.lock();
            calls.retain(|_, call| at.duration_since(call.at) < MAX_CALL_AGE);
            let since = calls.get(&id).map_or(at, |call| call.since);
            calls.insert(id, Call { address, at, since });
        }
    }

    /// Records that a controller has answered a status request.
    pub(crate) fn record_answer(&self, id: u64) {
        self.failures.lock().remove(&id);
    }

    /// Records that a status request has failed.
    pub(crate) fn record_failure(&self, id: u64, reason: String, at: Instant) {
        let mut failures = self.failures.lock();
        let since = failures.get(&id).map_or(at, |failure| failure.since);
        failures.insert(id, Failure { since, reason });
    }

    /// Returns the controllers that have called recently, with the addresses that they advertise.
    pub(crate) fn list_callers(&self, now: Instant) -> impl Iterator<Item = (u64, String)> + use<> {
        let calls = self.calls.lock();
        let recent = calls.iter().filter(|(_, call)| now.duration_since(call.at) < MAX_CALL_AGE);
        recent.map(|(id, call)| (*id, call.address.clone())).collect::<Vec<_>>().into_iter()
    }

    /// Describes the problem of a controller that runs, but cannot be reached at the address that it
    /// advertises.
    pub(crate) fn describe_wrong_address(&self, id: u64, now: Instant) -> Option<String> {
        let calls = self.calls.lock();
        let failures = self.failures.lock();
        let call = calls.get(&id)?;
        let failure = failures.get(&id)?;
        // Since this moment, the controller has been calling this one while requests to it have been failing.
        let problem_since = call.since.max(failure.since);
        let is_lasting = call.at.duration_since(problem_since) >= REPORT_DELAY;
        let is_running = now.duration_since(call.at) < MAX_CALL_AGE;
        (is_lasting && is_running).then(|| {
            format!(
                "it runs, but does not answer at {} ({}): restart it with its current address in --advertise, or open the \
                 firewall",
                call.address, failure.reason
            )
        })
    }
}

/// Searches for the controllers that do not answer, for ever. `join_addresses` are the addresses of `--join`.
pub(crate) async fn find_moved_controllers(monitor: PeerMonitor, join_addresses: Vec<String>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut missing = list_other_controllers(&monitor);
        missing.retain(|id| monitor.search.failures.lock().contains_key(id));
        if missing.is_empty() {
            continue;
        }
        let mut candidates = collect_addresses(&monitor, &join_addresses).await;
        // The address that is already in use has just failed, so only other addresses are tried.
        candidates.retain(|(id, address)| {
            missing.contains(id) && monitor.peers.address(*id).as_ref() != Some(address)
        });
        join_all(candidates.into_iter().map(|(id, address)| try_address(&monitor, id, address))).await;
    }
}

/// Returns the ids of controllers with the addresses that they are said to advertise.
async fn collect_addresses(monitor: &PeerMonitor, join_addresses: &[String]) -> BTreeSet<(u64, String)> {
    let answers = join_all(join_addresses.iter().map(|address| request_status(monitor, address))).await;
    let now = Instant::now();
    let recent = monitor.statuses.latest().into_values().filter(|received| received.is_fresh(now));
    let reports = answers.into_iter().flatten().chain(recent.map(|received| received.status));
    // A report has the addresses that its sender knows for other controllers, and the sender's own address.
    let reported =
        reports.flat_map(|report| report.peer_addresses.into_iter().chain([(report.id, report.address)]));
    reported.chain(monitor.search.list_callers(now)).filter(|(_, address)| is_address(address)).collect()
}

/// Switches to `address` for the controller `id`, if that controller answers there and advertises this
/// address.
async fn try_address(monitor: &PeerMonitor, id: u64, address: String) {
    let report = request_status(monitor, &address).await;
    if report.is_some_and(|report| report.id == id && report.address == address) {
        tracing::info!(controller = %ControllerId(id), address, "found a controller at another address");
        monitor.peers.use_address(id, address);
    }
}

async fn request_status(monitor: &PeerMonitor, address: &str) -> Option<Greeting> {
    let result =
        tokio::time::timeout(REQUEST_TIMEOUT, monitor.peers.request_status_at(address)).await.ok()?;
    result.inspect_err(|reason| tracing::debug!(address, %reason, "no controller answers at an address")).ok()
}
