//! Decides whether a new release has a point, and whether that is quiet.

use super::{
    application::{Graph, Names, can_run, find_lost_task, find_other_writer, is_entry, is_server},
    coverage::{find_coverage, is_host_path, read_wish},
    newcomers::{Predecessors, gains_data_of_other_image},
};
use crate::{
    event::Event,
    model::{
        FailureAction, Gap, HeldService, ImageParts, Mode, PointData, PointStep, Progress, Release,
        ReleaseOrigin, RestorePoint, RestoredPoint, ReturnObstacle, Service, ServiceName, ServiceSpec, Stack,
        has_same_digest,
    },
    state::State,
};
use std::collections::BTreeSet;

/// Returns whether `events` may give a service of `stack` an image that asks for a point.
pub(super) fn may_change_image(state: &State, stack: &str, events: &[Event]) -> bool {
    let has_past = || state.stack(stack).is_some() || state.list_data_written_by(stack).next().is_some();
    let is_updated = events.iter().any(|event| {
        matches!(event, Event::ServiceUpdated { id, spec, rollout: Some(_), .. }
            if state.service(*id).is_some_and(|own| is_renewed(state, &own.name, &own.spec, spec)))
    });
    is_updated || (events.iter().any(|event| matches!(event, Event::ServiceCreated { .. })) && has_past())
}

/// Returns whether the change of an existing service lets another image start on data.
fn is_renewed(state: &State, name: &ServiceName, earlier: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    needs_point(earlier, wanted) || gains_data_of_other_image(state, name, earlier, wanted)
}

/// Returns whether the image of `wanted` asks for a point after that of `earlier`.
pub(super) fn needs_point(earlier: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    asks_for_point(&earlier.template.container.image, wanted)
}

/// Returns whether a spec that follows the image `old` asks for a point. The migrations of a project's own
/// build have to suit the previous release anyway.
pub(super) fn asks_for_point(old: &str, wanted: &ServiceSpec) -> bool {
    let new: &str = &wanted.template.container.image;
    let is_own_build = wanted.rollback_hints.is_built
        && ImageParts::split(old).repository == ImageParts::split(new).repository;
    old != new && !has_same_digest(old, new) && read_wish(wanted).unwrap_or(!is_own_build)
}

/// New release, whose point is to be planned.
#[derive(Clone, Copy)]
pub(super) struct Plan<'a> {
    /// State before the release.
    pub(super) before: &'a State,
    /// State with the release.
    pub(super) state: &'a State,
    pub(super) stack: &'a Stack,
    pub(super) release: &'a Release,
    /// Point for which the previous release was still waiting.
    pub(super) inherited: Option<&'a RestorePoint>,
}

impl<'a> Plan<'a> {
    fn find_first(self) -> u64 {
        self.inherited.map_or(self.release.number, |point| point.first)
    }

    /// Returns the spec of a service that fits the present data; `None` for a new service.
    fn find_earlier(self, service: &'a Service) -> Option<&'a ServiceSpec> {
        let changes = self.stack.list_changes(&service.name.service);
        match changes.take_while(|(release, _)| release.number >= self.find_first()).last() {
            Some((_, change)) => change.before.as_deref(),
            None => Some(&service.spec),
        }
    }

    fn is_changed(self, service: &'a Service) -> bool {
        self.find_earlier(service).is_none_or(|earlier| earlier.template != service.spec.template)
    }

    /// Returns the services that bring another image.
    fn find_renewed(self, graph: &Graph<'a>, predecessors: &Predecessors<'_>) -> Names<'a> {
        let mut renewed = graph.select(|service| match self.find_earlier(service) {
            Some(earlier) => is_renewed(self.state, &service.name, earlier, &service.spec),
            None => predecessors.brings_other_image(self.state, service),
        });
        // A job that comes with an update may be its migration, whatever its image.
        if !renewed.is_empty() {
            renewed.extend(graph.select(|service| {
                self.find_earlier(service).is_none()
                    && !is_server(self.state, service)
                    && read_wish(&service.spec) != Some(false)
            }));
        }
        renewed
    }

    /// Returns the point of a release that is no return.
    pub(super) fn plan_update(self, is_declined: bool) -> Option<RestorePoint> {
        // After a failure, the way back must not wait. It is only taken if it is no risk for the data.
        if self.release.origin == ReleaseOrigin::Rollback && self.inherited.is_none() {
            return None;
        }
        let graph = Graph::new(self.state, &self.stack.name);
        let predecessors = Predecessors::find(self.state, self.stack, self.find_first());
        let renewed = self.find_renewed(&graph, &predecessors);
        let needed = graph.list(&graph.add_dependencies(&renewed));
        let coverage = find_coverage(
            self.state,
            needed.into_iter().map(|service| (service, self.find_earlier(service))),
        );
        if coverage.written.is_empty() {
            return None;
        }
        let skipped = |gaps| RestorePoint { step: PointStep::Skipped, gaps, ..self.create_point() };
        if self.before.stack(&self.stack.name).is_none() {
            let gaps = coverage.written.into_iter().map(|data| (data, Gap::NoEarlierRelease));
            return Some(skipped(gaps.collect()));
        }
        if is_declined {
            return Some(skipped(coverage.written.into_iter().map(|data| (data, Gap::Declined)).collect()));
        }
        if !coverage.data.iter().any(|entry| coverage.written.contains(&entry.data)) {
            return Some(skipped(coverage.gaps));
        }
        let covered = coverage.data.iter().map(|entry| entry.data.clone());
        let members = graph.find_application(&renewed, &covered.chain(coverage.written).collect());
        let mut point =
            RestorePoint { data: coverage.data, gaps: coverage.gaps, ..self.assign_roles(&graph, &members) };
        let follows_failure = point.list_members().any(|name| self.has_unproven_image(name))
            || predecessors.removed.keys().any(|name| self.has_unproven_image(name));
        point.follows_failure = follows_failure;
        let successors = graph.select(|service| {
            self.find_earlier(service).is_none() && predecessors.is_successor(self.state, service)
        });
        point.obstacle = self.find_obstacle(&graph, &point, &successors);
        // Without the prospect of an automatic return, the stop of healthy tasks would gain nothing.
        point.is_quiet = point.obstacle.is_none();
        Some(point)
    }

    /// Returns the point of a release that brings back the data of the release `source`.
    pub(super) fn plan_return(self, source: u64) -> Option<RestorePoint> {
        let earlier = self.stack.release(source)?.point.as_deref()?;
        let graph = Graph::new(self.state, &self.stack.name);
        let data = BTreeSet::from_iter(earlier.data.iter().map(|entry| entry.data.clone()));
        let known = BTreeSet::from_iter(earlier.list_members().map(String::as_str));
        let readers = graph.select(|service| {
            let mut mounts = self.state.tasks_of(service.id).flat_map(|task| self.state.list_task_data(task));
            known.contains(&*service.name.service)
                || mounts.any(|mount| data.iter().any(|own| self.state.is_same_data(own, &mount.data)))
        });
        let mut members = graph.find_application(&readers, &data);
        members.extend(readers);
        let restores = RestoredPoint {
            release: source,
            name: earlier.name.clone(),
            taken: earlier.taken?,
            is_automatic: self.release.origin == ReleaseOrigin::Rollback,
        };
        Some(RestorePoint {
            data: earlier.data.iter().map(|entry| PointData { size_limit: None, ..entry.clone() }).collect(),
            gaps: earlier.gaps.clone(),
            is_quiet: true,
            restores: Some(restores),
            ..self.assign_roles(&graph, &members)
        })
    }

    fn create_point(self) -> RestorePoint {
        let now = self.state.now();
        // A stack that is removed and applied again counts its releases anew, and stacks can share volumes.
        let name = format!("release-{}-{}-{}", self.release.number, now.0, self.state.next_id());
        RestorePoint { name, first: self.find_first(), since: now, ..RestorePoint::default() }
    }

    /// Returns a point that has the `members` of the application.
    fn assign_roles(self, graph: &Graph<'a>, members: &Names<'a>) -> RestorePoint {
        let changed = graph.select(|own| members.contains(&*own.name.service) && self.is_changed(own));
        let needed = graph.add_dependencies(&changed);
        let mut point = self.create_point();
        for service in graph.list(&members.union(&needed).copied().collect()) {
            let name = &*service.name.service;
            if self.is_changed(service) {
                point.services.insert(name.to_owned(), self.hold(service));
            } else if needed.contains(name) || self.holds_data(service) {
                point.dependencies.insert(name.to_owned());
            } else if can_run(self.state, service) {
                point.writers.insert(name.to_owned());
            }
        }
        point
    }

    /// Returns whether an unchanged service may be a database that the file does not name in `depends_on`.
    /// The new version could not start without it.
    fn holds_data(self, service: &Service) -> bool {
        service.spec.depends_on.is_empty()
            && !service.spec.mode.is_job()
            && !is_entry(&service.spec)
            && service.writes_data(service.template_version)
    }

    fn hold(self, service: &'a Service) -> HeldService {
        let earlier = self.find_earlier(service).and_then(|spec| {
            let mut stored = service.templates.iter().rev();
            stored.find(|(_, stored)| *stored.spec == spec.template).map(|(version, _)| *version)
        });
        let inherited = self.inherited.and_then(|point| point.services.get(&*service.name.service));
        let versions = inherited.into_iter().flat_map(|held| &held.versions).copied();
        let versions = versions.chain([service.template_version]).filter(|own| Some(*own) != earlier);
        HeldService { earlier, versions: versions.collect() }
    }

    /// Returns whether an earlier release has given a service an image that is not known to work.
    fn has_unproven_image(self, name: &str) -> bool {
        let Some(stack) = self.before.stack(&self.stack.name) else { return false };
        stack.is_left_with_failure(name)
            || stack.list_watched_changes(name).any(|(release, change)| {
                let has_point =
                    release.point.as_ref().is_some_and(|point| point.is_kept() && point.restores.is_none());
                release.number < self.find_first()
                    && change.replaces_tasks
                    && (has_point || change.progress == Progress::Failed)
                    && !release.origin.is_return()
            })
    }

    fn find_obstacle(
        self,
        graph: &Graph<'a>,
        point: &RestorePoint,
        successors: &Names<'a>,
    ) -> Option<ReturnObstacle> {
        let Plan { state, stack, .. } = self;
        let changed = graph.select(|service| point.services.contains_key(&*service.name.service));
        if !self.has_outage(graph, &changed, point, successors) {
            let is_idle =
                |own: &Service| own.stop.is_some() || own.spec.mode == Mode::Replicated { replicas: 0 };
            let is_stopped = graph.list(&changed).into_iter().all(is_idle);
            return Some(if is_stopped { ReturnObstacle::NotRunning } else { ReturnObstacle::NoOutage });
        }
        if self.release.origin.is_return() {
            return Some(ReturnObstacle::IsUndo);
        }
        if !graph.list(&changed).into_iter().all(|service| self.is_rolled_back(service)) {
            return Some(ReturnObstacle::NotWanted);
        }
        if point.follows_failure {
            return Some(ReturnObstacle::EarlierFailure);
        }
        let uncovered = point.gaps.first().map(|(data, _)| data.clone());
        // A database that the file does not name may be migrated too.
        let of_others = || {
            let running = graph.select(|service| point.dependencies.contains(&*service.name.service));
            let written =
                find_coverage(state, graph.list(&running).into_iter().map(|own| (own, None))).written;
            written.into_iter().find(|data| !point.covers(data))
        };
        let host_path = || {
            let mut all = point.data.iter().map(|entry| &entry.data);
            all.find(|data| is_host_path(state, data)).cloned()
        };
        (uncovered.or_else(of_others).map(ReturnObstacle::Uncovered))
            .or_else(|| host_path().map(ReturnObstacle::HostPath))
            .or_else(|| find_other_writer(state, stack, point))
            .or_else(|| find_lost_task(state, stack, point).map(|name| ReturnObstacle::LostTask(name.into())))
    }

    /// Returns whether the update takes the application down even without a point: no changed server would
    /// go on serving, and clients would notice. The `successors` replace removed services, which end at once.
    fn has_outage(
        self,
        graph: &Graph<'a>,
        changed: &Names<'a>,
        point: &RestorePoint,
        successors: &Names<'a>,
    ) -> bool {
        let servers = graph.select(|service| {
            is_server(self.state, service)
                && point.interrupts(&service.name.service)
                && (self.find_earlier(service).is_some() || successors.contains(&*service.name.service))
        });
        let replaced: Names<'a> = servers.intersection(changed).copied().collect();
        let stopping = graph.select(|own| {
            let name = &*own.name.service;
            replaced.contains(name) && (successors.contains(name) || self.stops_at_once(own))
        });
        let down = graph.add_dependents(&stopping);
        let entries = graph.select(|own| servers.contains(&*own.name.service) && is_entry(&own.spec));
        !stopping.is_empty()
            && replaced.is_subset(&down)
            && (entries.is_empty() || !entries.is_disjoint(&down))
            && graph.list(changed).into_iter().all(|service| !service.runs_canary())
    }

    /// Returns whether all tasks of a changed server end before a new one starts.
    fn stops_at_once(self, service: &Service) -> bool {
        let tasks = match service.spec.mode {
            Mode::Replicated { replicas } => replicas as usize,
            _ => self.state.tasks_of(service.id).filter(|task| task.is_wanted()).count(),
        };
        let earlier = service.rollout.as_ref().map_or(service.template_version, |rollout| rollout.from);
        tasks <= service.parallelism() && !service.starts_successor_first(earlier, service.template_version)
    }

    /// Returns whether the cluster takes the release back if this service fails.
    fn is_rolled_back(self, service: &Service) -> bool {
        let spec = &service.spec;
        let is_default = spec.rollback_hints.is_default && spec.update.failure_action == FailureAction::Pause;
        self.state.follows_compose(service)
            && (matches!(self.release.origin, ReleaseOrigin::Commit | ReleaseOrigin::Image)
                || is_default
                || spec.update.failure_action == FailureAction::Rollback)
    }
}
