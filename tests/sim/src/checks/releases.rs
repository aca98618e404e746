//! Checks of automatic rollbacks: they restore all services that they do not name as staying, and give no
//! service an earlier image after an outside image has run on its data. The checks keep their own history.

mod baselines;

use super::{Check, Checked, ensure};
use baselines::Baselines;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    Release, ReleaseOrigin, RestartCondition, ServiceName, ServiceSpec, Slot, TaskState,
    ids::{TaskId, Timestamp},
};
use wharf_replicated::{event::Event, state::State};
use wharf_routes::labels::LIMITED_LABEL;

/// Specs of services before a release; `None` for a new service.
type EarlierSpecs = BTreeMap<ServiceName, Option<Arc<ServiceSpec>>>;

/// History of the specs of all services.
#[derive(Debug, Default)]
pub struct Releases {
    /// Present spec of each service, with the time since which it has its image.
    specs: BTreeMap<ServiceName, (Arc<ServiceSpec>, Timestamp)>,
    /// Specs that each release has replaced, by stack and number.
    replaced: BTreeMap<(Arc<str>, u64), EarlierSpecs>,
    /// Services of which a task has run on data with the present image.
    started: BTreeSet<ServiceName>,
    baselines: Baselines,
}

impl Releases {
    /// Checks the events of a command, which led to `state`.
    ///
    /// # Errors
    /// If they are an automatic rollback that breaks one of the two rules, or lead to a wrong baseline.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) -> Checked {
        let mut began: Option<(&Arc<str>, &Release)> = None;
        let mut replaced = BTreeMap::new();
        let is_return = |event: &Event| matches!(event, Event::PointChanged { point, .. } if point.is_automatic() && point.is_in_progress());
        // The scenario of points checks which data the earlier image then gets.
        let brings_data = events.iter().any(is_return);
        let mut checked = self.baselines.apply_events(state, events);
        for event in events {
            let (id, spec) = match event {
                Event::ReleaseBegan { stack, release } => {
                    began = Some((stack, &**release));
                    continue;
                }
                Event::TaskReported { report } if report.state == TaskState::Running => {
                    self.record_start(state, report.task);
                    continue;
                }
                Event::ServiceCreated { id, spec, .. } | Event::ServiceUpdated { id, spec, .. } => {
                    (id, Some(spec))
                }
                Event::ServiceRemoving { id, .. } => (id, None),
                _ => continue,
            };
            let Some(name) = state.service(*id).map(|service| &service.name) else { continue };
            let before = self.specs.remove(name);
            replaced.insert(name.clone(), before.as_ref().map(|(spec, _)| spec.clone()));
            let Some(spec) = spec else { continue };
            let since = match &before {
                Some((old, since)) if old.template.container.image == spec.template.container.image => *since,
                _ => {
                    let is_automatic =
                        began.is_some_and(|(_, release)| release.origin == ReleaseOrigin::Rollback);
                    let has_converted = self.started.remove(name)
                        && !brings_data
                        && before
                            .as_ref()
                            .is_some_and(|(old, _)| can_convert(old) && has_data(state, name, old));
                    checked = checked.and(ensure(!(is_automatic && has_converted), Check::DataLost, || {
                        format!(
                            "a rollback gives {name} the image {} on converted data",
                            spec.template.container.image
                        )
                    }));
                    state.now()
                }
            };
            self.specs.insert(name.clone(), (spec.clone(), since));
        }
        let Some((stack, release)) = began else { return checked };
        self.replaced.insert((stack.clone(), release.number), replaced);
        checked.and(self.check_restored(stack, release))
    }

    fn record_start(&mut self, state: &State, id: TaskId) {
        let Some(task) = state.task(id) else { return };
        let Some((service, template)) = state.service(task.service).zip(state.template_of(task)) else {
            return;
        };
        if self.specs.get(&service.name).is_some_and(|(spec, since)| {
            task.created > *since && spec.template == **template && can_convert(spec)
        }) {
            self.started.insert(service.name.clone());
        }
    }

    /// Checks that each service of the releases that a rollback takes back is as it was before them.
    fn check_restored(&self, stack: &Arc<str>, release: &Release) -> Checked {
        if release.origin != ReleaseOrigin::Rollback {
            return Ok(());
        }
        // The earliest release comes last, and so counts.
        let mut expected: BTreeMap<&ServiceName, &Option<Arc<ServiceSpec>>> = BTreeMap::new();
        for number in release.undoes.iter().rev() {
            // The releases that the rise of the level has made are not in this history.
            let Some(replaced) = self.replaced.get(&(stack.clone(), *number)).filter(|all| !all.is_empty())
            else {
                return Ok(());
            };
            expected.extend(replaced);
        }
        for (name, earlier) in expected {
            let present = self.specs.get(name).map(|(spec, _)| spec);
            let is_restored = match (earlier, present) {
                (Some(earlier), Some(present)) => has_same_settings(earlier, present),
                (earlier, present) => earlier.is_none() && present.is_none(),
            };
            ensure(is_restored || release.kept.contains_key(&*name.service), Check::WrongVersion, || {
                format!("after release {}, {name} has {present:?} instead of {earlier:?}", release.number)
            })?;
        }
        Ok(())
    }
}

/// Returns whether a spec is that of a server with an outside image and data. A canary may share that
/// data with old tasks, and then returns.
fn can_convert(spec: &ServiceSpec) -> bool {
    spec.template.container.writes_data()
        && !spec.rollback_hints.is_built
        && !spec.mode.is_job()
        && spec.template.restart.condition == RestartCondition::Any
        && spec.canary.is_none()
}

/// Returns false if the nodes have found that nothing is written at the mounts of a spec.
fn has_data(state: &State, name: &ServiceName, spec: &ServiceSpec) -> bool {
    let slots = state.nodes().map(|node| Slot::Node(node.id)).chain([Slot::Replica(1)]);
    let mut mounts = slots.flat_map(|slot| state.list_data_mounts(name, &spec.template.container, slot));
    mounts.any(|mount| mount.is_writable && state.may_be_written(&mount.data))
}

/// Compares two specs, except for what scaling and restarts change, and for the mark on the routes that a
/// non-admin user has restored.
fn has_same_settings(first: &ServiceSpec, second: &ServiceSpec) -> bool {
    let [first, second] = [first, second].map(|spec| {
        let mut spec = spec.clone();
        spec.labels.remove(LIMITED_LABEL);
        spec
    });
    first.template.has_same_settings(&second.template)
        && first.template.placement == second.template.placement
        && (&first.labels, &first.depends_on, &first.update, first.canary)
            == (&second.labels, &second.depends_on, &second.update, second.canary)
}
