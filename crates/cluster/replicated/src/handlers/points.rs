//! The steps of restore points, and what other commands mean for them.
//!
//! * `planning`: the point of a new release; `reach`: whose data the new images can change; `coverage`: that
//!   data; `application`: its services, and who else can write; `newcomers`: what new services mean for it
//! * `removals`: the release that records the removal of a stack
//! * `steps`: the command with which the leader records the end of a step

pub(crate) mod application;
pub(crate) mod coverage;
pub(crate) mod newcomers;
pub(crate) mod planning;
mod reach;
mod removals;
pub(super) mod steps;

pub use application::{find_lost_task, find_outsider, is_entry, is_server};
pub use coverage::{MAX_HOST_PATH_BYTES, MAX_PROJECT_PATH_BYTES};
pub use reach::list_users;
pub(super) use removals::record_removals;

use super::rules::EventsResult;
use crate::{
    command::{Command, Rollback},
    event::Event,
    replay,
    state::{Rejection, State},
};
use std::sync::Arc;
use wharf_model::{DesiredState, PointStep, ReleaseOrigin, ReleaseOutcome, RestorePoint, ServiceName, Stack};

/// Adds to the `events` of any command what they mean for points. So no way of changing a stack lacks them.
pub(super) fn complete_events(state: &State, command: &Command, mut events: Vec<Event>) -> EventsResult {
    let rollback = match command {
        Command::RollBack { rollback } => Some(&**rollback),
        Command::JudgeCanary { rollback, .. } => rollback.as_deref(),
        _ => None,
    };
    let is_declined = take_skip_hints(&mut events);
    let mut changed = Vec::new();
    let mut may_add_outsider = false;
    for event in &events {
        let (Event::ReleaseBegan { stack, .. } | Event::StackRemoved { stack }) = event else {
            may_add_outsider |= matches!(
                event,
                Event::ServiceCreated { .. }
                    | Event::TaskConnected { .. }
                    | Event::ServiceSwitched { stop: None, .. }
            );
            continue;
        };
        let is_release = matches!(event, Event::ReleaseBegan { .. });
        match state.stack(stack).map_or(Ok(()), |stack| check_not_returning(stack, is_release)) {
            // The leader plans its own rollbacks again.
            Err(_) if rollback.is_some_and(|rollback| rollback.failure.is_some()) => return Ok(Vec::new()),
            result => result?,
        }
        may_add_outsider = true;
        changed.extend(is_release.then(|| stack.clone()));
    }
    for name in &changed {
        let added = derive_release(state, name, &events, rollback, is_declined);
        events.extend(added);
    }
    if may_add_outsider {
        let noted = note_outsiders(state, &events);
        events.extend(noted);
    }
    Ok(events)
}

/// Removes the wish to go without a point from the new specs, because it concerns only this release. Returns
/// whether there was one.
fn take_skip_hints(events: &mut [Event]) -> bool {
    let mut is_declined = false;
    for event in events {
        if let Event::ServiceCreated { spec, .. } | Event::ServiceUpdated { spec, .. } = event
            && spec.rollback_hints.skips_point
        {
            Arc::make_mut(spec).rollback_hints.skips_point = false;
            is_declined = true;
        }
    }
    is_declined
}

/// Rejects a release while the stack's specs are those of a return, and its data is not yet. A removal only
/// has to wait while the data is half replaced.
fn check_not_returning(stack: &Stack, is_release: bool) -> Result<(), Rejection> {
    let is_returning = stack.find_last_point().is_some_and(|(_, point)| {
        let is_unfinished = point.is_in_progress() && point.holds_versions();
        point.restores.is_some() && (point.step == PointStep::Replacing || (is_release && is_unfinished))
    });
    if is_returning {
        let name = &stack.name;
        return Err(Rejection::Precondition(format!(
            "stack {name} is getting the data of a restore point back; try again when that has ended: wharf \
             rollout history {name}"
        )));
    }
    Ok(())
}

/// Returns the events that end the steps of the previous release, and give the new one its point. `state` is
/// from before the `events`.
fn derive_release(
    state: &State,
    name: &str,
    events: &[Event],
    rollback: Option<&Rollback>,
    is_declined: bool,
) -> Vec<Event> {
    let mut added = Vec::new();
    let mut inherited = None;
    if let Some(stack) = state.stack(name)
        && let Some((release, point)) = stack.find_last_point()
    {
        let step = if point.holds_versions() {
            inherited = Some(point);
            added.extend(stop_prepared_tasks(state, stack, point));
            Some(PointStep::Cancelled)
        } else {
            point.is_in_progress().then_some(PointStep::Open)
        };
        let ended = step.map(|step| RestorePoint { step, since: state.now(), ..point.clone() });
        added.extend(ended.map(|ended| create_event(stack, release.number, ended)));
    }
    let source = rollback.and_then(|rollback| rollback.restores);
    if source.is_none() && inherited.is_none() && !planning::may_change_image(state, name, events) {
        return added;
    }
    let after = state.with_events(events);
    if let Some(stack) = after.stack(name)
        && let Some(release) = stack.releases.last()
    {
        let first = inherited.map_or_else(|| removals::find_first_unseen(stack), |point| point.first);
        let plan = planning::Plan { before: state, state: &after, stack, release, inherited, first };
        let point = match source {
            Some(source) => plan.plan_return(source),
            // After a failure, the way back must not wait. It is only taken if it is no risk for the data.
            None if release.origin == ReleaseOrigin::Rollback && inherited.is_none() => None,
            None => replay::points::plan_update(plan, is_declined),
        };
        let failed_return = inherited.filter(|earlier| {
            earlier.is_automatic() && !earlier.failure.is_empty() && release.origin == ReleaseOrigin::Rollback
        });
        match (point, failed_return) {
            (Some(point), _) => added.push(create_event(stack, release.number, point)),
            (None, Some(failed)) => added.extend(inherit_failure(state, stack, release.number, failed)),
            (None, None) => {}
        }
    }
    added
}

/// Fails the release that takes a failed automatic return back, because it has the version that has failed.
/// Only a point keeps that outcome whatever the tasks do, so the release gets one without data.
fn inherit_failure(state: &State, stack: &Stack, number: u64, failed: &RestorePoint) -> [Event; 2] {
    let point = RestorePoint {
        name: format!("{}-back", failed.name),
        first: number,
        step: PointStep::Cancelled,
        since: state.now(),
        failure: failed.failure.clone(),
        ..RestorePoint::default()
    };
    let ended = Event::ReleaseEnded {
        stack: stack.name.as_str().into(),
        number,
        outcome: ReleaseOutcome::Failed,
        reason: failed.failure.clone(),
    };
    [create_event(stack, number, point), ended]
}

/// Ends the tasks that wait for a point. They may have got their nodes before their dependencies were ready.
fn stop_prepared_tasks(state: &State, stack: &Stack, point: &RestorePoint) -> Vec<Event> {
    let mut tasks = Vec::new();
    for (name, held) in &point.services {
        let Some(service) = state.service_named(&ServiceName::new(&stack.name, name)) else { continue };
        let prepared = state.tasks_of(service.id).filter(|task| {
            task.is_wanted()
                && task.desired == DesiredState::Ready
                && held.versions.contains(&task.template_version)
        });
        // A job's task that was only stopped would count as an attempt.
        let desired = if service.spec.mode.is_job() { DesiredState::Remove } else { DesiredState::Shutdown };
        tasks.extend(prepared.map(|task| (task.id, desired)));
    }
    super::tasks::set_desired(&tasks).derive_events(state).unwrap_or_default()
}

/// Returns the events that record who has got access to an application whose data may still return by itself.
/// A single container may be gone again, or a started service stopped again, when the update fails.
fn note_outsiders(state: &State, events: &[Event]) -> Vec<Event> {
    let is_guarded = |point: &RestorePoint| {
        point.is_quiet && point.is_in_progress() && point.restores.is_none() && point.obstacle.is_none()
    };
    let guarded =
        state.stacks().filter(|stack| stack.find_last_point().is_some_and(|(_, point)| is_guarded(point)));
    let guarded = Vec::from_iter(guarded);
    if guarded.is_empty() {
        return Vec::new();
    }
    let after = state.with_events(events);
    let noted = guarded.into_iter().filter_map(|stack| {
        let stack = after.stack(&stack.name)?;
        let (release, point) = stack.find_last_point().filter(|(_, point)| is_guarded(point))?;
        let obstacle = Some(application::find_other_writer(&after, stack, point)?);
        Some(create_event(stack, release.number, RestorePoint { obstacle, ..point.clone() }))
    });
    noted.collect()
}

fn create_event(stack: &Stack, number: u64, point: RestorePoint) -> Event {
    Event::PointChanged { stack: stack.name.as_str().into(), number, point: Arc::new(point) }
}
