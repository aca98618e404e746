//! Publishes who leads, as a value that changes only when the leadership does. Requests wait on this value.
//! Raft's own status changes with every log entry, so waiting on that would wake each request all the time.

use std::{ops::Range, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use crate::raft::{RaftStatus, Role};

/// Longest time that a request waits for a leader. An election takes less.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

/// Current leader as seen by this controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Raft term.
    pub term: u64,
    /// True if this controller leads and has applied everything that earlier leaders committed.
    pub leading: bool,
    /// Id of the leader, if one is known.
    pub leader: Option<u64>,
}

impl Leadership {
    /// Returns the value after a change of Raft's status. Once the value is `leading`, it remains so until
    /// the term or the role changes, even though a leader is often slightly behind in applying its own log.
    #[must_use]
    pub fn next(self, status: &RaftStatus) -> Self {
        let still_leads = self.leading && self.term == status.term && status.role == Role::Leader;
        Leadership { term: status.term, leading: status.leading || still_leads, leader: status.leader }
    }
}

/// Limits how long requests wait for a leader. For that, it tracks the periods in which no leader is known.
#[derive(Clone, Debug, Default)]
pub struct LeaderTimeout(Arc<Mutex<Leaderless>>);

#[derive(Debug, Default)]
struct Leaderless {
    /// Start of the current period without a leader. `None` while a leader is known.
    since: Option<Instant>,
    /// Last period without a leader that has ended.
    last: Option<Range<Instant>>,
}

impl LeaderTimeout {
    /// Returns the time until which a new request waits for a leader.
    ///
    /// While no leader is known, the timeout counts from the loss of the leader, not from the request. So a
    /// controller that is cut off from the others soon rejects requests at once, and clients try another
    /// controller.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let now = Instant::now();
        self.0.lock().since.map_or(now + LEADER_TIMEOUT, |since| (since + LEADER_TIMEOUT).max(now))
    }

    /// Returns the length of the last period without a leader, and the time since that period has ended.
    #[must_use]
    pub fn find_last_outage(&self) -> Option<(Duration, Duration)> {
        self.0.lock().last.as_ref().map(|last| (last.end - last.start, last.end.elapsed()))
    }

    fn update(&self, leadership: Leadership) {
        let mut leaderless = self.0.lock();
        if leadership.leader.is_none() {
            leaderless.since.get_or_insert_with(Instant::now);
        } else if let Some(since) = leaderless.since.take() {
            leaderless.last = Some(since..Instant::now());
        }
    }
}

/// Returns the current leadership and the timeout of requests. A tokio task updates both until the replica
/// stops.
pub fn watch_leadership(
    mut status: watch::Receiver<RaftStatus>,
) -> (watch::Receiver<Leadership>, LeaderTimeout) {
    let first = Leadership::default().next(&status.borrow_and_update());
    let (sender, receiver) = watch::channel(first);
    let timeout = LeaderTimeout::default();
    timeout.update(first);
    let tracker = timeout.clone();
    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            let next = sender.borrow().next(&status.borrow_and_update());
            tracker.update(next);
            sender.send_if_modified(|current| {
                let has_changed = *current != next;
                *current = next;
                has_changed
            });
        }
        // The replica has stopped.
        sender.send_modify(|last| *last = Leadership { leading: false, leader: None, ..*last });
    });
    (receiver, timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_share_the_deadline_for_a_leader() {
        let timeout = LeaderTimeout::default();
        let remaining_time =
            |timeout: &LeaderTimeout| timeout.deadline().saturating_duration_since(Instant::now());
        assert!(remaining_time(&timeout) > LEADER_TIMEOUT / 2);
        timeout.update(Leadership::default());
        assert!(remaining_time(&timeout) > LEADER_TIMEOUT / 2, "an election may be in progress");
        timeout.0.lock().since = Instant::now().checked_sub(LEADER_TIMEOUT);
        timeout.update(Leadership { term: 2, ..Leadership::default() });
        assert_eq!(
            remaining_time(&timeout),
            Duration::ZERO,
            "there has been no leader for longer than the timeout"
        );
        timeout.update(Leadership { leader: Some(3), ..Leadership::default() });
        assert!(remaining_time(&timeout) > LEADER_TIMEOUT / 2);
    }

    #[test]
    fn a_leader_keeps_leading_while_it_applies_its_own_entries() {
        let status = |term, role, leading| RaftStatus { term, role, leading, ..RaftStatus::default() };
        let elected = Leadership::default().next(&status(2, Role::Leader, false));
        assert!(!elected.leading);
        let caught_up = elected.next(&status(2, Role::Leader, true));
        assert!(caught_up.leading);
        assert!(caught_up.next(&status(2, Role::Leader, false)).leading);
        assert!(!caught_up.next(&status(2, Role::Follower, false)).leading);
        // After another election, the leader has to catch up again.
        assert!(!caught_up.next(&status(4, Role::Leader, false)).leading);
    }
}
