//! Decides whether a new release has a point, and whether that is quiet.

use super::{
    application::{
        Graph, Names, can_run, find_lost_task, find_other_writer, is_entry, is_server, mounts_any,
    },
    coverage::{Coverage, find_coverage, is_host_path, list_own_nodes, read_wish},
    newcomers::{Predecessors, gains_data_of_other_image},
    reach::Reach,
};
use crate::{event::Event, replay, state::State};
use std::collections::BTreeSet;
use wharf_model::{
    DataId, FailureAction, Gap, HeldService, ImageParts, Mode, PointData, PointStep, Progress,
    RUN_IMAGE_LABEL, Release, ReleaseOrigin, ReleaseOutcome, RestorePoint, RestoredPoint, ReturnObstacle,
    Service, ServiceName, ServiceSpec, Stack, has_same_digest,
};

/// Returns whether `events` may give a service of `stack` an image that asks for a point.
pub(super) fn may_change_image(state: &State, stack: &str, events: &[Event]) -> bool {
    let is_updated = events.iter().any(|event| {
        let Event::ServiceUpdated { id, spec, rollout, .. } = event else { return false };
        state.service(*id).is_some_and(|own| {
            (rollout.is_some() || requests_point(state, &own.spec, spec))
                && is_renewed(state, &own.name, &own.spec, spec)
        })
    });
    let has_new_service = events.iter().any(|event| matches!(event, Event::ServiceCreated { .. }));
    is_updated || (has_new_service && !replay::points::ignores_new_stack(state, stack))
}

/// Returns whether the change of an existing service lets another image start on data.
fn is_renewed(state: &State, name: &ServiceName, earlier: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    needs_point(state, earlier, wanted)
        || gains_data_of_other_image(state, name, earlier, wanted)
        || requests_point(state, earlier, wanted)
}

/// Returns whether a change asks for a point, because a single container is about to get another image.
fn requests_point(state: &State, earlier: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    let request = wanted.labels.get(RUN_IMAGE_LABEL);
    request.is_some()
        && request != earlier.labels.get(RUN_IMAGE_LABEL)
        && read_wish(wanted) != Some(false)
        && !replay::points::is_old(state)
}

/// Returns whether the image of `wanted` asks for a point after that of `earlier`.
pub(super) fn needs_point(state: &State, earlier: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    asks_for_point(state, &earlier.template.container.image, wanted)
}

/// Returns whether a spec that follows the image `old` asks for a point.
pub(super) fn asks_for_point(state: &State, old: &str, wanted: &ServiceSpec) -> bool {
    let new: &str = &wanted.template.container.image;
    let is_wanted = read_wish(wanted).unwrap_or_else(|| !replay::points::exempts_build(state, old, wanted));
    old != new && !has_same_digest(old, new) && is_wanted
}

/// Returns whether the image of `wanted` is the project's next build after the image `old`.
pub(crate) fn is_next_build(old: &str, wanted: &ServiceSpec) -> bool {
    let new: &str = &wanted.template.container.image;
    wanted.rollback_hints.is_built && ImageParts::split(old).repository == ImageParts::split(new).repository
}

/// New release, whose point is to be planned.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    /// State before the release.
    pub(crate) before: &'a State,
    /// State with the release.
    pub(crate) state: &'a State,
    pub(crate) stack: &'a Stack,
    pub(super) release: &'a Release,
    /// Point for which the previous release was still waiting.
    pub(super) inherited: Option<&'a RestorePoint>,
    /// Number of the first release that the data has not seen.
    pub(crate) first: u64,
}

impl<'a> Plan<'a> {
    /// Returns the spec of a service that fits the present data; `None` for a new service.
    pub(crate) fn find_earlier(self, service: &'a Service) -> Option<&'a ServiceSpec> {
        let changes = self.stack.list_changes(&service.name.service);
        match changes.take_while(|(release, _)| release.number >= self.first).last() {
            Some((_, change)) => change.before.as_deref(),
            None => Some(&service.spec),
        }
    }

    fn is_changed(self, service: &'a Service) -> bool {
        self.find_earlier(service).is_none_or(|earlier| earlier.template != service.spec.template)
    }

    /// Returns whether a service gets new tasks, but no new settings.
    fn is_only_restarted(self, service: &'a Service) -> bool {
        let wanted = &service.spec.template;
        self.find_earlier(service).is_some_and(|earlier| earlier.template.has_same_settings(wanted))
            && !replay::points::is_old(self.state)
    }

    /// Returns the services that bring another image.
    pub(crate) fn find_renewed(self, graph: &Graph<'a>, predecessors: &Predecessors<'_>) -> Names<'a> {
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

    /// Returns the data of some services.
    fn cover(self, graph: &Graph<'a>, names: &Names<'a>) -> Coverage {
        let services = graph.list(names).into_iter().map(|service| (service, self.find_earlier(service)));
        find_coverage(self.state, services, |data| list_own_nodes(self.state, self.stack, data))
    }

    /// Returns the point of a release that is no return.
    pub(crate) fn plan_update(self, is_declined: bool) -> Option<RestorePoint> {
        let graph = Graph::new(self.state, &self.stack.name);
        let predecessors = Predecessors::find(self.state, self.stack, self.first);
        let renewed = self.find_renewed(&graph, &predecessors);
        if renewed.is_empty() {
            return None;
        }
        let reach = Reach::find(self.state, &graph, &renewed);
        let mut coverage = self.cover(&graph, &reach.related);
        let is_unwritten = coverage.written.is_empty();
        if is_unwritten && !is_declined {
            coverage.assume_written(self.state);
        }
        let (affected, has_own_data) = (coverage.list_all(), !coverage.written.is_empty());
        if is_declined {
            let gaps = coverage.written.into_iter().map(|data| (data, Gap::Declined));
            return has_own_data.then(|| self.skip(gaps.collect(), Some(affected)));
        }
        let others = reach.all.difference(&reach.related).copied().collect();
        coverage.add_precautions(self.state, self.cover(&graph, &others));
        if !coverage.has_written_data() {
            return has_own_data.then(|| self.skip(coverage.gaps, Some(affected)));
        }
        let affected = if has_own_data { affected } else { BTreeSet::new() };
        let mut members = graph.find_application(&renewed, &affected);
        reach.drop_others(&graph, &renewed, &mut members);
        // The new version may not start without them, although `depends_on` does not say so.
        let databases = graph.select(|own| {
            let name = &*own.name.service;
            own.writes_data(own.template_version)
                && reach.related.contains(name)
                && (reach.used.contains(name) || (is_entry(&own.spec) && own.spec.depends_on.is_empty()))
        });
        let mut point = RestorePoint {
            data: coverage.data,
            gaps: coverage.gaps,
            affected: Some(affected),
            ..self.assign_roles(&graph, &members, &databases)
        };
        let undeclared = self.find_undeclared(&graph, &point);
        self.decide_on_return(&graph, &predecessors, &mut point, undeclared);
        // That run may have been the migration, so the way back is the point before it.
        let follows_run = graph.list(&renewed).into_iter().any(|service| {
            self.find_earlier(service).is_some_and(|earlier| earlier.labels.contains_key(RUN_IMAGE_LABEL))
        });
        point.follows_failure |= follows_run;
        let reasons = [
            (follows_run, ReturnObstacle::EarlierRun),
            (!has_own_data, ReturnObstacle::NoOwnData),
            (is_unwritten, ReturnObstacle::Unwritten),
            (self.first == 1, ReturnObstacle::NoEarlierVersion),
            (self.has_only_own_builds(&graph, &renewed), ReturnObstacle::OwnBuild),
        ];
        if let Some((_, reason)) = reasons.into_iter().find(|(applies, _)| *applies) {
            (point.obstacle, point.is_quiet) = (Some(reason), false);
        }
        Some(point)
    }

    /// Returns a point that the release goes without.
    pub(crate) fn skip(self, gaps: Vec<(DataId, Gap)>, affected: Option<BTreeSet<DataId>>) -> RestorePoint {
        RestorePoint { step: PointStep::Skipped, gaps, affected, ..self.create_point() }
    }

    /// Returns a service with written data that goes on running, although no changed service depends on it.
    /// It may be a worker, whose writes an automatic return would lose.
    fn find_undeclared(self, graph: &Graph<'a>, point: &RestorePoint) -> Option<ReturnObstacle> {
        let changed = graph.select(|service| point.services.contains_key(&*service.name.service));
        let declared = graph.add_dependencies(&changed);
        let mut running = graph.select(|own| point.dependencies.contains(&*own.name.service)).into_iter();
        let found = running.find(|name| {
            !declared.contains(name) && !self.cover(graph, &Names::from([*name])).written.is_empty()
        });
        found.map(|name| ReturnObstacle::Undeclared(name.to_owned()))
    }

    /// Returns whether each existing service among the `renewed` ones only gets its next build. Its earlier
    /// code has to bear the migrations anyway, unlike the programs of another base image.
    fn has_only_own_builds(self, graph: &Graph<'a>, renewed: &Names<'a>) -> bool {
        let existing =
            graph.list(renewed).into_iter().filter_map(|own| Some((self.find_earlier(own)?, &own.spec)));
        let existing = Vec::from_iter(existing);
        !existing.is_empty()
            && existing.into_iter().all(|(earlier, wanted)| {
                is_next_build(&earlier.template.container.image, wanted)
                    && read_wish(wanted).is_none()
                    && !wanted.rollback_hints.has_other_base(&earlier.rollback_hints)
            })
    }

    /// Decides whether the data of an update's point can return by itself. `undeclared` is the obstacle that
    /// services outside of `depends_on` cause.
    pub(crate) fn decide_on_return(
        self,
        graph: &Graph<'a>,
        predecessors: &Predecessors<'_>,
        point: &mut RestorePoint,
        undeclared: Option<ReturnObstacle>,
    ) {
        let follows_failure = point.list_members().any(|name| self.has_unproven_image(name))
            || predecessors.removed.keys().any(|name| self.has_unproven_image(name))
            || self.was_removed_after_failure();
        point.follows_failure = follows_failure;
        let successors = graph.select(|service| {
            self.find_earlier(service).is_none() && predecessors.is_successor(self.state, service)
        });
        point.obstacle = self.find_obstacle(graph, point, &successors, undeclared);
        // Without the prospect of an automatic return, the stop of healthy tasks would gain nothing.
        point.is_quiet = point.obstacle.is_none();
    }

    /// Returns whether the stack was removed while it had the version and the data of a failed update.
    fn was_removed_after_failure(self) -> bool {
        let is_removal =
            self.stack.release(self.first).is_some_and(|own| own.origin == ReleaseOrigin::Removal);
        let earlier = self.stack.releases.iter().rfind(|own| own.number < self.first);
        is_removal
            && earlier.is_some_and(|own| {
                own.outcome != ReleaseOutcome::Good
                    && own.point.as_ref().is_some_and(|point| point.is_kept() && point.restores.is_none())
            })
    }

    /// Returns the point of a release that brings back the data of the release `source`.
    pub(super) fn plan_return(self, source: u64) -> Option<RestorePoint> {
        let earlier = self.stack.release(source)?.point.as_deref()?;
        let scope = self.state.find_return_scope(self.stack, source);
        let graph = Graph::new(self.state, &self.stack.name);
        let data = BTreeSet::from_iter(scope.data.iter().map(|entry| entry.data.clone()));
        let readers = graph.select(|service| {
            let mut mounts = self.state.tasks_of(service.id).flat_map(|task| self.state.list_task_data(task));
            scope.members.contains(&*service.name.service)
                || mounts.any(|mount| data.iter().any(|own| self.state.is_same_data(own, &mount.data)))
        });
        let mut members = graph.find_application(&readers, &data);
        if earlier.affected.is_some() {
            let own = graph.select(|service| {
                earlier.services.contains_key(&*service.name.service)
                    || mounts_any(self.state, service, &data)
            });
            Reach::find(self.state, &graph, &own).drop_others(&graph, &own, &mut members);
        }
        members.extend(readers);
        let restores = RestoredPoint {
            release: source,
            name: earlier.name.clone(),
            taken: earlier.taken?,
            is_automatic: self.release.origin == ReleaseOrigin::Rollback,
        };
        Some(RestorePoint {
            data: scope.data.iter().map(|entry| PointData { size_limit: None, ..(*entry).clone() }).collect(),
            gaps: earlier.gaps.clone(),
            affected: replay::points::lower_affected(self.state, data),
            is_quiet: true,
            restores: Some(restores),
            ..self.assign_roles(&graph, &members, &Names::new())
        })
    }

    pub(super) fn create_point(self) -> RestorePoint {
        let now = self.state.now();
        // A stack that is removed and applied again counts its releases anew, and stacks can share volumes.
        let name = format!("release-{}-{}-{}", self.release.number, now.0, self.state.next_id());
        RestorePoint { name, first: self.first, since: now, ..RestorePoint::default() }
    }

    /// Returns a point that has the `members` of the application. The `databases` go on running like those in
    /// `depends_on`.
    pub(crate) fn assign_roles(
        self,
        graph: &Graph<'a>,
        members: &Names<'a>,
        databases: &Names<'a>,
    ) -> RestorePoint {
        // A worker that only restarts has nothing to prove, so it must not write before the point is open.
        let is_tried = |own: &'a Service| self.is_changed(own) && !self.is_only_restarted(own);
        let changed = graph.select(|own| members.contains(&*own.name.service) && is_tried(own));
        let needed = graph.add_dependencies(&changed.union(databases).copied().collect());
        let mut point = self.create_point();
        for service in graph.list(&members.union(&needed).copied().collect()) {
            let name = &*service.name.service;
            let is_needed = needed.contains(name) || self.holds_data(service);
            if is_tried(service) || (is_needed && self.is_changed(service)) {
                point.services.insert(name.to_owned(), self.hold(service));
            } else if is_needed {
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
                release.number < self.first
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
        undeclared: Option<ReturnObstacle>,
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
        let host_path = || {
            let mut all = point.list_own_data().map(|entry| &entry.data);
            all.find(|data| is_host_path(state, data)).cloned()
        };
        (uncovered.map(ReturnObstacle::Uncovered).or(undeclared))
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
