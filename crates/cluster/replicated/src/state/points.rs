//! What a restore point in progress means for services and tasks, and the event that changes a point.

use super::{
    ReconcileQueue, State,
    domain::Domain,
    history::Content,
    releases::{edit_release, settle},
};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{
    DataId, HeldService, Mode, PointData, PointStep, Release, RestorePoint, ReturnObstacle, Service, Task,
    TaskState, TroubleCause, Volume,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};

impl State {
    /// Returns the point of the last release of a service's stack.
    fn find_point_of(&self, service: &Service) -> Option<&RestorePoint> {
        if service.is_run() {
            return None;
        }
        Some(self.stack(&service.name.stack)?.find_last_point()?.1)
    }

    /// Returns whether a step of a point wants a service to have no tasks.
    pub(super) fn is_stopped_for_point(&self, service: &Service) -> bool {
        let Some(point) = self.find_point_of(service).filter(|point| point.is_closed()) else { return false };
        let name = &*service.name.service;
        let is_waiting_writer = point.restores.is_none() && point.writers.contains(name);
        if is_waiting_writer && planted_bugs::is_active(Bug::WritersGoOn) {
            return false;
        }
        is_waiting_writer || (point.step != PointStep::Starting && point.interrupts(name))
    }

    /// Returns whether routes hold the requests for a service, and its published ports admit nobody.
    /// Connections within its stack work.
    #[must_use]
    pub fn holds_clients(&self, service: &Service) -> bool {
        self.find_point_of(service).is_some_and(|point| {
            point.is_closed()
                && point.interrupts(&service.name.service)
                && !(point.step == PointStep::Starting && planted_bugs::is_active(Bug::ClientsAdmittedEarly))
        })
    }

    /// Returns the entry of a service whose new version waits for a point.
    fn find_held_service(&self, service: &Service) -> Option<&HeldService> {
        if planted_bugs::is_active(Bug::StartedBeforePoint) {
            return None;
        }
        let point = self.find_point_of(service).filter(|point| point.holds_versions())?;
        point.services.get(&*service.name.service)
    }

    /// Returns whether the update of a service waits for a point. It prepares tasks, but stops none.
    #[must_use]
    pub fn awaits_point(&self, service: &Service) -> bool {
        self.find_held_service(service).is_some()
    }

    /// Returns whether the new tasks of a service have started without clients. Until these are admitted,
    /// nothing shows that the tasks work.
    #[must_use]
    pub fn awaits_admission(&self, service: &Service) -> bool {
        self.find_point_of(service).is_some_and(|point| {
            point.step == PointStep::Starting && point.services.contains_key(&*service.name.service)
        })
    }

    /// Returns the start of the `monitor` time of a task that has run since `running`. A program may migrate
    /// for longer than that time, so it counts from the admission of the clients that were held back.
    #[must_use]
    pub fn find_monitoring_start(&self, service: &Service, running: Timestamp) -> Timestamp {
        let admitted = self.find_point_of(service).filter(|point| {
            point.step == PointStep::Open
                && point.is_quiet
                && point.services.contains_key(&*service.name.service)
        });
        admitted.map_or(running, |point| running.max(point.since))
    }

    /// Returns whether a task has failed because of its node. A new version that has run without clients, and
    /// ended on a full disk, has probably filled it with its migration. Its data can return without a loss.
    pub fn blames_node(&self, task: &Task) -> bool {
        let has_filled_disk = || {
            let node = task.node.and_then(|node| self.node(node));
            task.status.has_started()
                && node.is_some_and(|node| node.description.trouble_cause == Some(TroubleCause::Disk))
                && self.service(task.service).is_some_and(|service| {
                    self.awaits_admission(service)
                        && self.find_point_of(service).is_some_and(|point| point.restores.is_none())
                })
        };
        task.status.node_trouble && !has_filled_disk()
    }

    /// Returns whether the tasks of a template version get a node before their dependencies are ready. Their
    /// images are then pulled before the outage. These tasks never run.
    pub fn prepares_ahead(&self, service: &Service, version: u64) -> bool {
        self.find_point_of(service).is_some_and(|point| point.is_quiet && point.step == PointStep::Preparing)
            && self.find_held_service(service).is_some_and(|held| held.versions.contains(&version))
            && service.spec.template.container.shared_namespaces.is_empty()
    }

    /// Returns whether no task of a template version may start: it waits for a point, or does not fit the
    /// data any more.
    #[must_use]
    pub fn is_held_back(&self, service: &Service, version: u64) -> bool {
        self.find_held_service(service).is_some_and(|held| held.versions.contains(&version))
            || self.is_outdated(service, version)
    }

    /// Returns whether an earlier template version does not fit the data any more.
    pub fn is_outdated(&self, service: &Service, version: u64) -> bool {
        if version == service.template_version {
            return false;
        }
        let is_older = |held: &HeldService| held.earlier.is_some_and(|earlier| earlier != version);
        if let Some(held) = self.find_held_service(service) {
            return self.is_single_writer(service) && is_older(held) && !held.versions.contains(&version);
        }
        let has_started = |task: &Arc<Task>| {
            task.template_version == service.template_version
                && task.node.is_some()
                && task.status.state >= TaskState::Starting
                && !task.status.never_started
        };
        self.has_only_current_version(service)
            || self.find_released_service(service).is_some_and(|held| {
                self.is_single_writer(service)
                    && (is_older(held) || self.tasks_of(service.id).any(has_started))
            })
    }

    /// Returns whether each version of a service gets the data of the one before it. Several replicas are
    /// updated one by one, and so have to bear each other's data.
    fn is_single_writer(&self, service: &Service) -> bool {
        matches!(service.spec.mode, Mode::Replicated { replicas: 1 })
            && service.writes_data(service.template_version)
            && !service.runs_canary()
            && self.follows_compose(service)
    }

    /// Returns the entry of a service in the point for which its last change has waited.
    fn find_released_service(&self, service: &Service) -> Option<&HeldService> {
        let stack = self.stack(&service.name.stack).filter(|_| !service.is_run())?;
        let name = &*service.name.service;
        let (last, _) = stack.list_changes(name).find(|(_, change)| change.replaces_tasks)?;
        let mut later = stack.list_points().take_while(|(release, _)| release.number >= last.number);
        later.find_map(|(_, point)| point.services.get(name).filter(|_| point.taken.is_some()))
    }

    /// Returns the version that a slot gets in place of one that is held back.
    pub fn find_fitting_version(&self, service: &Service, version: u64) -> u64 {
        if !self.is_held_back(service, version) {
            return version;
        }
        let earlier = self.find_held_service(service).and_then(|held| held.earlier);
        earlier.filter(|own| service.templates.contains_key(own)).unwrap_or(service.template_version)
    }

    /// Returns whether the other versions of a service must not start again. That is so while a quiet point
    /// starts its new version, after a return, and after the rollback of a version that never got its point.
    fn has_only_current_version(&self, service: &Service) -> bool {
        let Some(stack) = self.stack(&service.name.stack).filter(|_| !service.is_run()) else { return false };
        let name = &*service.name.service;
        let last = stack.list_changes(name).find(|(_, change)| change.replaces_tasks);
        let Some((release, _)) = last else { return false };
        let is_return = |point: &Arc<RestorePoint>| point.restores.is_some() && point.taken.is_some();
        let was_cancelled = |number: &u64| {
            let point = stack.release(*number).and_then(|undone| undone.point.as_ref());
            point.is_some_and(|point| point.step == PointStep::Cancelled && point.services.contains_key(name))
        };
        self.awaits_admission(service)
            || release.point.as_ref().is_some_and(is_return)
            || release.undoes.iter().any(was_cancelled)
    }

    /// Returns whether a return is replacing the data of a volume.
    pub(crate) fn is_being_replaced(&self, volume: &Volume) -> bool {
        let own = DataId::Volume(volume.name.clone());
        let writers = volume.data.list_writers().iter().map(|writer| &writer.service.stack);
        let mut stacks = volume.stack.iter().chain(writers).filter_map(|name| self.stack(name));
        stacks.any(|stack| {
            stack.find_last_point().is_some_and(|(_, point)| {
                point.restores.is_some()
                    && matches!(point.step, PointStep::Taking | PointStep::Replacing)
                    && point.data.iter().any(|entry| {
                        entry.data == own
                            || (volume.backups.is_stand_in && self.is_same_data(&entry.data, &own))
                    })
            })
        })
    }

    /// Returns whether tasks still get this data from the node that has its point.
    #[must_use]
    pub fn is_in_place(&self, entry: &PointData) -> bool {
        self.has_data_of_point(entry)
            && self.node(entry.node).is_some()
            && self.find_data(&entry.data).is_none_or(|record| !record.has_home() || record.is_on(entry.node))
    }
}

/// Keeps a recovered state from replacing data by itself. Its points may have been opened long ago.
pub(super) fn distrust_points(state: &mut State) {
    let in_progress = state.stacks().filter_map(|stack| {
        let (release, point) = stack.find_last_point().filter(|(_, point)| point.is_in_progress())?;
        Some((Arc::<str>::from(stack.name.as_str()), release.number, point.clone()))
    });
    for (stack, number, mut point) in Vec::from_iter(in_progress) {
        point.obstacle = Some(ReturnObstacle::Recovered);
        store(state, &stack, number, &Arc::new(point));
    }
}

fn store(state: &mut State, stack: &Arc<str>, number: u64, point: &Arc<RestorePoint>) {
    let now = state.now;
    edit_release(state, stack, number, |release: &mut Release| {
        let has_new_step = release.point.as_ref().is_none_or(|earlier| earlier.step != point.step);
        release.point = Some(point.clone());
        if has_new_step && release.is_watched() {
            settle(release, now);
        }
    });
}

/// Gives data its earlier writers back if `point` ends its replacement. Otherwise, the failed version would
/// count as its last writer, and could start on it again without a warning and without a point.
fn restore_writers(state: &mut State, stack: &str, number: u64, point: &RestorePoint) {
    let find_point = |number| state.stack(stack)?.release(number)?.point.clone();
    let is_replaced = point.step == PointStep::Starting
        && find_point(number).is_some_and(|earlier| earlier.step == PointStep::Replacing);
    let source = point.restores.as_ref().filter(|_| is_replaced).and_then(|from| find_point(from.release));
    // A node may report a writer only after the point, so none means that they are unknown.
    for entry in source.iter().flat_map(|source| &source.data).filter(|entry| !entry.writers.is_empty()) {
        state.change_data(&entry.data, |record| record.restore_writers(entry.node, &entry.writers));
    }
}

/// Events about restore points.
pub(crate) struct Points;

impl Domain for Points {
    fn apply(&self, state: &mut State, event: &Event) {
        if let Event::PointChanged { stack, number, point } = event {
            restore_writers(state, stack, *number, point);
            store(state, stack, *number, point);
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let Event::PointChanged { stack, number, point } = event else { return None };
        let owner = state.find_point_owner(stack)?;
        let earlier = owner.release(*number)?.point.as_deref()?;
        let shown = owner.find_point_number(point);
        let (action, message) = match (point.step, &point.restores) {
            (step, _) if step == earlier.step => return None,
            (PointStep::Failed, _) => ("point failed", format!("before release {number}: {}", point.failure)),
            _ if point.omissions != earlier.omissions => {
                ("data left out", format!("of the point of release {shown}: {}", point.omissions.join("; ")))
            }
            (PointStep::Expired, _) => ("point expired", format!("release {shown}")),
            (PointStep::Starting, Some(restored)) => {
                let source = owner.release(restored.release).and_then(|release| release.point.as_deref());
                let shown = source
                    .map_or(restored.release.saturating_sub(1), |source| owner.find_point_number(source));
                ("data returned", format!("to the restore point of release {shown}"))
            }
            (_, None) if earlier.taken.is_none() && point.taken.is_some() => {
                ("point taken", format!("release {shown}, before release {number}"))
            }
            _ => return None,
        };
        Some(Content::new("stack", stack, action, &message))
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        if let Event::PointChanged { stack, .. } = event {
            queue.services.extend(state.services_of(stack).map(|service| service.id));
            queue.needs_scheduling = true;
        }
    }
}
