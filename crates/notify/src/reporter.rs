//! Decides which message a target gets, and when. What the target was told is replicated state. This module only remembers for how
//! long it has waited, so a new leader sends the same messages a little later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{
    deployments,
    texts::{Beginning, MAX_NAME_BYTES, clean, write_beginnings, write_ends},
};
use wharf_cluster::{
    access::{Action, Rights},
    ids::Timestamp,
    model::{ReportedProblem, Target, TargetUpdate},
    state::State,
};
use wharf_problems::{ProblemId, Severity, Subject, TypedProblem, find_subject, may_read, may_read_details};
use wharf_proto::v1::Problem;

/// Time for which a message waits for further problems, and its longest wait while they keep coming.
const GATHER_TIME: Duration = Duration::from_secs(2);
const MAX_GATHER_TIME: Duration = Duration::from_secs(6);
/// Time in milliseconds for which a problem has to stay away before its end is reported, by the number of its returns.
const HOLD_TIMES: [Duration; 4] = [
    Duration::from_secs(5),
    Duration::from_secs(60),
    Duration::from_secs(15 * 60),
    Duration::from_secs(3600),
];
/// Time after the message about its end in which a problem counts as returning.
const RETURN_TIME: Duration = Duration::from_secs(3600);
/// Number of messages that a target can get at once. After them, it gets one for each [`MESSAGE_INTERVAL`].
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
    /// All problems, also those that the owner may not read.
    pub problems: &'a [Problem],
    /// Returns whether the problem with an id is known to be over. A new leader does not list all problems at once.
    pub has_ended: &'a dyn Fn(&str) -> bool,
    /// Current time.
    pub now: Timestamp,
}

/// Waits of one target.
#[derive(Debug, Default)]
pub struct Reporter {
    /// Times since which problems are to be reported, by their ids.
    begun: BTreeMap<String, Timestamp>,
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

fn find_hold_time(record: &ReportedProblem) -> Duration {
    HOLD_TIMES[(record.returns as usize).min(HOLD_TIMES.len() - 1)]
}

/// Returns whether a target gets messages about a stack. An empty name is the cluster itself.
fn selects_stack(target: &Target, rights: &Rights, stack: &str) -> bool {
    let patterns = &target.spec.stacks;
    match stack {
        "" => patterns.is_empty(),
        _ => {
            rights.allows(Action::Read, stack)
                && (patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(stack)))
        }
    }
}

/// A target would hear of its own failure only when that is over.
fn selects_problem(target: &Target, rights: &Rights, problem: &Problem) -> bool {
    may_read(rights, problem)
        && selects_stack(target, rights, &problem.stack)
        && find_subject(problem) != Some(Subject::Target(&target.spec.name))
}

impl Reporter {
    /// Returns the next change of a target, if one is due. Call it again when that is applied, and at least once a second.
    pub fn decide(&mut self, target: &Target, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { state, rights, now, .. } = situation;
        if target.spec.is_heartbeat() || rights.check_anywhere(Action::Deploy).is_err() {
            return None;
        }
        let selects = |stack: &str| selects_stack(target, rights, stack);
        // Both also follow the waits, so they run while no message may be sent.
        let (beginnings, ends) =
            (self.report_beginnings(target, situation), self.report_ends(target, situation));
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
                beginnings
                    .or(ends)
                    .or_else(|| target.spec.reports_deployments.then(report_deployment).flatten())
            })
            .flatten();
        if update.as_ref().is_some_and(|update| update.message.is_some()) {
            self.busy_until = self.busy_until.max(now).plus(MESSAGE_INTERVAL);
        }
        update.or_else(|| forget_problems(target, situation))
    }

    fn report_beginnings(&mut self, target: &Target, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { state, rights, problems, now, .. } = situation;
        let mut due = list_unreported(target, situation);
        let since =
            |problem: &&Problem| (problem.id.clone(), self.begun.get(&problem.id).copied().unwrap_or(now));
        self.begun = due.iter().map(since).collect();
        let (first, last) = (*self.begun.values().min()?, *self.begun.values().max()?);
        if now.duration_since(last) < GATHER_TIME && now.duration_since(first) < MAX_GATHER_TIME {
            return None;
        }
        due.sort_by_key(|problem| (!is_critical(problem), !problem.stack.is_empty()));
        due.truncate(MAX_CHANGES);
        let mut beginnings = Vec::new();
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
            let hold = (record.returns > 0).then(|| find_hold_time(&record));
            let details = if may_read_details(rights, problem) { &problem.details[..] } else { &[] };
            beginnings.push(Beginning { problem, record, consequences, details, hold });
        }
        let message = write_beginnings(&beginnings, find_console_url(state).as_deref(), now);
        let reported =
            beginnings.into_iter().map(|found| (found.problem.id.clone(), Some(found.record))).collect();
        Some(TargetUpdate { reported, message, ..TargetUpdate::default() })
    }

    /// An end is reported also during a silence, because the target knows of the beginning.
    fn report_ends(&mut self, target: &Target, situation: Situation<'_>) -> Option<TargetUpdate> {
        let Situation { rights, has_ended, now, .. } = situation;
        let over = target.reported.iter().filter(|(id, record)| {
            record.ended.is_none() && selects_stack(target, rights, &record.stack) && has_ended(id)
        });
        let mut ends: Vec<(&String, &ReportedProblem, Timestamp)> =
            over.map(|(id, record)| (id, record, self.ended.get(id).copied().unwrap_or(now))).collect();
        self.ended = ends.iter().map(|(id, _, at)| (String::clone(id), *at)).collect();
        let find_wait =
            |record: &ReportedProblem, at: Timestamp| at.plus(find_hold_time(record)).duration_since(now);
        if ends.iter().all(|(_, record, at)| find_wait(record, *at) > Duration::ZERO) {
            return None;
        }
        ends.retain(|(_, record, at)| find_wait(record, *at) <= GATHER_TIME);
        ends.sort_by_key(|(_, record, _)| (!record.is_critical, !record.stack.is_empty()));
        ends.truncate(MAX_CHANGES);
        let reported = ends.iter().map(|(id, record, _)| {
            (String::clone(id), Some(ReportedProblem { ended: Some(now), ..ReportedProblem::clone(record) }))
        });
        Some(TargetUpdate {
            reported: reported.collect(),
            message: write_ends(&ends, now),
            ..TargetUpdate::default()
        })
    }
}

/// Returns the problems that a target should know of and does not, or knows only as warnings.
fn list_unreported<'a>(target: &Target, situation: Situation<'a>) -> Vec<&'a Problem> {
    let Situation { state, rights, problems, has_ended, now } = situation;
    let is_selected = |problem: &&Problem| {
        selects_problem(target, rights, problem) && (is_critical(problem) || !target.spec.is_critical_only)
    };
    // A silenced problem explains no other one, because the silence may be that of another stack.
    let is_heard = |problem: &&Problem| find_silence(state, problem, now).is_none();
    let selected: Vec<&Problem> = problems.iter().filter(is_selected).filter(is_heard).collect();
    let ids: BTreeSet<&str> = selected.iter().map(|problem| problem.id.as_str()).collect();
    let find_open = |id: &str| target.reported.get(id).filter(|record| record.ended.is_none());
    let mut room = MAX_REPORTED.saturating_sub(target.reported.len());
    let mut due = Vec::new();
    for problem in selected {
        let cause = problem.cause.as_str();
        // After the end of their cause, consequences get some time to end, too.
        let is_explained =
            !cause.is_empty() && (ids.contains(cause) || find_open(cause).is_some() || has_ended(cause));
        let is_known =
            find_open(&problem.id).is_some_and(|record| record.is_critical || !is_critical(problem));
        let needs_room = !problem.stack.is_empty() && !target.reported.contains_key(&problem.id);
        let is_quiet = is_explained || is_known || !problem.planned.is_empty() || needs_room && room == 0;
        if !is_quiet {
            room -= usize::from(needs_room);
            due.push(problem);
        }
    }
    due
}

/// Removes problems that have ended long ago, and those of stacks that the target no longer gets.
fn forget_problems(target: &Target, Situation { rights, now, .. }: Situation<'_>) -> Option<TargetUpdate> {
    let old = target.reported.iter().filter(|(_, record)| {
        record.ended.is_some_and(|at| now.duration_since(at) >= RETURN_TIME)
            || !selects_stack(target, rights, &record.stack)
    });
    let reported: Vec<_> = old.take(MAX_CHANGES).map(|(id, _)| (id.clone(), None)).collect();
    (!reported.is_empty()).then(|| TargetUpdate { reported, ..TargetUpdate::default() })
}
