//! Decides whether data returns by itself, and plans returns.

use super::{preview_point, work::is_busy};
use crate::releases::{failures::check_automatic_rights, plan::plan_rollback, targets::Scope};
use std::collections::BTreeSet;
use wharf_model::{
    Acceptance, DataId, FileKind, NodeState, PointData, PointStep, Progress, Release, ReleaseOrigin,
    ReleaseOutcome, RestorePoint, ReturnObstacle, Service, ServiceName, Stack,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    command::{Command, Failure, Rollback},
    handlers::{derive_events, find_lost_task, find_outsider, list_users},
    state::{Rejection, ReturnScope, State},
};

/// Return that a user can confirm.
#[derive(Clone, Debug, PartialEq)]
pub struct ReturnPlan {
    /// Content of the command `RollBack`.
    pub rollback: Rollback,
    /// Number of the release whose specs the stack gets.
    pub to: u64,
    /// Time of the data. Later writes are set aside.
    pub taken: Timestamp,
    /// Data that returns.
    pub data: BTreeSet<DataId>,
    /// Services whose later writes are set aside, by their names within the stack.
    pub losers: BTreeSet<String>,
    /// Data that stays as it is, although a later version may have migrated it. The user has to accept that.
    pub left: BTreeSet<DataId>,
    /// Data of other applications, which stays as it is.
    pub spared: BTreeSet<DataId>,
    /// Secrets that have another value than at the point. A database then has the earlier password again.
    pub changed_secrets: BTreeSet<String>,
}

/// Failed update whose data has not returned, but can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnOffer {
    /// Number of the release that has failed.
    pub release: u64,
    /// Time of the point to which `wharf rollout undo STACK --with-data` leads.
    pub taken: Timestamp,
    /// Reason why the data has not returned by itself; `None` if that was tried, and has failed.
    pub obstacle: Option<ReturnObstacle>,
    /// See [`ReturnPlan::left`].
    pub left: BTreeSet<DataId>,
}

/// Returns why the data of an update's point will not return by itself. A node that is down or a stop only
/// delays that.
pub(super) fn find_obstacle(state: &State, stack: &Stack, point: &RestorePoint) -> Option<ReturnObstacle> {
    if point.obstacle.is_some() {
        return point.obstacle.clone();
    }
    if point.step != PointStep::Starting && !planted_bugs::is_active(Bug::OpenPointReturns) {
        return Some(ReturnObstacle::ClientsAdmitted);
    }
    let moved = point.list_own_data().find(|entry| !state.is_in_place(entry) || is_busy(state, &entry.data));
    (moved.map(|entry| ReturnObstacle::Moved(entry.data.clone())))
        .or_else(|| find_outsider(state, stack, point).map(ReturnObstacle::Outsider))
}

/// Returns the return that follows the failure of a service, if it loses no confirmed write.
pub(in crate::releases) fn plan_automatic_return(
    state: &State,
    service: &Service,
    message: &str,
) -> Option<Rollback> {
    let stack = state.stack(&service.name.stack)?;
    let name = &*service.name.service;
    let (release, point) = stack.find_last_point()?;
    let is_possible = point.is_kept()
        && point.restores.is_none()
        && point.services.contains_key(name)
        && find_obstacle(state, stack, point).is_none();
    // If no new task has got a node, the data is as it was.
    let is_touched = point.services.keys().any(|name| {
        let service = state.service_named(&ServiceName::new(&stack.name, name));
        service.is_some_and(|service| {
            state.tasks_of(service.id).any(|task| task.node.is_some() && Some(task.created) >= point.taken)
        })
    });
    if !is_possible || !is_touched {
        return None;
    }
    let failure = Failure { service: name.to_owned(), message: message.to_owned() };
    let releases = list_releases_since(stack, point.first);
    let returned = state.find_return_scope(stack, release.number);
    let scope = create_scope(state, stack, &releases, Some(&returned));
    let (mut rollback, _) = plan_rollback(scope, /* chosen */ None, Some(&failure)).ok()?;
    check_members_return(returned.members.iter().copied(), &rollback).ok()?;
    check_automatic_rights(scope, &mut rollback, &service.name).ok()?;
    Some(rollback)
}

/// Returns the command that takes back the releases whose point has failed. If that is not possible, their
/// updates pause, and the present versions go on. Returns `None` once they have paused.
pub(super) fn plan_take_back(state: &State, stack: &Stack, point: &RestorePoint) -> Option<Command> {
    let services = point.services.keys();
    let service = services
        .filter_map(|name| state.service_named(&ServiceName::new(&stack.name, name)))
        .find(|service| state.awaits_verdict(service))?;
    let failure = Failure { service: service.name.service.to_string(), message: point.failure.clone() };
    let releases = list_releases_since(stack, point.first);
    let scope = create_scope(state, stack, &releases, /* returned */ None);
    let rollback =
        plan_rollback(scope, /* chosen */ None, Some(&failure)).ok().and_then(|(mut rollback, _)| {
            // A service that stays would need another point.
            check_members_return(point.list_members().map(String::as_str), &rollback).ok()?;
            check_automatic_rights(scope, &mut rollback, &service.name).ok()?;
            Some(Command::RollBack { rollback: Box::new(rollback) })
        });
    let is_effective =
        |command: &Command| derive_events(state, command).is_ok_and(|events| !events.is_empty());
    Some(rollback.filter(is_effective).unwrap_or(Command::FailRelease {
        service: service.id,
        version: service.version,
        message: failure.message,
        pauses: true,
        lacks_earlier_version: false,
    }))
}

fn list_releases_since(stack: &Stack, first: u64) -> BTreeSet<u64> {
    stack.releases.iter().map(|release| release.number).filter(|number| *number >= first).collect()
}

fn create_scope<'a>(
    state: &'a State,
    stack: &'a Stack,
    releases: &'a BTreeSet<u64>,
    returned: Option<&'a ReturnScope<'a>>,
) -> Scope<'a> {
    Scope { state, stack, releases, subject: None, forces_subject: false, returned }
}

/// Checks that no service of the application keeps a later version, which would run on the earlier data.
fn check_members_return<'a>(
    mut members: impl Iterator<Item = &'a str>,
    rollback: &Rollback,
) -> Result<(), Rejection> {
    match members.find_map(|name| Some((name, rollback.kept.get(name)?))) {
        Some((name, reason)) => Err(Rejection::Precondition(format!(
            "the data of stack {} cannot return without the earlier version of {name}, which stays because \
             {reason}",
            rollback.spec.name
        ))),
        None => Ok(()),
    }
}

/// Returns data among `entries` that a task of another stack or a single container mounts.
pub(super) fn find_foreign_user<'a>(
    state: &State,
    stack: &Stack,
    mut entries: impl Iterator<Item = &'a PointData>,
) -> Option<&'a DataId> {
    let found = entries.find(|entry| {
        let tasks = state.find_load(entry.node).into_iter().flat_map(|load| &load.tasks);
        let mut foreign = tasks.filter_map(|task| state.task(*task)).filter(|task| {
            let service = state.service(task.service);
            !task.is_final() && service.is_some_and(|own| own.is_run() || *own.name.stack != *stack.name)
        });
        foreign.any(|task| {
            // Tools for metrics and backups read whole trees of the host, and must not prevent a return.
            let mut mounts = state.list_task_data(task).into_iter();
            mounts.any(|own| {
                own.data == entry.data || (own.is_writable && state.is_same_data(&own.data, &entry.data))
            })
        })
    });
    found.map(|entry| &entry.data)
}

/// Returns the point to which a stack returns by default: the newest one whose data no failed update has had.
fn find_default_point(stack: &Stack) -> Option<(&Release, &RestorePoint)> {
    let kept = || stack.list_points().filter(|(_, point)| point.is_kept());
    kept().find(|(_, point)| !point.follows_failure).or_else(|| kept().last())
}

/// Returns the offer for a stack whose last update has failed after it had started on the data.
#[must_use]
pub fn find_return_offer(state: &State, stack: &Stack) -> Option<ReturnOffer> {
    let (release, last) = stack.list_points().find(|(_, point)| point.is_kept())?;
    last.list_own_data().find(|entry| state.may_be_written(&entry.data))?;
    let has_failed = matches!(release.outcome, ReleaseOutcome::Failed | ReleaseOutcome::RolledBack);
    let has_started = release.services.values().any(|change| change.progress != Progress::Waiting);
    let mut later = stack.releases.iter().filter(|later| later.number > release.number);
    let is_over = later.any(|later| {
        let is_returning = later.point.as_ref().is_some_and(|point| point.is_in_progress());
        // A source accepts each of its rollbacks at once, which is no answer of a person.
        let is_accepted = later.acceptance == Some(Acceptance::Given) && release.commit.is_none();
        let is_update = !later.origin.is_return() && later.origin != ReleaseOrigin::Removal;
        is_returning || is_accepted || (later.outcome == ReleaseOutcome::Good && is_update)
    });
    if !has_failed || !has_started || is_over || last.restores.is_some() || last.is_in_progress() {
        return None;
    }
    let (source, point) = find_default_point(stack)?;
    let was_tried = stack.list_points().any(|(_, other)| {
        other.is_automatic() && other.restores.as_ref().is_some_and(|from| from.release == release.number)
    });
    let obstacle = if was_tried { None } else { find_obstacle(state, stack, last) };
    let taken = find_time_if_in_place(state, stack, source, point)?;
    let mut left = state.find_return_scope(stack, source.number).left;
    left.retain(|data| state.may_be_written(data));
    Some(ReturnOffer { release: release.number, taken, obstacle, left: left.into_iter().cloned().collect() })
}

/// Plans the return of a stack to the release `to`, with the data that it had before the next update. By
/// default, it takes back the last update or return that has a point.
///
/// # Errors
/// When there is no such point, or the stack cannot return to it.
pub fn plan_return(state: &State, name: &str, to: Option<u64>) -> Result<ReturnPlan, Rejection> {
    let stack = state.stack(name).ok_or_else(|| Rejection::missing("stack", name))?;
    let (release, point) = choose_point(stack, to)?;
    let returned = state.find_return_scope(stack, release.number);
    check_data(state, stack, point, &returned.data)?;
    let is_default = to.is_none();
    let to = to.unwrap_or_else(|| stack.find_point_number(point));
    // Before the first release, which is 0 here, the stack had no services.
    let taken =
        point.taken.filter(|_| to == 0 || stack.release(to).is_some()).ok_or_else(|| lack_point(name))?;
    if is_default {
        check_default(state, stack, release, to)?;
    }
    let releases = list_releases_since(stack, to + 1);
    let scope = create_scope(state, stack, &releases, Some(&returned));
    let (rollback, _) = plan_rollback(scope, /* chosen */ None, /* failure */ None)?;
    check_members_return(returned.members.iter().copied(), &rollback)?;
    // Without the steps of a point, the earlier images would start on the present data.
    if preview_point(state, &Command::RollBack { rollback: Box::new(rollback.clone()) })
        .is_none_or(|own| own.restores.is_none())
    {
        return Err(Rejection::Precondition(format!(
            "stack {name} cannot return to release {to} with its data now; to see its releases: wharf rollout \
             history {name}"
        )));
    }
    let data = BTreeSet::from_iter(returned.data.iter().map(|entry| entry.data.clone()));
    let spared = point.data.iter().map(|entry| entry.data.clone()).filter(|other| !data.contains(other));
    Ok(ReturnPlan {
        to,
        taken,
        losers: list_losers(state, stack, &data),
        left: list_left_data(state, &returned, &rollback),
        spared: spared.collect(),
        changed_secrets: list_changed_secrets(state, stack, &returned, &rollback),
        data,
        rollback,
    })
}

/// Returns the services that write to some data, themselves or through others.
fn list_losers(state: &State, stack: &Stack, data: &BTreeSet<DataId>) -> BTreeSet<String> {
    let writers = state.services_of(&stack.name).filter(|service| {
        let own = state.list_writable_data(&service.name, &service.spec, &[&service.spec]);
        own.keys().any(|own| data.contains(own))
    });
    let writers = writers.map(|service| &*service.name.service).collect();
    list_users(state, &stack.name, &writers).into_iter().map(str::to_owned).collect()
}

/// Returns the written data that a return lacks, and that a service mounts afterwards.
fn list_left_data(state: &State, returned: &ReturnScope<'_>, rollback: &Rollback) -> BTreeSet<DataId> {
    let mounted = rollback.spec.services.iter().flat_map(|(name, spec)| {
        state.list_writable_data(&ServiceName::new(&rollback.spec.name, name), spec, &[spec]).into_keys()
    });
    mounted.filter(|data| returned.left.contains(data) && state.may_be_written(data)).collect()
}

/// Returns the secrets of the returning services that have another value than at the point.
fn list_changed_secrets(
    state: &State,
    stack: &Stack,
    returned: &ReturnScope<'_>,
    rollback: &Rollback,
) -> BTreeSet<String> {
    let restored = returned.members.iter().filter_map(|name| rollback.spec.services.get(*name));
    // The removal of the stack has deleted their earlier values.
    let undone = rollback.undoes.iter().filter_map(|number| stack.release(*number));
    let removed = undone.filter(|release| release.origin == ReleaseOrigin::Removal).flat_map(|release| {
        returned.members.iter().filter_map(|name| release.services.get(*name)?.before.as_deref())
    });
    let changed = restored.chain(removed).flat_map(|spec| &spec.template.container.files).filter(|file| {
        file.kind == FileKind::Secret
            && state.file(file.kind, &file.source).is_some_and(|stored| *stored.current != *file.version)
    });
    changed.map(|file| file.source.clone()).collect()
}

/// Checks that a user who has named no release can mean the point of `source`, which leads to `to`.
fn check_default(state: &State, stack: &Stack, source: &Release, to: u64) -> Result<(), Rejection> {
    let name = &stack.name;
    let later = || stack.releases.iter().filter(|later| later.number > source.number);
    // Only the last step is taken back by repeating the command.
    let takes_return_back = source.point.as_ref().is_some_and(|point| point.restores.is_some())
        && later().all(|later| later.origin == ReleaseOrigin::Restart);
    let is_undone = !source.has_failed_to_undo(to)
        && stack.release(to).is_some_and(|own| own.outcome == ReleaseOutcome::Undone);
    let reason = match later().find(|later| goes_without_point(state, stack, later)) {
        Some(later) => format!("release {} has changed an image without a restore point", later.number),
        None if is_undone && !takes_return_back => format!("release {to} was undone"),
        None => return Ok(()),
    };
    Err(Rejection::Precondition(format!(
        "stack {name}: the last restore point leads to release {to}, but {reason}. To see the releases: wharf \
         rollout history {name}; to return to that one anyway: wharf rollout undo {name} --with-data --to {to}"
    )))
}

/// Returns whether a release has let another image start without a point.
fn goes_without_point(state: &State, stack: &Stack, release: &Release) -> bool {
    if let Some(point) = &release.point {
        return point.step == PointStep::Skipped;
    }
    let removes_service = release.services.values().any(|change| change.mode.is_none());
    release.origin != ReleaseOrigin::Rollback
        && release.services.iter().any(|(name, change)| {
            // It may be a renamed service.
            let Some(before) = &change.before else { return removes_service };
            let next = stack.list_changes(name).take_while(|(own, _)| own.number > release.number).last();
            let after = match next {
                Some((_, next)) => next.before.as_ref(),
                None => state.service_named(&ServiceName::new(&stack.name, name)).map(|own| &own.spec),
            };
            after.is_some_and(|after| after.template.container.image != before.template.container.image)
        })
}

/// Returns whether a return has brought back the data from before the deployment of a commit.
#[must_use]
pub fn has_data_returned(stack: &Stack, deployment: u64) -> bool {
    stack.list_points().any(|(rollback, point)| {
        let mut commits = rollback.undoes.iter().filter_map(|number| stack.release(*number)?.commit.as_ref());
        point.is_automatic()
            && point.taken.is_some()
            && !point.holds_versions()
            && commits.any(|(_, number)| *number == deployment)
    })
}

/// Refuses an undo while the stack's data is still on its way back by itself.
///
/// # Errors
/// With what the return waits for.
pub fn check_no_automatic_return(state: &State, name: &str) -> Result<(), Rejection> {
    let Some(stack) = state.stack(name) else { return Ok(()) };
    let Some(reason) = super::explain_wait(state, stack) else { return Ok(()) };
    Err(Rejection::Precondition(format!(
        "stack {name}: the last update failed, and its rollback waits, because {reason}. It ends by itself when \
         that node is back. To see the nodes: wharf get nodes"
    )))
}

/// Returns the time of the data with which a stack can return to the release `to`.
#[must_use]
pub fn find_restorable_time(state: &State, stack: &Stack, to: u64) -> Option<Timestamp> {
    let (source, point) = choose_point(stack, Some(to)).ok()?;
    find_time_if_in_place(state, stack, source, point)
}

fn find_time_if_in_place(
    state: &State,
    stack: &Stack,
    source: &Release,
    point: &RestorePoint,
) -> Option<Timestamp> {
    let data = state.find_return_scope(stack, source.number).data;
    point.taken.filter(|_| !data.is_empty() && data.iter().all(|entry| state.is_in_place(entry)))
}

/// Returns the point that has the data of the release `number`, as a return to that release uses it.
#[must_use]
pub fn find_point_with_data(stack: &Stack, number: u64) -> Option<&RestorePoint> {
    choose_point(stack, Some(number)).ok().map(|(_, point)| point)
}

fn lack_point(name: &str) -> Rejection {
    Rejection::Precondition(format!(
        "stack {name} has no restore point for that release; to list its releases: wharf rollout history {name}"
    ))
}

fn choose_point(stack: &Stack, to: Option<u64>) -> Result<(&Release, &RestorePoint), Rejection> {
    let name = &stack.name;
    let Some(to) = to else {
        let (release, point) = find_default_point(stack).ok_or_else(|| lack_point(name))?;
        // In `wharf apply || wharf rollout undo --with-data`, nobody wants the failed version back.
        if point.is_automatic() {
            return Err(Rejection::Precondition(format!(
                "stack {name}: the last update failed, and its data has returned already, so there is nothing \
                 to undo. To choose another release: wharf rollout history {name}"
            )));
        }
        // Nor does anybody mean the good update before one that has failed without its point.
        let has_failed_early = stack.list_points().next().is_some_and(|(last, own)| {
            matches!(last.outcome, ReleaseOutcome::Failed | ReleaseOutcome::RolledBack)
                && matches!(own.step, PointStep::Failed | PointStep::Cancelled)
                && own.restores.is_none()
        });
        if has_failed_early && release.outcome == ReleaseOutcome::Good {
            return Err(Rejection::Precondition(format!(
                "stack {name}: the last update failed before it had changed any data, so there is nothing to \
                 undo. To choose another release for --to: wharf rollout history {name}"
            )));
        }
        return Ok((release, point));
    };
    // Data that a later update has had does not fit the release, even if only that one has a point.
    let later = stack.list_points().take_while(|(release, _)| release.number > to);
    let next = later.filter(|(_, point)| point.has_released_data()).last();
    let is_between = |own: &Release, point: &RestorePoint| own.number > to && own.number < point.first;
    let found = next.filter(|(_, point)| {
        let is_rollback = |own: &Release| own.origin == ReleaseOrigin::Rollback && own.undoes.contains(&to);
        (stack.release(to).is_some() || (to, point.first) == (0, 1))
            && point.is_kept()
            && point.first > to
            && !stack.releases.iter().any(|own| is_between(own, point) && is_rollback(own))
    });
    found.ok_or_else(|| lack_point(name))
}

/// Checks that the data of a return can be replaced now.
fn check_data(
    state: &State,
    stack: &Stack,
    point: &RestorePoint,
    data: &[&PointData],
) -> Result<(), Rejection> {
    let refuse = |reason: String| {
        Err(Rejection::Precondition(format!("the data of stack {} cannot return: {reason}", stack.name)))
    };
    if data.is_empty() {
        return refuse(format!(
            "the changed services have no data of their own in the restore point. To return only their images: \
             wharf rollout undo {}",
            stack.name
        ));
    }
    for entry in data {
        let (data, node) = (&entry.data, state.node_name(entry.node));
        if matches!(data, DataId::Volume(_)) && !state.has_data_of_point(entry) {
            return refuse(format!(
                "volume {data} has been removed, and its part of the restore point with it; restore a backup \
                 instead"
            ));
        }
        if !state.is_in_place(entry) {
            return refuse(format!(
                "the restore point of {data} has stayed on node {node}, which no longer has that data; restore \
                 a backup instead"
            ));
        }
        if state.node(entry.node).is_some_and(|node| node.status.state == NodeState::Down) {
            return refuse(format!("node {node}, which has {data}, is down; try again when it is back"));
        }
        if is_busy(state, data) {
            return refuse(format!("{data} is being moved or restored; try again later"));
        }
    }
    if let Some(name) = find_lost_task(state, stack, point) {
        return refuse(format!(
            "{name} may still run on a node that is down; if the machine is off: wharf node down NODE"
        ));
    }
    match find_foreign_user(state, stack, data.iter().copied()) {
        Some(data) => refuse(format!("another stack or a single container uses {data}; stop that first")),
        None => Ok(()),
    }
}
