//! Problems of clocks, and of periods in which the cluster had no leader.
//!
//! The cluster has its own time, which does not jump back with the system clocks of the controllers. If these
//! clocks are set back, the cluster's time runs a tenth slower until they have caught up.

use std::time::Duration;
use wharf_model::ids::Timestamp;

use wharf_proto::{display::format_span, v1::Problem};

use crate::{
    Kind, Severity,
    machines::CLUSTER,
    problem::{advise, advise_on_machine, create_problem},
};

/// Largest difference between a node's clock and the clocks of the controllers that is not reported.
const MAX_NODE_OFFSET: Duration = Duration::from_secs(60);
/// Largest difference between the cluster's time and the controllers' clocks that is not reported. At a rate
/// of a tenth, the cluster corrects that much in an hour.
const MAX_CLUSTER_OFFSET: Duration = Duration::from_secs(6 * 60);
/// Shortest time without a leader that is reported.
const MIN_OUTAGE: Duration = Duration::from_secs(20);
/// Time after the election for which such an outage is listed.
const OUTAGE_RETENTION: Duration = Duration::from_secs(5 * 60);

/// Facts about time that the leader has besides the cluster's own time. The default means that all is well.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// Time of the controllers' clocks, if it is known.
    pub clocks: Option<Timestamp>,
    /// Time for which the cluster had no leader before the present one.
    pub outage: Duration,
    /// Time since the election of the present leader.
    pub term_age: Duration,
}

/// Returns the problems that follow from the timing. `now` is the cluster's time.
#[must_use]
pub fn find_timing_problems(timing: Timing, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    if timing.outage >= MIN_OUTAGE && timing.term_age < OUTAGE_RETENTION {
        let title = format!("The cluster had no leader for {}", format_span(timing.outage));
        let reason = "Most controllers were down or could not reach each other. Meanwhile, nothing was changed or \
                  reported. The cluster works again.";
        let remedies = vec![advise_on_machine(
            "On each controller, read:",
            &["journalctl", "-u", "wharf-controller", "-n", "50"],
        )];
        problems.push(create_problem(Kind::QuorumLost, CLUSTER, Severity::Warning, title, reason, remedies));
    }
    if let Some(clocks) = timing.clocks
        && clocks.abs_diff(now) > MAX_CLUSTER_OFFSET
    {
        problems.push(describe_cluster_time(clocks, now));
    }
    problems
}

fn describe_cluster_time(clocks: Timestamp, now: Timestamp) -> Problem {
    let span = format_span(clocks.abs_diff(now));
    let mut remedies = vec![advise_on_machine("On each controller, check:", &["timedatectl"])];
    let (severity, title, reason) = if clocks > now {
        let reason = format!(
            "They are {span} ahead of the cluster's time. Unless they are corrected within minutes, the cluster follows them."
        );
        (Severity::Critical, "The controllers' clocks have jumped ahead", reason)
    } else {
        remedies.push(advise("If the clocks are right, set it back:", &["controller", "reset-time"]));
        let reason = format!(
            "It is {span} ahead of the controllers' clocks, so schedules are early. It catches up by a tenth of the time \
             that passes."
        );
        (Severity::Warning, "The cluster's time is ahead", reason)
    };
    create_problem(Kind::ClusterTimeWrong, CLUSTER, severity, title.to_owned(), &reason, remedies)
}

/// Returns a problem if a node's clock is far from the clocks of the controllers. `offset` is in
/// milliseconds, and is positive if the node's clock is ahead.
#[must_use]
pub fn find_clock_problem(node: &str, offset: i64) -> Option<Problem> {
    (Duration::from_millis(offset.unsigned_abs()) > MAX_NODE_OFFSET).then(|| {
        let relation = if offset > 0 { "ahead of" } else { "behind" };
        let reason = format!(
            "It is {} {relation} the controllers'. Its containers, logs and checks of certificates have the wrong time.",
            format_span(Duration::from_millis(offset.unsigned_abs()))
        );
        let remedies = vec![advise_on_machine("On its machine, synchronize it:", &["timedatectl", "set-ntp", "true"])];
        let title = format!("The clock of node {node} is wrong");
        let problem = create_problem(Kind::NodeClockWrong, node, Severity::Warning, title, &reason, remedies);
        Problem { node: node.to_owned(), ..problem }
    })
}
