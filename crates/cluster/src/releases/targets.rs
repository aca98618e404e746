//! Finds the spec to which each service returns when releases are taken back, or why it stays.
//!
//! A service stays if it *may have converted its data*: an outside image has started on that data, and the
//! earlier image might not read it any more. The project's own build returns, because its migrations have to
//! suit the previous release anyway.

use crate::{
    command::UnstartedImage,
    model::{ImageParts, Progress, ReleaseOrigin, Service, ServiceChange, ServiceName, ServiceSpec, Stack},
    planted_bugs::{self, Bug},
    state::{State, dependency::is_one_shot},
};
use std::collections::{BTreeMap, BTreeSet};

/// Result for one service.
#[derive(Default)]
pub(super) struct Target {
    /// Spec that the service gets; `None` if it is removed.
    pub(super) spec: Option<ServiceSpec>,
    /// True if the tasks of this spec had completed.
    pub(super) had_completed: bool,
    /// Number of the earliest release whose change of the service is taken back.
    pub(super) reverted: Option<u64>,
    /// Reason why it does not return all the way.
    pub(super) obstacle: Option<String>,
    /// Images that it may leave only because they have not started.
    pub(super) unstarted: Vec<UnstartedImage>,
}

impl Target {
    /// Returns the target of a service that stays as it is.
    fn keep(service: Option<&Service>, reason: String) -> Self {
        Target {
            spec: service.map(|service| (*service.spec).clone()),
            obstacle: Some(reason),
            ..Target::default()
        }
    }
}

/// Targets by the names of the services within their stack.
pub(super) type Targets = BTreeMap<String, Target>;

/// Releases that a stack takes back.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) state: &'a State,
    pub(super) stack: &'a Stack,
    pub(super) releases: &'a BTreeSet<u64>,
    /// Service that has failed, or that a user has named. It returns even if others need it.
    pub(super) subject: Option<&'a str>,
    /// True if the subject returns even if it may have converted its data.
    pub(super) forces_subject: bool,
}

impl<'a> Scope<'a> {
    pub(super) fn find_service(self, name: &str) -> Option<&'a Service> {
        self.state.service_named(&ServiceName::new(&self.stack.name, name)).map(|service| &**service)
    }

    /// Returns the targets of all services that the releases have changed.
    pub(super) fn find_targets(self) -> Targets {
        let releases = self.releases.iter().filter_map(|number| self.stack.release(*number));
        let names: BTreeSet<&String> = releases.flat_map(|release| release.services.keys()).collect();
        let mut targets: Targets =
            names.into_iter().map(|name| (name.clone(), self.walk_back(name))).collect();
        self.keep_renamed_writers(&mut targets);
        self.keep_needed_services(&mut targets);
        if planted_bugs::is_active(Bug::OnlyFailedServiceReturns) {
            targets.retain(|name, _| self.subject == Some(name));
        }
        targets
    }

    /// Takes the changes of a service back one by one, newest first, until one has to stay.
    fn walk_back(self, name: &str) -> Target {
        let service = self.find_service(name);
        let is_forced = (self.forces_subject && self.subject == Some(name)) || self.keeps_image(name);
        let changes = Vec::from_iter(self.stack.list_changes(name));
        let count = changes.iter().rposition(|(release, _)| self.releases.contains(&release.number));
        let mut target = Target { spec: service.map(|service| (*service.spec).clone()), ..Target::default() };
        // The newest image that may have converted the data.
        let mut converter: Option<String> = None;
        for (release, change) in changes.into_iter().take(count.map_or(0, |position| position + 1)) {
            if let Some(spec) =
                target.spec.as_ref().filter(|spec| !is_forced && self.can_convert(name, spec, change))
            {
                let image = get_image(spec);
                let has_started = change.progress != Progress::Waiting
                    || service
                        .is_some_and(|service| self.state.may_have_run(service, image, release.created));
                if has_started {
                    converter.get_or_insert_with(|| image.to_owned());
                } else if change.before.as_deref().is_some_and(|before| get_image(before) != image) {
                    let since = release.created;
                    target.unstarted.push(UnstartedImage {
                        service: name.to_owned(),
                        image: image.to_owned(),
                        since,
                    });
                }
            }
            if !self.releases.contains(&release.number) {
                // A restart changes no setting, so there is nothing to keep.
                if release.origin == ReleaseOrigin::Restart {
                    continue;
                }
                target.obstacle = Some(format!("release {} has changed it separately", release.number));
                break;
            }
            if let Some((image, before)) = converter.as_deref().zip(change.before.as_deref())
                && get_image(before) != image
            {
                let reason = self.explain_conversion(name, image);
                if target.spec.is_none() {
                    return Target::keep(service, reason);
                }
                target.obstacle = Some(reason);
                break;
            }
            target.spec = revert(target.spec.as_ref(), change);
            target.had_completed = change.had_completed;
            target.reverted = Some(release.number);
        }
        target
    }

    /// Returns whether a service ends with the image that it has now, as after an undo. What other images did
    /// to its data in between then is no reason to stay.
    fn keeps_image(self, name: &str) -> bool {
        let first = self.releases.first().copied().unwrap_or(u64::MAX);
        let changes = || self.stack.list_changes(name).take_while(|(release, _)| release.number >= first);
        let earliest = changes().last().and_then(|(_, change)| change.before.as_deref());
        changes().all(|(release, _)| self.releases.contains(&release.number))
            && earliest
                .zip(self.find_service(name))
                .is_some_and(|(old, now)| get_image(old) == get_image(&now.spec))
    }

    /// Returns whether `spec`, which `change` has given a service, has an outside image that writes data.
    pub(super) fn can_convert(self, name: &str, spec: &ServiceSpec, change: &ServiceChange) -> bool {
        let service = self.find_service(name);
        let container = &spec.template.container;
        // `wharf update --image` keeps the hint, whatever image it names.
        let repository = ImageParts::split(&container.image).repository;
        let is_own_build = spec.rollback_hints.is_built
            && change
                .before
                .as_deref()
                .is_none_or(|before| ImageParts::split(get_image(before)).repository == repository);
        // A job that returns does not run.
        let is_job = spec.mode.is_job() || service.is_some_and(|service| is_one_shot(self.state, service));
        let writes_data =
            container.writes_data() || service.is_some_and(|service| service.has_image_volumes(container));
        writes_data && !is_own_build && !is_job && !planted_bugs::is_active(Bug::ConversionIgnored)
    }

    fn explain_conversion(self, name: &str, image: &str) -> String {
        let image = image.split_once('@').map_or(image, |(tagged, _)| tagged);
        format!(
            "{image} has started on its data, and may have converted it; if the earlier image can read the data: \
             wharf rollout undo {}/{name} --yes",
            self.stack.name
        )
    }

    /// Keeps a new service that may have converted a volume, and does not bring back the service that had
    /// this volume before. That is the same service under another name.
    fn keep_renamed_writers(self, targets: &mut Targets) {
        let mut kept = Vec::new();
        for name in targets.iter().filter(|(_, target)| target.spec.is_none()).map(|(name, _)| name) {
            let Some((new, (_, change))) = self.find_service(name).zip(self.stack.list_changes(name).next())
            else {
                continue;
            };
            let image = get_image(&new.spec);
            let has_started =
                change.progress != Progress::Waiting || self.state.may_have_run(new, image, new.created);
            if !has_started || !self.can_convert(name, &new.spec, change) {
                continue;
            }
            let is_shared =
                |volume: &str| new.spec.template.container.volume_names().any(|own| own == volume);
            for (other, target) in targets.iter().filter(|(other, _)| self.find_service(other).is_none()) {
                if target.spec.as_ref().is_some_and(|old| {
                    let container = &old.template.container;
                    container.image != image
                        && container.writes_data()
                        && container.volume_names().any(is_shared)
                }) {
                    kept.push((
                        name.clone(),
                        format!("it may have converted the data that {other} had before"),
                    ));
                    kept.push((
                        other.clone(),
                        format!("{name} has taken over its data, and may have converted it"),
                    ));
                }
            }
        }
        for (name, reason) in kept {
            let target = Target::keep(self.find_service(&name), reason);
            targets.insert(name, target);
        }
    }

    /// Keeps the services that a staying server needs, because it was started with their new versions. Those
    /// that have not started yet still return.
    fn keep_needed_services(self, targets: &mut Targets) {
        let Some(first) = self.releases.first() else { return };
        let has_started_since = |name: &str| {
            let mut changes =
                self.stack.list_changes(name).take_while(|(release, _)| release.number >= *first);
            let last = changes
                .find(|(release, change)| change.replaces_tasks && release.origin != ReleaseOrigin::Restart);
            last.is_some_and(|(_, change)| change.progress != Progress::Waiting)
        };
        let staying = Vec::from_iter(self.state.services_of(&self.stack.name).filter(|service| {
            let name = &*service.name.service;
            targets.get(name).is_none_or(|target| target.reverted.is_none())
                && !service.spec.mode.is_job()
                && has_started_since(name)
        }));
        for service in staying {
            for needed in
                self.state.list_needed_services(service).into_iter().filter_map(|id| self.state.service(id))
            {
                let name = &*needed.name.service;
                if needed.name.stack == service.name.stack
                    && self.subject != Some(name)
                    && has_started_since(name)
                    && let Some(target) = targets.get_mut(name).filter(|target| target.reverted.is_some())
                {
                    *target = Target::keep(
                        Some(&**needed),
                        format!("{} stays, and needs it", service.name.service),
                    );
                }
            }
        }
    }
}

fn get_image(spec: &ServiceSpec) -> &str {
    &spec.template.container.image
}

/// Returns the spec that a service had before `change`. `later` is a spec that it has had since. Scaling is
/// no release, so the number of tasks stays, unless the change itself has set it.
pub(super) fn revert(later: Option<&ServiceSpec>, change: &ServiceChange) -> Option<ServiceSpec> {
    let mut spec = change.before.as_deref()?.clone();
    if let Some(later) = later
        && change.mode == Some(spec.mode)
        && std::mem::discriminant(&later.mode) == std::mem::discriminant(&spec.mode)
        && later.scale.is_some() == spec.scale.is_some()
    {
        spec.mode = later.mode;
        if let Some((own, other)) = spec.scale.as_mut().zip(later.scale.as_ref()) {
            own.suspended = other.suspended;
        }
        if let Some((own, other)) = spec.schedule.as_mut().zip(later.schedule.as_ref()) {
            own.suspended = other.suspended;
        }
    }
    Some(spec)
}
