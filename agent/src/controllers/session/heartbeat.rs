//! Heartbeats to the controller, and the time after which a silent controller counts as unreachable.

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior, interval};
use wharf_proto::v1::{Heartbeat, agent_message};

use super::order::Position;

/// Limits for the interval that the controller requests.
const INTERVAL_LIMITS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(60);

/// Heartbeats with the interval that the controller has requested last.
#[derive(Debug)]
pub(super) struct Heartbeats {
    interval: Interval,
    /// Time without a message after which the controller counts as unreachable. The controller answers every
    /// heartbeat, and the agent waits for an answer as long as the controller waits for a heartbeat.
    pub(super) timeout: Duration,
}

impl Heartbeats {
    /// Creates heartbeats. The controller declares the node down after `ttl_ms` without a heartbeat. The
    /// agent's own timeout is the same, but at least three intervals, so that one late answer does not end
    /// the session. The first heartbeat is due at once.
    pub(super) fn new(interval_ms: u64, ttl_ms: u64) -> Self {
        let period =
            Duration::from_millis(interval_ms).clamp(*INTERVAL_LIMITS.start(), *INTERVAL_LIMITS.end());
        let mut interval = interval(period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Heartbeats { interval, timeout: Duration::from_millis(ttl_ms).max(period * 3) }
    }

    /// Returns the time between two heartbeats.
    pub(super) fn get_period(&self) -> Duration {
        self.interval.period()
    }

    /// Waits until a heartbeat is due.
    pub(super) async fn tick(&mut self) {
        self.interval.tick().await;
    }

    /// Returns a heartbeat message.
    pub(super) fn message(&self, position: &Position) -> agent_message::Message {
        let interval = u64::try_from(self.interval.period().as_millis()).unwrap_or(u64::MAX);
        agent_message::Message::Heartbeat(Heartbeat {
            // Shows the controller which change of the assignment the agent has applied last.
            sequence: position.sequence.unwrap_or_default(),
            interval,
        })
    }
}
