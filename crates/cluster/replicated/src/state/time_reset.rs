//! Sets the cluster's time back after the controllers' clocks were ahead.
//!
//! The state is rebuilt from its snapshot items, with two kinds of times changed:
//! * *Recorded times* tell when something has happened. Decisions compare them with each other, and some use
//!   them as identities. So those that are now in the future move to the milliseconds just before the new
//!   time, and keep their order. The `visit_*` functions list them.
//! * *Deadlines* keep their distance from the present.
//!
//! The audit log, and times that are compared with the clocks of machines, stay as they are.

use super::{SnapshotItem, State};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AccessValue, BackupHistory, ClusterInfo, DefaultBackups, Deployment, FormerPreview, NotifyTarget,
    ProxyRecord, Service, Source, Task, Volume, ids::Timestamp,
};

/// Callback that is called with each recorded time, and may change it.
type Visit<'a> = &'a mut dyn FnMut(&mut Timestamp);

/// Returns the state as it is after its time was set back from `from` to `to`.
pub(super) fn move_times(state: &State, from: Timestamp, to: Timestamp) -> State {
    let mut recorded = BTreeSet::new();
    for mut item in state.snapshot_items() {
        visit_records(&mut item, &mut |time| _ = recorded.insert(*time));
    }
    let replacements = plan_replacements(recorded, to);
    let mut moved = State::default();
    // Sessions of the console are dropped, because a login that began in the future would last too long.
    for mut item in state.snapshot_items().filter(|item| !matches!(item, SnapshotItem::ConsoleSession(_))) {
        visit_records(&mut item, &mut |time| *time = replacements.get(time).copied().unwrap_or(*time));
        move_deadlines(&mut item, from, to);
        moved.restore_item(item);
    }
    moved.now = to;
    moved
}

/// Returns new values for as few times as possible, so that all keep their order and none is after `to`.
///
/// The latest time becomes `to`, the one before it `to - 1`, and so on, until a time is early enough already.
/// For example, with `to` = 100, the times 50, 99, 500 and 700 become 50, 98, 99 and 100.
fn plan_replacements(recorded: BTreeSet<Timestamp>, to: Timestamp) -> BTreeMap<Timestamp, Timestamp> {
    let free_times = (0..=to.0).rev().map(Timestamp);
    recorded.into_iter().rev().zip(free_times).take_while(|(time, replacement)| time > replacement).collect()
}

fn move_deadlines(item: &mut SnapshotItem, from: Timestamp, to: Timestamp) {
    // A deadline in the future keeps its distance. A deadline that has passed remains passed.
    let move_deadline = |time: &mut Timestamp| {
        *time = if *time > from { to.plus(time.duration_since(from)) } else { to.min(*time) };
    };
    match item {
        SnapshotItem::Task(task) => {
            if let Some(hold_until) = &mut Arc::make_mut(task).hold_until {
                move_deadline(hold_until);
            }
        }
        SnapshotItem::Silence(silence) => move_deadline(&mut Arc::make_mut(silence).until),
        SnapshotItem::Volume(volume) => {
            if let Some(csi) = &mut Arc::make_mut(volume).csi {
                for refusal in Arc::make_mut(csi).refusals.values_mut() {
                    move_deadline(&mut refusal.until);
                }
            }
        }
        // The next attempt was planned with the wrong clocks, which may also have caused the failure.
        SnapshotItem::Proxy(ProxyRecord::Certificate(certificate))
            if certificate.failures + certificate.postponements > 0 =>
        {
            let certificate = Arc::make_mut(certificate);
            certificate.due = certificate.due.min(to);
        }
        _ => {}
    }
}

/// Calls `visit` for each recorded time of an item.
fn visit_records(item: &mut SnapshotItem, visit: Visit<'_>) {
    match item {
        SnapshotItem::Cluster(info) => visit_cluster(info, visit),
        SnapshotItem::Token(_, token) => visit(&mut token.created),
        SnapshotItem::Controller(controller) => visit(&mut controller.joined),
        SnapshotItem::Node(node) => {
            let node = Arc::make_mut(node);
            visit_all([&mut node.joined, &mut node.status.since], visit);
        }
        SnapshotItem::Stack(stack) | SnapshotItem::RemovedStack(stack) => {
            let stack = Arc::make_mut(stack);
            visit_all([&mut stack.created, &mut stack.updated], visit);
            visit_all(stack.failed_build.as_mut().map(|build| &mut Arc::make_mut(build).at), visit);
            for release in stack.releases.iter_mut().map(Arc::make_mut) {
                visit_all([&mut release.created, &mut release.since], visit);
                if let Some(point) = release.point.as_mut().map(Arc::make_mut) {
                    let restored = point.restores.iter_mut().map(|restored| &mut restored.taken);
                    visit_all(restored.chain(&mut point.taken).chain([&mut point.since]), visit);
                }
            }
        }
        SnapshotItem::Service(service) => visit_service(Arc::make_mut(service), visit),
        SnapshotItem::Task(task) => visit_task(Arc::make_mut(task), visit),
        SnapshotItem::File(file) => {
            let file = Arc::make_mut(file);
            visit_all([&mut file.created, &mut file.updated], visit);
        }
        SnapshotItem::FileVersion(.., version) => visit(&mut Arc::make_mut(version).created),
        SnapshotItem::Project(_, record) => visit_all(&mut record.uploaded, visit),
        SnapshotItem::Volume(volume) => visit_volume(Arc::make_mut(volume), visit),
        SnapshotItem::DeletedVolume(record) => {
            let record = Arc::make_mut(record);
            visit(&mut record.deleted);
            visit_volume(Arc::make_mut(&mut record.volume), visit);
        }
        SnapshotItem::ClusterRepository(repository) => {
            let repository = Arc::make_mut(repository);
            visit_backups(&mut repository.history, visit);
            if let DefaultBackups::On { since, .. } = &mut repository.default_backups {
                visit(since);
            }
        }
        SnapshotItem::Network(network) => visit(&mut Arc::make_mut(network).created),
        SnapshotItem::Registry(registry) => visit(&mut Arc::make_mut(registry).updated),
        SnapshotItem::Source(source) => visit_source(Arc::make_mut(source), visit),
        SnapshotItem::Access(record) => {
            let record = Arc::make_mut(record);
            visit_all([&mut record.created, &mut record.updated], visit);
            if let AccessValue::Account(account) = &mut record.value {
                visit_all(account.secret.iter_mut().flat_map(|secret| &mut secret.issued), visit);
            }
        }
        SnapshotItem::RemovedAccount(account) => {
            let account = Arc::make_mut(account);
            visit(&mut account.removed);
            visit_all(account.login.iter_mut().flat_map(|login| &mut login.issued), visit);
        }
        SnapshotItem::Target(target) => visit_target(Arc::make_mut(target), visit),
        SnapshotItem::Holder(holder) => {
            let holder = Arc::make_mut(holder);
            visit(&mut holder.created);
            visit_all(holder.used.iter_mut().map(|(time, _)| time).chain(&mut holder.revoked), visit);
        }
        SnapshotItem::Record(record) => visit(&mut record.at),
        SnapshotItem::Response(_, at, _) => visit(at),
        _ => {}
    }
}

/// Calls `visit` for each of `times`, which may also be an optional time.
fn visit_all<'a>(times: impl IntoIterator<Item = &'a mut Timestamp>, visit: Visit<'_>) {
    times.into_iter().for_each(visit);
}

/// The times of restores stay, because they are part of the names of backups.
fn visit_cluster(info: &mut ClusterInfo, visit: Visit<'_>) {
    visit(&mut info.created);
    visit_all(info.rotation.iter_mut().map(|rotation| &mut rotation.started), visit);
    visit_all(info.locked_out.values_mut().flat_map(BTreeMap::values_mut), visit);
}

fn visit_service(service: &mut Service, visit: Visit<'_>) {
    visit_all([&mut service.created, &mut service.updated, &mut service.handled_until], visit);
    visit_all(&mut service.change.skipped_since, visit);
    visit_all(service.stop.iter_mut().map(|stop| &mut stop.since), visit);
    for (version, mut template) in service.templates.clone() {
        visit(&mut template.created);
        service.templates.insert(version, template);
    }
    if let Some(rollout) = &mut service.rollout {
        visit_all([&mut rollout.started, &mut rollout.since], visit);
    }
    for run in &mut service.executions {
        visit_all([&mut run.started, &mut run.since].into_iter().chain(&mut run.due), visit);
    }
    visit_all(Arc::make_mut(&mut service.scaling).changes.iter_mut().map(|change| &mut change.at), visit);
    let images = Arc::make_mut(&mut service.image_history);
    visit(&mut images.checked);
    visit_all(images.candidates.iter_mut().map(|candidate| &mut candidate.seen), visit);
    visit_all(images.installed.iter_mut().map(|installed| &mut installed.at), visit);
    for setback in images.unanswered.iter_mut().chain(&mut images.postponed) {
        visit_all([&mut setback.since, &mut setback.at], visit);
    }
}

/// The times at which the task's program started and ended stay, because they come from its node's clock.
fn visit_task(task: &mut Task, visit: Visit<'_>) {
    visit_all([&mut task.created, &mut task.stopping, &mut task.status.since], visit);
    visit_all(&mut task.status.running, visit);
}

fn visit_volume(volume: &mut Volume, visit: Visit<'_>) {
    visit(&mut volume.created);
    visit_backups(&mut volume.backups, visit);
    if let Some(standby) = volume.standby.as_mut().map(Arc::make_mut) {
        visit(&mut standby.since);
        if let Some(delay) = &mut standby.delay {
            visit_all([&mut delay.recorded].into_iter().chain(&mut delay.copied), visit);
        }
    }
    for failover in volume.standby_history.failovers.iter_mut().map(Arc::make_mut) {
        visit_all([&mut failover.at, &mut failover.copied], visit);
    }
    if let Some(csi) = volume.csi.as_mut().map(Arc::make_mut) {
        visit_all(csi.attachments.values_mut().map(|attachment| &mut attachment.last_used), visit);
        visit_all(csi.copies.values_mut().map(|copy| &mut copy.created), visit);
    }
}

fn visit_backups(backups: &mut BackupHistory, visit: Visit<'_>) {
    visit(&mut backups.handled_until);
    visit_all(&mut backups.own_schedule_ended, visit);
    visit_all(backups.last_good.iter_mut().chain(&mut backups.failure).map(|result| &mut result.at), visit);
    visit_all(backups.check.iter_mut().map(|check| &mut check.at), visit);
}

fn visit_source(source: &mut Source, visit: Visit<'_>) {
    visit(&mut source.created);
    visit_all(source.error.iter_mut().map(|error| &mut error.since), visit);
    for FormerPreview::Kept(time) | FormerPreview::Expired(time) in source.former_previews.values_mut() {
        visit(time);
    }
    for stack in source.stacks.values_mut().map(Arc::make_mut) {
        visit_all(
            stack.trial.iter_mut().map(|trial| &mut trial.since).chain(&mut stack.stack_created),
            visit,
        );
        for deployment in stack.deployments.iter_mut().chain(&mut stack.running) {
            let Deployment { created, applied, since, .. } = Arc::make_mut(deployment);
            visit_all([created, since].into_iter().chain(applied), visit);
        }
    }
}

fn visit_target(target: &mut NotifyTarget, visit: Visit<'_>) {
    visit_all(&mut target.failing_since, visit);
    for (id, mut problem) in target.reported.clone() {
        visit_all([&mut problem.since].into_iter().chain(&mut problem.ended), visit);
        target.reported.insert(id, problem);
    }
    for (name, mut time) in target.deployed.clone() {
        visit(&mut time);
        target.deployed.insert(name, time);
    }
    visit_all(target.sent.iter_mut().map(|message| &mut Arc::make_mut(message).at), visit);
    visit_all(target.waiting.iter_mut().map(|message| &mut Arc::make_mut(message).at), visit);
}
