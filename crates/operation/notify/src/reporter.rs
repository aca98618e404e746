//! Decides which notification a target (a channel such as Slack or mail) receives, and when. The leader calls
//! [`Reporter::decide`] for each target, and applies the returned update to the replicated state.
//!
//! The replicated state records what each target was told. A [`Reporter`] keeps only timers in memory, so a
//! new leader sends the same messages a little later.
//!
//! A *problem* is an entry of `wharf status`, such as a lost node. It can name another problem as its
//! *cause*, and is then a *consequence*. A *silence* suppresses alerts for a time. A target that a non-admin
//! user has added has this user as its *owner*, and is told only what the owner may read.
//!
//! # States of a problem, for one target
//!
//! ```text
//!  listed --> pending -- DEBOUNCE --> alerted -- no longer listed --> clearing -- flap delay --> resolved
//!                ^                       ^                               |                          |
//!                |                       +-------- listed again ---------+                          |
//!                +------------ listed again within FLAP_WINDOW: the next flap delay is longer ------+
//! ```
//!
//! The target receives a message at `alerted` and at `resolved`, and only these two states are replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{
    deployments,
    texts::{Alert, MAX_NAME_BYTES, Resolution, create_alert_message, create_resolution_message, fit_line},
};
use wharf_model::{NotifyTarget, ReportedProblem, TargetUpdate, ids::Timestamp};
use wharf_problems::{ProblemId, Severity, Subject, TypedProblem, find_subject, may_read, may_read_details};
use wharf_proto::v1::Problem;
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// An alert is sent when no further problem has appeared for this time, so that one message covers them all.
const DEBOUNCE: Duration = Duration::from_secs(2);
/// Longest time for which an alert is held back while further problems keep appearing.
const MAX_DEBOUNCE: Duration = Duration::from_secs(6);
/// Time for which a problem must be absent before it is reported as resolved, by how often it has flapped.
const FLAP_DELAYS: [Duration; 4] = [
    Duration::from_secs(5),
    Duration::from_secs(60),
    Duration::from_secs(15 * 60),
    Duration::from_secs(3600),
];
/// A problem flaps if it is listed again within this time after it was resolved.
const FLAP_WINDOW: Duration = Duration::from_secs(3600);
/// Rate limit: a target can get this many messages at once, and then one message for each
/// [`MESSAGE_INTERVAL`].
const BURST: u32 = 30;
const MESSAGE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval of the searches for new images, each of which reads all services.
const IMAGE_INTERVAL: Duration = Duration::from_secs(30);
/// Number of remembered problems of a target at which further problems of stacks are no longer reported.
const MAX_REPORTED: usize = 2000;
/// Largest number of problems in one update of the replicated state.
const MAX_CHANGES: usize = 500;

/// Facts for a decision.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    /// Replicated state.
    pub state: &'a State,
    /// Current rights of the target's owner.
    pub rights: &'a Rights,
    /// All problems, also the problems that the owner may not read.
    pub problems: &'a [Problem],
    /// Returns whether the problem with an id is known to be over. Absence from `problems` does not prove
    /// that, because a new leader needs some time to find all problems.
    pub has_ended: &'a dyn Fn(&str) -> bool,
    /// Current time.
    pub now: Timestamp,
}

/// Timers of one target: debouncing, flap delays and the rate limit.
#[derive(Debug, Default)]
pub struct Reporter {
    /// Problems in the state `pending` by id, with the time at which they entered it.
    pending: BTreeMap<String, Timestamp>,
    /// Problems in the state `clearing` by id, with the time at which they entered it.
    clearing: BTreeMap<String, Timestamp>,
    /// State of the rate limit, a leaky bucket: each message moves this time one [`MESSAGE_INTERVAL`] further
    /// into the future, and messages wait while it is too far ahead.
    busy_until: Timestamp,
    /// Time of the next search for new images.
    next_image_search: Timestamp,
}

/// Returns the time until which a problem is silenced.
#[must_use]
pub fn find_silence(state: &State, problem: &Problem, now: Timestamp) -> Option<Timestamp> {
    // An empty filter of a silence matches everything. Silences also match through the cause of a problem.
    let is_any_of = |filter: &str, values: &[&str]| filter.is_empty() || values.contains(&filter);
    let cause_kind = problem.cause().map_or("", |cause| cause.kind.name());
    let cause_node = match problem.cause().map(ProblemId::subject) {
        Some(Subject::Node(name)) => name,
        _ => "",
    };
    let matching = state.silences().filter(|silence| {
        is_any_of(&silence.problem, &[&problem.id, &problem.kind, &problem.cause, cause_kind])
            && is_any_of(&silence.stack, &[&problem.stack])
            && is_any_of(&silence.node, &[&problem.node, cause_node])
    });
    matching.map(|silence| silence.until).max().filter(|until| *until > now)
}

fn find_console_url(state: &State) -> Option<String> {
    let settings = state.proxy_settings();
    match (settings.console_host.as_str(), settings.options.https_port) {
        ("", _) | (_, 0) => None,
        (host, 443) => Some(format!("https://{host}/")),
        (host, port) => Some(format!("https://{host}:{port}/")),
    }
}

fn is_critical(problem: &Problem) -> bool {
    problem.severity() == Severity::Critical
}

/// Returns how long a problem must be absent before it is resolved. `returns` counts how often it has
/// flapped.
fn find_flap_delay(record: &ReportedProblem) -> Duration {
    FLAP_DELAYS[(record.returns as usize).min(FLAP_DELAYS.len() - 1)]
}

/// Returns whether a target gets messages about a stack. An empty name is the cluster itself.
fn selects_stack(target: &NotifyTarget, rights: &Rights, stack: &str) -> bool {
    let patterns = &target.spec.stacks;
    match stack {
        "" => patterns.is_empty(),
        _ => {
            rights.allows(Action::Read, stack)
                && (patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(stack)))
        }
    }
}

/// Returns whether a target receives messages about a problem. The target's own delivery failure is excluded,
/// because that alert could only arrive after the failure is over.
fn selects_problem(target: &NotifyTarget, rights: &Rights, problem: &Problem) -> bool {
    may_read(rights, problem)
        && selects_stack(target, rights, &problem.stack)
        && find_subject(problem) != Some(Subject::Target(&target.spec.name))
}

impl Reporter {
    /// Returns the next update of a target, if one is due. Call it again when the update is applied, and at
    /// least once a second.
    ///
    /// The order of priority is: alerts, resolutions, deployments, and the removal of old records.
    pub fn decide(&mut self, target: &NotifyTarget, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { rights, now, .. } = situation;
        // A heartbeat target is only pinged, and receives no messages. Adding a target needs the right to
        // deploy, so the target is muted while its owner lacks that right.
        if target.spec.is_heartbeat() || rights.check_anywhere(Action::Deploy).is_err() {
            return None;
        }
        // Both calls update timers, so they must also run while the rate limit holds messages back.
        let alerts = self.report_alerts(target, situation);
        let resolutions = self.report_resolutions(target, situation);
        let may_send = self.busy_until.duration_since(now) <= (BURST - 1) * MESSAGE_INTERVAL;
        let mut update = None;
        if may_send {
            update = alerts.or(resolutions);
            if update.is_none() && target.spec.reports_deployments {
                update = self.report_deployments(target, situation);
            }
        }
        if update.as_ref().is_some_and(|update| update.message.is_some()) {
            self.busy_until = self.busy_until.max(now).plus(MESSAGE_INTERVAL);
        }
        update.or_else(|| forget_problems(target, situation))
    }

    /// Returns the update for a finished deployment, or else for new images if their search is due.
    fn report_deployments(
        &mut self,
        target: &NotifyTarget,
        situation: Situation<'_>,
    ) -> Option<TargetUpdate> {
        let Situation { state, rights, now, .. } = situation;
        let selects = |stack: &str| selects_stack(target, rights, stack);
        let update = deployments::decide(state, target, &selects, now);
        if update.is_some() || now < self.next_image_search {
            return update;
        }
        self.next_image_search = now.plus(IMAGE_INTERVAL);
        deployments::report_images(state, target, &selects, now)
    }

    /// Updates the debounce timers, and returns the alert about all pending problems when the debouncing
    /// ends.
    fn report_alerts(&mut self, target: &NotifyTarget, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { state, rights, problems, now, .. } = situation;
        let mut due = list_unreported(target, situation);
        // Problems that were pending before keep their time. Problems that are no longer due are dropped.
        let with_pending_time =
            |problem: &&Problem| (problem.id.clone(), self.pending.get(&problem.id).copied().unwrap_or(now));
        self.pending = due.iter().map(with_pending_time).collect();
        let oldest = *self.pending.values().min()?;
        let newest = *self.pending.values().max()?;
        if now.duration_since(newest) < DEBOUNCE && now.duration_since(oldest) < MAX_DEBOUNCE {
            return None;
        }
        // Critical problems come first, and problems of the cluster before problems of stacks.
        due.sort_by_key(|problem| (!is_critical(problem), !problem.stack.is_empty()));
        due.truncate(MAX_CHANGES);
        let mut alerts = Vec::new();
        for problem in due {
            let record = create_record(problem, target.reported.get(&problem.id), now);
            let caused = problems
                .iter()
                .filter(|other| other.cause == problem.id && selects_problem(target, rights, other));
            let consequences = caused.map(|other| other.id.as_str()).collect();
            let flap_delay = (record.returns > 0).then(|| find_flap_delay(&record));
            let details = if may_read_details(rights, problem) { &problem.details[..] } else { &[] };
            alerts.push(Alert { problem, record, consequences, details, flap_delay });
        }
        let message = create_alert_message(&alerts, find_console_url(state).as_deref(), now);
        let reported =
            alerts.into_iter().map(|alert| (alert.problem.id.clone(), Some(alert.record))).collect();
        Some(TargetUpdate { reported, message, ..TargetUpdate::default() })
    }

    /// Updates the timers of clearing problems, and returns their resolution when a flap delay has passed. A
    /// silence does not hold back a resolution, because the target has received the alert.
    fn report_resolutions(
        &mut self,
        target: &NotifyTarget,
        situation: Situation<'_>,
    ) -> Option<TargetUpdate> {
        let Situation { rights, has_ended, now, .. } = situation;
        let mut resolutions = Vec::new();
        for (id, record) in &target.reported {
            if record.ended.is_none() && selects_stack(target, rights, &record.stack) && has_ended(id) {
                let ended_at = self.clearing.get(id).copied().unwrap_or(now);
                resolutions.push(Resolution { id, record, ended_at });
            }
        }
        self.clearing =
            resolutions.iter().map(|resolution| (resolution.id.to_owned(), resolution.ended_at)).collect();
        let remaining_delay = |resolution: &Resolution<'_>| {
            resolution.ended_at.plus(find_flap_delay(resolution.record)).duration_since(now)
        };
        if resolutions.iter().all(|resolution| remaining_delay(resolution) > Duration::ZERO) {
            return None;
        }
        // Resolutions that are nearly due join the same message.
        resolutions.retain(|resolution| remaining_delay(resolution) <= DEBOUNCE);
        resolutions.sort_by_key(|Resolution { record, .. }| (!record.is_critical, !record.stack.is_empty()));
        resolutions.truncate(MAX_CHANGES);
        let reported = resolutions.iter().map(|resolution| {
            let record = ReportedProblem { ended: Some(now), ..resolution.record.clone() };
            (resolution.id.to_owned(), Some(record))
        });
        Some(TargetUpdate {
            reported: reported.collect(),
            message: create_resolution_message(&resolutions, now),
            ..TargetUpdate::default()
        })
    }
}

/// Returns the replicated record for an alert. A `previous` record exists if the problem has returned after
/// its resolution, or has become critical.
fn create_record(problem: &Problem, previous: Option<&ReportedProblem>, now: Timestamp) -> ReportedProblem {
    let since = match previous {
        // A warning that has become critical keeps its start time.
        Some(previous) if previous.ended.is_none() => previous.since,
        // In the API, 0 means that the start time is unknown.
        _ if problem.since == 0 => now,
        _ => Timestamp(problem.since),
    };
    let returns = match previous {
        None => 0,
        Some(previous) if previous.ended.is_some() => previous.returns.saturating_add(1),
        Some(previous) => previous.returns,
    };
    ReportedProblem {
        title: fit_line(&problem.title, MAX_NAME_BYTES),
        stack: problem.stack.clone(),
        is_critical: is_critical(problem),
        since,
        returns,
        ended: None,
    }
}

/// Returns the problems that need an alert. Of the problems that the target selects, it omits those that:
///
/// * are silenced;
/// * are covered by the alert about their cause;
/// * were already reported, unless that was as a warning and they are now critical;
/// * are explained by planned work, such as a drain or a rollout;
/// * would exceed [`MAX_REPORTED`].
fn list_unreported<'a>(target: &NotifyTarget, situation: Situation<'a>) -> Vec<&'a Problem> {
    let Situation { state, rights, problems, has_ended, now } = situation;
    let is_selected = |problem: &&Problem| {
        selects_problem(target, rights, problem) && (is_critical(problem) || !target.spec.is_critical_only)
    };
    // Silenced problems are removed before `selected_ids` is built. So a silenced cause does not cover its
    // consequences, which may belong to another stack than the silence.
    let is_unsilenced = |problem: &&Problem| find_silence(state, problem, now).is_none();
    let selected: Vec<&Problem> = problems.iter().filter(is_selected).filter(is_unsilenced).collect();
    let selected_ids: BTreeSet<&str> = selected.iter().map(|problem| problem.id.as_str()).collect();
    let find_unresolved = |id: &str| target.reported.get(id).filter(|record| record.ended.is_none());
    let mut capacity = MAX_REPORTED.saturating_sub(target.reported.len());
    let mut due = Vec::new();
    for problem in selected {
        let cause = problem.cause.as_str();
        // The alert about the cause covers its consequences, whether it is sent now or was sent before. A
        // cause that has ended covers them, too: the problem tracker clears `cause` only after the
        // consequences have had some time to recover.
        let is_covered_by_cause = !cause.is_empty()
            && (selected_ids.contains(cause) || find_unresolved(cause).is_some() || has_ended(cause));
        let is_reported =
            find_unresolved(&problem.id).is_some_and(|record| record.is_critical || !is_critical(problem));
        let is_planned = !problem.planned.is_empty();
        if is_covered_by_cause || is_reported || is_planned {
            continue;
        }
        // Problems of the cluster itself are reported even when `MAX_REPORTED` is reached.
        let needs_capacity = !problem.stack.is_empty() && !target.reported.contains_key(&problem.id);
        if needs_capacity {
            if capacity == 0 {
                continue;
            }
            capacity -= 1;
        }
        due.push(problem);
    }
    due
}

/// Returns the update that deletes obsolete records: problems that were resolved more than [`FLAP_WINDOW`]
/// ago, and problems of stacks about which the target no longer receives messages.
fn forget_problems(
    target: &NotifyTarget,
    Situation { rights, now, .. }: Situation<'_>,
) -> Option<TargetUpdate> {
    let old = target.reported.iter().filter(|(_, record)| {
        record.ended.is_some_and(|at| now.duration_since(at) >= FLAP_WINDOW)
            || !selects_stack(target, rights, &record.stack)
    });
    let reported: Vec<_> = old.take(MAX_CHANGES).map(|(id, _)| (id.clone(), None)).collect();
    (!reported.is_empty()).then(|| TargetUpdate { reported, ..TargetUpdate::default() })
}
