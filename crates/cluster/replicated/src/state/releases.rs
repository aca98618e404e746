//! Stores the releases of stacks, and derives the outcome of each from the progress of its services.

use super::{
    ReconcileQueue, State,
    domain::{Domain, change, get_mut},
    history::Content,
    release_limit,
};
use crate::{command::ProgressReport, event::Event, replay};
use std::sync::Arc;
use wharf_model::{
    Acceptance, Progress, Release, ReleaseOrigin, ReleaseOutcome, RestorePoint, Service, ServiceChange,
    ServiceName, ServiceSpec, Stack, Task, ids::Timestamp,
};

impl State {
    /// Returns the listed release with which the cluster has begun the present rollback of a service.
    pub(crate) fn find_rollback_release(&self, service: &Service) -> Option<&Release> {
        let mut changes = self.stack(&service.name.stack)?.list_changes(&service.name.service);
        let started = service.rollout.as_ref()?.started;
        let found = changes
            .find(|(release, _)| release.origin == ReleaseOrigin::Rollback && release.created == started);
        found.map(|(release, _)| release)
    }

    /// Returns whether the cluster has rolled a service back, and no user has reacted to that yet.
    #[must_use]
    pub fn awaits_acceptance(&self, service: &Service) -> bool {
        let Some(rollout) = service.rollout.as_ref().filter(|rollout| rollout.is_automatic) else {
            return false;
        };
        let stored = self.find_rollback_release(service).and_then(|release| release.acceptance);
        stored.map_or_else(
            || replay::acceptance::is_awaited(self, service, rollout),
            |answer| answer == Acceptance::Awaited,
        )
    }

    /// Returns the spec that a release gave a service; `None` if it has removed the service.
    #[must_use]
    pub fn find_released_spec(&self, stack: &Stack, number: u64, name: &str) -> Option<ServiceSpec> {
        let mode = stack.release(number)?.services.get(name)?.mode?;
        let next = stack.list_changes(name).take_while(|(release, _)| release.number > number).last();
        let spec = match next {
            Some((_, change)) => change.before.as_ref()?,
            None => &self.service_named(&ServiceName::new(&stack.name, name))?.spec,
        };
        Some(ServiceSpec { mode, ..(**spec).clone() })
    }

    /// Returns the specs that the services of all stacks have in earlier releases.
    pub fn list_earlier_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.stacks.values().flat_map(|stack| stack.list_earlier_specs())
    }

    /// Returns whether a task that was created with this image at `since` or later may have started, or may
    /// start at any moment.
    pub fn may_have_run(&self, service: &Service, image: &str, since: Timestamp) -> bool {
        let has_image =
            |task: &Task| self.template_of(task).is_some_and(|found| found.container.image == image);
        // A task that waits for a point is only prepared, also if it has been stopped since.
        let stack = self.stack(&service.name.stack);
        let is_waiting = |task: &Task| {
            self.awaits_point(service)
                && self.is_held_back(service, task.template_version)
                && stack
                    .and_then(|stack| stack.release(stack.find_last_point()?.1.first))
                    .is_some_and(|first| task.created >= first.created)
        };
        self.tasks_of(service.id).any(|task| {
            task.created >= since
                && task.node.is_some()
                && !task.status.never_started
                && has_image(task)
                && !is_waiting(task)
        })
    }

    /// Returns whether a service is in a release that has no verdict on it yet.
    pub fn awaits_verdict(&self, service: &Service) -> bool {
        self.stack(&service.name.stack).is_some_and(|stack| {
            stack.list_watched_changes(&service.name.service).any(|(_, change)| change.is_pending())
        })
    }
}

/// Records the user who has asked for the release that `events` have begun, or whose build has failed.
pub(super) fn record_author(state: &mut State, events: &[Event], user: &str) {
    for event in events {
        if let Event::ReleaseBegan { stack, release } = event {
            edit_release(state, stack, release.number, |stored| user.clone_into(&mut stored.author));
        }
        if let Event::BuildReported { stack, .. } = event
            && let Some(build) =
                get_mut(&mut state.stacks, stack).and_then(|stack| stack.failed_build.as_mut())
        {
            user.clone_into(&mut Arc::make_mut(build).author);
        }
    }
}

pub(super) fn edit_release(
    state: &mut State,
    stack: &Arc<str>,
    number: u64,
    edit: impl FnOnce(&mut Release),
) {
    change(state.find_stack_records(stack), stack, |stack| {
        if let Some(release) = stack.releases.iter_mut().find(|release| release.number == number) {
            edit(Arc::make_mut(release));
        }
    });
}

/// Adds a release. Its services still have their earlier specs.
fn begin(state: &mut State, name: &Arc<str>, release: &Release) {
    let Some(stack) = state.stack(name) else { return };
    let mut releases = stack.releases.clone();
    for earlier in releases.iter_mut().filter(|earlier| earlier.is_watched()) {
        supersede(state, name, earlier, release);
    }
    let mut release = release.clone();
    settle(&mut release, state.now);
    releases.push(Arc::new(release));
    release_limit::enforce(state, stack, &mut releases);
    if let Some(stack) = get_mut(&mut state.stacks, name) {
        stack.releases = releases;
    }
}

/// Ends the judging of the services of `earlier` whose tasks `next` replaces.
fn supersede(state: &State, stack: &str, earlier: &mut Arc<Release>, next: &Release) {
    let mut is_changed = false;
    for (name, _) in next.services.iter().filter(|(_, change)| change.replaces_tasks) {
        let Some(replaced) = earlier.services.get(name) else { continue };
        if replaced.progress == Progress::Done || replaced.is_superseded {
            continue;
        }
        // A task that has a node may still start, and nobody would record that.
        let may_have_run = state.service_named(&ServiceName::new(stack, name)).is_some_and(|service| {
            state.may_have_run(service, &service.spec.template.container.image, earlier.created)
        });
        let progress =
            if may_have_run { replaced.progress.max(Progress::Started) } else { replaced.progress };
        let replaced = ServiceChange { progress, is_superseded: true, ..replaced.clone() };
        Arc::make_mut(earlier).services.insert(name.clone(), replaced);
        is_changed = true;
    }
    if is_changed {
        settle(Arc::make_mut(earlier), state.now);
    }
}

fn record_progress(state: &mut State, stack: &Arc<str>, reports: &[ProgressReport]) {
    let now = state.now;
    let Some(stack) = get_mut(&mut state.stacks, stack) else { return };
    let is_reported = |release: &Release| reports.iter().any(|report| report.release == release.number);
    for release in stack.releases.iter_mut().filter(|release| is_reported(release)).map(Arc::make_mut) {
        for report in reports {
            if report.release == release.number
                && let Some(change) = release.services.get_mut(&report.service)
            {
                change.progress = report.progress;
                change.task = report.task;
            }
        }
        settle(release, now);
    }
}

/// Gives a release the outcome that follows from the progress of its services.
pub(super) fn settle(release: &mut Release, now: Timestamp) {
    let changes = || release.services.values();
    let point = release.point.as_deref();
    let has_failed_point = point.is_some_and(|point| !point.failure.is_empty());
    let outcome = if has_failed_point || changes().any(|change| change.progress == Progress::Failed) {
        ReleaseOutcome::Failed
    } else if changes().any(ServiceChange::is_pending) || point.is_some_and(RestorePoint::is_in_progress) {
        ReleaseOutcome::Open
    } else if changes().any(|change| change.is_superseded) {
        ReleaseOutcome::Superseded
    } else {
        ReleaseOutcome::Good
    };
    if outcome != release.outcome {
        release.outcome = outcome;
        release.since = now;
        release.reason.clear();
    }
}

/// Events about releases.
pub(crate) struct Releases;

impl Domain for Releases {
    fn apply(&self, state: &mut State, event: &Event) {
        let now = state.now;
        match event {
            Event::ReleaseBegan { stack, release } => {
                begin(state, stack, release);
                if matches!(release.origin, ReleaseOrigin::Apply | ReleaseOrigin::Commit) {
                    change(&mut state.stacks, stack, |stack| stack.failed_build = None);
                }
            }
            Event::BuildReported { stack, failure } => {
                change(&mut state.stacks, stack, |stack| stack.failed_build.clone_from(failure));
            }
            Event::ReleaseProgressed { stack, reports } => record_progress(state, stack, reports),
            Event::ReleaseEnded { stack, number, outcome, reason } => {
                edit_release(state, stack, *number, |release| {
                    release.outcome = *outcome;
                    release.since = now;
                    release.reason.clone_from(reason);
                });
            }
            Event::ReleaseAccepted { stack, number } => {
                edit_release(state, stack, *number, |release| release.acceptance = Some(Acceptance::Given));
            }
            _ => {}
        }
    }

    fn describe(&self, _: &State, event: &Event) -> Option<Content> {
        let Event::BuildReported { stack, failure: Some(build) } = event else { return None };
        Some(Content::new("stack", stack, "build failed", &format!("service {}", build.service)))
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        let mut add = |stack: &str, name: &str| {
            queue
                .services
                .extend(state.service_named(&ServiceName::new(stack, name)).map(|service| service.id));
        };
        match event {
            // The release may change what the services of earlier ones have to reach, such as the end of a
            // run.
            Event::ReleaseBegan { stack, .. } => {
                let releases = state.stack(stack).into_iter().flat_map(|stack| &stack.releases);
                for release in releases.filter(|release| release.is_watched()) {
                    let unproven =
                        release.services.iter().filter(|(_, change)| change.progress != Progress::Done);
                    unproven.for_each(|(name, _)| add(stack, name));
                }
            }
            Event::ReleaseProgressed { stack, reports } => {
                for report in reports {
                    add(stack, &report.service);
                }
            }
            // The rollout of a job may have waited for the verdict.
            Event::ReleaseEnded { stack, number, .. } => {
                let release = state.stack(stack).and_then(|stack| stack.release(*number));
                for name in release.into_iter().flat_map(|release| release.services.keys()) {
                    add(stack, name);
                }
            }
            _ => {}
        }
    }
}
