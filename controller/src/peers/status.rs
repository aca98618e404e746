//! Status reports that controllers exchange once a second: the time, the length of the log, the free disk
//! space, and the agents that each of them had to redirect to the leader. They are sent as the protobuf
//! message `Greeting`.
//!
//! An agent that connects to followers again and again cannot reach the leader. If more agents reach a
//! follower than the leader, the leader transfers leadership to it (`leader/reachability.rs`).
//!
//! A controller that was removed while it was off or disconnected learns that from its own requests: the
//! others no longer contact it, but they reject its requests with the reason.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::PeerMonitor;
use crate::{
    base::clock::{self, find_median_clock},
    peers::transport::describe_error,
    raft::RaftStatus,
};
use wharf_model::ids::{ControllerId, NodeId, Timestamp};
use wharf_proto::v1::Greeting;

/// Interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time to wait for a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Age after which a report is stale.
const MAX_REPORT_AGE: Duration = Duration::from_secs(5);
/// Time for which another controller's clock can be extrapolated from its last report.
const MAX_CLOCK_AGE: Duration = Duration::from_secs(60);
/// Longest interval between two connection attempts of an agent without a session.
pub const AGENT_RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// Time for which a controller that transferred leadership, because another controller reaches more agents,
/// does not get it back for the same reason.
const LEADERSHIP_RETURN_DELAY: Duration = Duration::from_secs(120);
/// Largest difference between two clocks that is not reported as an error.
const MAX_CLOCK_ERROR: Duration = Duration::from_secs(5);

/// Latest status report of another controller.
#[derive(Clone, Debug)]
pub struct ReceivedStatus {
    /// Estimated time at which the other controller created the report.
    pub received_at: Instant,
    /// Contents of the report.
    pub status: Greeting,
}

impl ReceivedStatus {
    /// Returns whether the report is recent enough to rely on at `now`.
    #[must_use]
    pub fn is_fresh(&self, now: Instant) -> bool {
        now.duration_since(self.received_at) < MAX_REPORT_AGE
    }

    /// Returns the other controller's time at `now`, extrapolated from the report. Returns `None` if the
    /// report is too old, or has no clock.
    #[must_use]
    pub fn clock(&self, now: Instant) -> Option<Timestamp> {
        let passed = now.duration_since(self.received_at);
        (self.status.clock != 0 && passed < MAX_CLOCK_AGE).then(|| Timestamp(self.status.clock).plus(passed))
    }
}

/// Latest status reports of the other controllers, and what this one reports.
#[derive(Debug, Default)]
pub struct PeerStatuses {
    statuses: Mutex<BTreeMap<u64, ReceivedStatus>>,
    /// Agents that were redirected to the leader, with the time of the last redirect.
    redirects: Mutex<BTreeMap<NodeId, Instant>>,
    /// Time at which this controller last transferred leadership to one that reaches more agents.
    last_leadership_transfer: Mutex<Option<Instant>>,
}

impl PeerStatuses {
    /// Returns the latest report of each controller, by id.
    #[must_use]
    pub fn latest(&self) -> BTreeMap<u64, ReceivedStatus> {
        self.statuses.lock().clone()
    }

    /// Stores another controller's report.
    pub fn record(&self, id: u64, received: ReceivedStatus) {
        self.statuses.lock().insert(id, received);
    }

    /// Records that an agent was redirected to the leader.
    pub fn record_redirect(&self, node: NodeId, now: Instant) {
        self.redirects.lock().insert(node, now);
    }

    /// Records that this controller transfers leadership to one that reaches more agents.
    pub fn record_leadership_transfer(&self, now: Instant) {
        *self.last_leadership_transfer.lock() = Some(now);
    }

    /// Returns the agents that other controllers had to redirect, by the id of the controller. A controller
    /// is left out if it has redirected no agents, or should not take over leadership:
    ///
    /// * its report is stale;
    /// * it has recently given up leadership because too few agents reached it (`has_yielded`);
    /// * its disk is almost full (`short_of_space`).
    #[must_use]
    pub fn redirected_agents(&self, now: Instant) -> BTreeMap<u64, Vec<NodeId>> {
        let statuses = self.statuses.lock();
        let can_lead = |received: &ReceivedStatus| {
            received.is_fresh(now) && !received.status.has_yielded && received.status.short_of_space.is_none()
        };
        // `visitors` is the report's name for the redirected agents.
        let others = statuses
            .iter()
            .filter(|(_, received)| can_lead(received) && !received.status.visitors.is_empty());
        others
            .map(|(id, received)| (*id, received.status.visitors.iter().copied().map(NodeId).collect()))
            .collect()
    }

    /// Returns the median of the voters' clocks; `own_clock` is this controller's. `None` until most voters
    /// have reported.
    #[must_use]
    pub fn median_time(&self, own_clock: Timestamp, status: &RaftStatus, now: Instant) -> Option<Timestamp> {
        let statuses = self.statuses.lock();
        let others = status.voters.iter().filter(|id| **id != status.id);
        let voter_statuses: Vec<&ReceivedStatus> = others.clone().filter_map(|id| statuses.get(id)).collect();
        // Together with this controller, half of the others are a majority.
        if voter_statuses.len() < others.count().div_ceil(2) {
            return None;
        }
        let other_clocks = voter_statuses.into_iter().filter_map(|received| received.clock(now));
        find_median_clock(other_clocks.chain([own_clock]).collect())
    }

    /// Returns most fields of this controller's report; `api/raft.rs` adds the others, such as the id.
    /// `clock` is this controller's current time. Also forgets agents that have not been redirected for
    /// `AGENT_RETRY_INTERVAL`, because they no longer try this controller.
    #[must_use]
    pub fn own_status(&self, clock: Timestamp, status: &RaftStatus, now: Instant) -> Greeting {
        let mut redirects = self.redirects.lock();
        redirects.retain(|_, at| now.duration_since(*at) < AGENT_RETRY_INTERVAL);
        Greeting {
            clock: clock.0,
            last_index: status.last_index,
            applied: status.applied,
            short_of_space: status.low_disk_free_bytes,
            visitors: redirects.keys().map(|node| node.0).collect(),
            has_yielded: self
                .last_leadership_transfer
                .lock()
                .is_some_and(|at| now.duration_since(at) < LEADERSHIP_RETURN_DELAY),
            ..Greeting::default()
        }
    }
}

/// Describes by how much `clock` differs from the cluster's `time`, or returns `None` if the difference is
/// small.
#[must_use]
pub fn describe_clock_error(clock: Timestamp, time: Timestamp) -> Option<String> {
    // Timestamps are in milliseconds. The difference is rounded down to whole seconds.
    let difference = Duration::from_secs(clock.0.abs_diff(time.0) / 1000);
    let relation = if clock > time { "ahead of" } else { "behind" };
    (difference > MAX_CLOCK_ERROR)
        .then(|| format!("its clock is {} {relation} the others'", humantime::format_duration(difference)))
}

/// Requests the other controllers' reports for ever. If they answer that this controller was removed,
/// [`Peers::wait_until_removed`](crate::peers::transport::Peers::wait_until_removed) completes.
pub(crate) async fn request_reports(monitor: PeerMonitor) {
    let mut ticks = interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut was_clock_wrong = false;
    loop {
        ticks.tick().await;
        futures::future::join_all(
            list_other_controllers(&monitor).into_iter().map(|id| request_status(&monitor, id)),
        )
        .await;
        let clock_error = describe_own_clock_error(&monitor);
        match &clock_error {
            Some(clock_error) if !was_clock_wrong => tracing::warn!(
                "this controller's clock is wrong ({clock_error}); the cluster uses the other controllers' clocks. Synchronize this machine's clock (chrony, systemd-timesyncd)"
            ),
            None if was_clock_wrong => tracing::info!("this controller's clock is synchronized again"),
            _ => {}
        }
        was_clock_wrong = clock_error.is_some();
    }
}

/// Describes by how much this controller's clock is wrong.
fn describe_own_clock_error(monitor: &PeerMonitor) -> Option<String> {
    let own_clock = clock::now();
    let time = monitor.statuses.median_time(own_clock, &monitor.raft.status().borrow(), Instant::now())?;
    describe_clock_error(own_clock, time)
}

/// Returns the ids of the other controllers that are known here.
pub(crate) fn list_other_controllers(monitor: &PeerMonitor) -> BTreeSet<u64> {
    let state = monitor.published.state();
    let members = state.controllers().map(|controller| controller.id.0);
    // This controller's state may be behind, and lack a controller that has just joined. A connected peer
    // whose id this state has not assigned yet is such a controller. A peer whose id was assigned is either
    // in `members`, or was removed.
    let new_members = monitor.peers.infos().into_keys().filter(|id| !state.has_assigned_id(*id));
    members.chain(new_members).filter(|id| *id != monitor.own_id.0).collect()
}

async fn request_status(monitor: &PeerMonitor, id: u64) {
    let requested_at = Instant::now();
    match timeout(REPORT_TIMEOUT, monitor.peers.request_status(id)).await {
        Ok(Ok(status)) => {
            // Assume that the clock was read halfway between request and response.
            let received_at = requested_at + requested_at.elapsed() / 2;
            monitor.statuses.record(id, ReceivedStatus { received_at, status });
            monitor.search.record_answer(id);
        }
        Ok(Err(rejection)) => {
            tracing::debug!(controller = %ControllerId(id), reason = rejection.message(), "a controller rejected a status request");
            monitor.search.record_failure(id, describe_error(&rejection), requested_at);
            // The rejection may say that this controller was removed. A leader ignores that, because it
            // cannot have been removed.
            if !monitor.leadership.borrow().leading {
                monitor.peers.check_removal(&rejection);
            }
        }
        Err(_) => monitor.search.record_failure(id, "no response".to_owned(), requested_at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates reports from the (controller, clock) pairs in `clocks`.
    fn create_statuses(clocks: &[(u64, u64)], at: Instant) -> PeerStatuses {
        let received =
            |clock| ReceivedStatus { received_at: at, status: Greeting { clock, ..Greeting::default() } };
        let peers = PeerStatuses::default();
        peers.statuses.lock().extend(clocks.iter().map(|(id, clock)| (*id, received(*clock))));
        peers
    }

    #[test]
    fn the_time_is_known_once_most_clocks_are_known() {
        // The reports are two seconds old. Of two clocks, the earlier one counts.
        let now = Instant::now();
        let own_clock = Timestamp(3_600_000);
        let time = |clocks: &[(u64, u64)], voters: &[u64]| {
            let status = RaftStatus { id: 1, voters: voters.to_vec(), ..RaftStatus::default() };
            create_statuses(clocks, now).median_time(own_clock, &status, now + Duration::from_secs(2))
        };
        assert_eq!(time(&[], &[1]), Some(own_clock));
        assert_eq!(time(&[], &[1, 2]), None);
        assert_eq!(time(&[], &[1, 2, 3]), None);
        assert_eq!(time(&[(2, 7)], &[1, 2, 3]), Some(Timestamp(2007)), "the age of a report is added");
        assert_eq!(time(&[(2, 7), (3, 8)], &[1, 2, 3]), Some(Timestamp(2008)));
        assert_eq!(time(&[(2, 7)], &[1, 2, 3, 4, 5]), None);
        assert_eq!(
            time(&[(2, 0), (3, 0)], &[1, 2, 3]),
            Some(own_clock),
            "a report without a clock is ignored"
        );
    }

    #[test]
    fn a_clock_error_is_described() {
        let describe = |clock, time| describe_clock_error(Timestamp(clock), Timestamp(time));
        assert_eq!(describe(3_600_000, 0).as_deref(), Some("its clock is 1h ahead of the others'"));
        assert_eq!(describe(0, 90_500).as_deref(), Some("its clock is 1m 30s behind the others'"));
        assert_eq!(describe(4000, 0), None);
    }

    #[test]
    fn redirected_agents_are_reported_for_a_while() {
        let peers = PeerStatuses::default();
        let now = Instant::now();
        peers.record_redirect(NodeId(5), now);
        let report = peers.own_status(Timestamp(1), &RaftStatus::default(), now);
        assert_eq!((report.visitors, report.has_yielded), (vec![5], false));
        peers.record_leadership_transfer(now);
        // After 21 s the redirect no longer counts (`AGENT_RETRY_INTERVAL`), but the transfer does.
        let report = peers.own_status(Timestamp(1), &RaftStatus::default(), now + Duration::from_secs(21));
        assert_eq!((report.visitors, report.has_yielded), (vec![], true));
    }

    #[test]
    fn controllers_that_cannot_take_over_are_left_out() {
        let peers = PeerStatuses::default();
        let now = Instant::now();
        let available = Greeting { visitors: vec![5], ..Greeting::default() };
        let reports = [
            (2, available.clone()),
            (3, Greeting { has_yielded: true, ..available.clone() }),
            // One free byte: too little to lead.
            (4, Greeting { short_of_space: Some(1), ..available }),
            (5, Greeting::default()),
        ];
        peers
            .statuses
            .lock()
            .extend(reports.map(|(id, report)| (id, ReceivedStatus { received_at: now, status: report })));
        assert_eq!(peers.redirected_agents(now), [(2, vec![NodeId(5)])].into());
        assert!(peers.redirected_agents(now + Duration::from_secs(6)).is_empty(), "the reports are stale");
    }
}
