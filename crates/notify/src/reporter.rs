//! Decides which message a target gets, and when. What the target was told is replicated state. This module
//! only remembers for how long it has waited, so a new leader sends the same messages a little later.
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
//! The target gets a message at `alerted` and at `resolved`, and only these two states are replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{
    deployments,
    texts::{Alert, MAX_NAME_BYTES, clean, write_alerts, write_resolutions},
};
use wharf_cluster::{
    access::{Action, Rights},
    ids::Timestamp,
    model::{NotifyTarget, ReportedProblem, TargetUpdate},
    state::State,
};
use wharf_problems::{ProblemId, Severity, Subject, TypedProblem, find_subject, may_read, may_read_details};
use wharf_proto::v1::Problem;

/// Time for which an alert waits for further problems, and its longest wait while they keep coming.
const DEBOUNCE: Duration = Duration::from_secs(2);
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
/// Largest number of problems of stacks that are remembered for a target, and of problems in one decision.
const MAX_REPORTED: usize = 2000;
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
    /// Returns whether the problem with an id is known to be over. A new leader does not list all problems at
    /// once.
    pub has_ended: &'a dyn Fn(&str) -> bool,
    /// Current time.
    pub now: Timestamp,
}

/// Timers of one target: debouncing, flap delays and the rate limit.
#[derive(Debug, Default)]
pub struct Reporter {
    /// Times since which problems are to be reported, by their ids.
    pending: BTreeMap<String, Timestamp>,
    /// Times since which reported problems are over.
    ended: BTreeMap<String, Timestamp>,
    /// Time at which the messages so far would have been sent, with one for each [`MESSAGE_INTERVAL`].
    busy_until: Timestamp,
    /// Time of the next search for new images.
    next_image_search: Timestamp,
}

/// Returns the time until which a problem is silenced.
#[must_use]
pub fn find_silence(state: &State, problem: &Problem, now: Timestamp) -> Option<Timestamp> {
    let is_any_of = |wanted: &str, values: &[&str]| wanted.is_empty() || values.contains(&wanted);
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

/// Leaves out the target's own delivery failure, whose alert could only arrive after the failure is over.
fn selects_problem(target: &NotifyTarget, rights: &Rights, problem: &Problem) -> bool {
    may_read(rights, problem)
        && selects_stack(target, rights, &problem.stack)
        && find_subject(problem) != Some(Subject::Target(&target.spec.name))
}

impl Reporter {
    /// Returns the next change of a target, if one is due. Call it again when that is applied, and at least
    /// once a second.
    pub fn decide(&mut self, target: &NotifyTarget, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { state, rights, now, .. } = situation;
        if target.spec.is_heartbeat() || rights.check_anywhere(Action::Deploy).is_err() {
            return None;
        }
        let selects = |stack: &str| selects_stack(target, rights, stack);
        // Both calls update timers, so they must also run while the rate limit holds messages back.
        let alerts = self.report_alerts(target, situation);
        let ends = self.report_resolutions(target, situation);
        let may_send = self.busy_until.duration_since(now) <= (BURST - 1) * MESSAGE_INTERVAL;
        let report_deployment = || {
            let update = deployments::decide(state, target, &selects, now);
            if update.is_some() || now < self.next_image_search {
                return update;
            }
            self.next_image_search = now.plus(IMAGE_INTERVAL);
            deployments::report_images(state, target, &selects, now)
        };
        let update = may_send
            .then(|| {
                alerts.or(ends).or_else(|| target.spec.reports_deployments.then(report_deployment).flatten())
            })
            .flatten();
        if update.as_ref().is_some_and(|update| update.message.is_some()) {
            self.busy_until = self.busy_until.max(now).plus(MESSAGE_INTERVAL);
        }
        update.or_else(|| forget_problems(target, situation))
    }

    fn report_alerts(&mut self, target: &NotifyTarget, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { state, rights, problems, now, .. } = situation;
        let mut due = list_unreported(target, situation);
        let since =
            |problem: &&Problem| (problem.id.clone(), self.pending.get(&problem.id).copied().unwrap_or(now));
        self.pending = due.iter().map(since).collect();
        let first = *self.pending.values().min()?;
        let last = *self.pending.values().max()?;
        if now.duration_since(last) < DEBOUNCE && now.duration_since(first) < MAX_DEBOUNCE {
            return None;
        }
        due.sort_by_key(|problem| (!is_critical(problem), !problem.stack.is_empty()));
        due.truncate(MAX_CHANGES);
        let mut alerts = Vec::new();
        for problem in due {
            let known = target.reported.get(&problem.id);
            let record = ReportedProblem {
                title: clean(&problem.title, MAX_NAME_BYTES),
                stack: problem.stack.clone(),
                is_critical: is_critical(problem),
                since: match known.filter(|known| known.ended.is_none()) {
                    Some(known) => known.since,
                    None if problem.since == 0 => now,
                    None => Timestamp(problem.since),
                },
                returns: known
                    .map_or(0, |known| known.returns.saturating_add(u32::from(known.ended.is_some()))),
                ended: None,
            };
            let caused = problems
                .iter()
                .filter(|other| other.cause == problem.id && selects_problem(target, rights, other));
            let consequences = caused.map(|other| other.id.as_str()).collect();
            let flap_delay = (record.returns > 0).then(|| find_flap_delay(&record));
            let details = if may_read_details(rights, problem) { &problem.details[..] } else { &[] };
            alerts.push(Alert { problem, record, consequences, details, flap_delay });
        }
        let message = write_alerts(&alerts, find_console_url(state).as_deref(), now);
        let reported =
            alerts.into_iter().map(|found| (found.problem.id.clone(), Some(found.record))).collect();
        Some(TargetUpdate { reported, message, ..TargetUpdate::default() })
    }

    /// A silence does not hold back a resolution, because the target has received the alert.
    fn report_resolutions(
        &mut self,
        target: &NotifyTarget,
        situation: Situation<'_>,
    ) -> Option<TargetUpdate> {
        let Situation { rights, has_ended, now, .. } = situation;
        let over = target.reported.iter().filter(|(id, record)| {
            record.ended.is_none() && selects_stack(target, rights, &record.stack) && has_ended(id)
        });
        let mut ends: Vec<(&String, &ReportedProblem, Timestamp)> =
            over.map(|(id, record)| (id, record, self.ended.get(id).copied().unwrap_or(now))).collect();
        self.ended = ends.iter().map(|(id, _, at)| (String::clone(id), *at)).collect();
        let find_wait =
            |record: &ReportedProblem, at: Timestamp| at.plus(find_flap_delay(record)).duration_since(now);
        if ends.iter().all(|(_, record, at)| find_wait(record, *at) > Duration::ZERO) {
            return None;
        }
        ends.retain(|(_, record, at)| find_wait(record, *at) <= DEBOUNCE);
        ends.sort_by_key(|(_, record, _)| (!record.is_critical, !record.stack.is_empty()));
        ends.truncate(MAX_CHANGES);
        let reported = ends.iter().map(|(id, record, _)| {
            (String::clone(id), Some(ReportedProblem { ended: Some(now), ..ReportedProblem::clone(record) }))
        });
        Some(TargetUpdate {
            reported: reported.collect(),
            message: write_resolutions(&ends, now),
            ..TargetUpdate::default()
        })
    }
}

/// Returns the problems that a target should know of and does not, or knows only as warnings.
fn list_unreported<'a>(target: &NotifyTarget, situation: Situation<'a>) -> Vec<&'a Problem> {
    let Situation { state, rights, problems, has_ended, now } = situation;
    let is_selected = |problem: &&Problem| {
        selects_problem(target, rights, problem) && (is_critical(problem) || !target.spec.is_critical_only)
    };
    // A silenced cause does not suppress its consequences, because the silence may be for another stack.
    let is_unsilenced = |problem: &&Problem| find_silence(state, problem, now).is_none();
    let selected: Vec<&Problem> = problems.iter().filter(is_selected).filter(is_unsilenced).collect();
    let ids: BTreeSet<&str> = selected.iter().map(|problem| problem.id.as_str()).collect();
    let find_open = |id: &str| target.reported.get(id).filter(|record| record.ended.is_none());
    let mut capacity = MAX_REPORTED.saturating_sub(target.reported.len());
    let mut due = Vec::new();
    for problem in selected {
        let cause = problem.cause.as_str();
        // After the end of their cause, consequences get some time to end, too.
        let is_explained =
            !cause.is_empty() && (ids.contains(cause) || find_open(cause).is_some() || has_ended(cause));
        let is_known =
            find_open(&problem.id).is_some_and(|record| record.is_critical || !is_critical(problem));
        let needs_capacity = !problem.stack.is_empty() && !target.reported.contains_key(&problem.id);
        let is_quiet =
            is_explained || is_known || !problem.planned.is_empty() || (needs_capacity && capacity == 0);
        if !is_quiet {
            capacity -= usize::from(needs_capacity);
            due.push(problem);
        }
    }
    due
}

/// Removes problems that have ended long ago, and the problems of stacks that the target no longer gets.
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
