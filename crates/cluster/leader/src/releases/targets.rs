//! Finds the spec to which each service returns when releases are taken back, or why it stays.
//! Whether that is safe for data only shows in the finished plan (see `data_risks`).

use super::data_risks::DataRisk;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Progress, ReleaseOrigin, Service, ServiceChange, ServiceName, ServiceSpec, Stack,
    planted_bugs::{self, Bug},
};
use wharf_replicated::state::{ReturnScope, State};

/// Result for one service.
#[derive(Clone, Default)]
pub(super) struct Target {
    /// Spec that the service gets; `None` if it is removed.
    pub(super) spec: Option<ServiceSpec>,
    /// True if the tasks of this spec had completed.
    pub(super) had_completed: bool,
    /// Number of the earliest release whose change of the service is taken back.
    pub(super) reverted: Option<u64>,
    /// Reason why it does not return all the way.
    pub(super) obstacle: Option<String>,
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

/// Limit of the return of a service.
pub(super) struct Limit {
    /// The changes of this release, and of earlier ones, stay.
    pub(super) release: u64,
    pub(super) reason: String,
}

/// Limits by the names of the services within their stack.
pub(super) type Limits = BTreeMap<String, Limit>;

/// Releases that a stack takes back.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) state: &'a State,
    pub(super) stack: &'a Stack,
    pub(super) releases: &'a BTreeSet<u64>,
    /// Service that has failed, or that a user has named. It returns even if others need it.
    pub(super) subject: Option<&'a str>,
    /// True if the subject returns even if that is a risk for its data.
    pub(super) forces_subject: bool,
    /// Data of a restore point that the stack gets back.
    pub(super) returned: Option<&'a ReturnScope<'a>>,
}

impl<'a> Scope<'a> {
    pub(super) fn find_service(self, name: &str) -> Option<&'a Service> {
        self.state.service_named(&ServiceName::new(&self.stack.name, name)).map(|service| &**service)
    }

    /// Returns whether a service belongs to the application whose data returns.
    pub(super) fn gets_data_back(self, name: &str) -> bool {
        self.returned.is_some_and(|returned| returned.members.contains(name))
    }

    /// Returns whether the data of a risk returns. A point does not list a service that its release has
    /// removed, as by a rename.
    pub(super) fn restores_data_of(self, risk: &DataRisk) -> bool {
        let name = &*risk.service.service;
        self.gets_data_back(name)
            || (self.find_service(name).is_none() && self.returned.is_some_and(|own| own.has(&risk.data)))
    }

    /// Returns whether the changes of a service that are taken back are all still waiting for their point.
    pub(super) fn has_not_started(self, name: &str) -> bool {
        self.stack.find_last_point().is_some_and(|(_, point)| {
            point.holds_versions()
                && point.services.contains_key(name)
                && self.releases.first() == Some(&point.first)
                && self.returned.is_none()
        })
    }

    /// Returns the targets of all services that the releases have changed.
    pub(super) fn find_targets(self, limits: &Limits) -> Targets {
        let releases = self.releases.iter().filter_map(|number| self.stack.release(*number));
        let names: BTreeSet<&String> = releases.flat_map(|release| release.services.keys()).collect();
        let mut targets: Targets =
            names.into_iter().map(|name| (name.clone(), self.walk_back(name, limits.get(name)))).collect();
        self.keep_needed_services(&mut targets);
        if planted_bugs::is_active(Bug::OnlyFailedServiceReturns) {
            targets.retain(|name, _| self.subject == Some(name));
        }
        targets
    }

    /// Takes the changes of a service back one by one, newest first, until one has to stay.
    fn walk_back(self, name: &str, limit: Option<&Limit>) -> Target {
        let service = self.find_service(name);
        let changes = Vec::from_iter(self.stack.list_changes(name));
        let count = changes.iter().rposition(|(release, _)| self.releases.contains(&release.number));
        let mut target = Target { spec: service.map(|service| (*service.spec).clone()), ..Target::default() };
        // The oldest version so far that no release has taken back, with the release that has made it.
        let mut lasting: Option<(Target, u64)> = None;
        let mut undone: BTreeSet<u64> = BTreeSet::new();
        for (release, change) in changes.into_iter().take(count.map_or(0, |position| position + 1)) {
            if !undone.contains(&release.number) && release.origin != ReleaseOrigin::Restart {
                lasting = Some((target.clone(), release.number));
            }
            if !self.releases.contains(&release.number) {
                // A restart changes no setting, so there is nothing to keep.
                if release.origin == ReleaseOrigin::Restart {
                    continue;
                }
                target.obstacle = Some(format!("release {} has changed it separately", release.number));
                break;
            }
            if let Some(limit) = limit.filter(|limit| release.number <= limit.release) {
                // A return that ends halfway must not bring back a version that was rolled back.
                let (reached, number) = lasting.unwrap_or((target, release.number));
                // "It stays" alone would sound as if it ran, and did not change.
                let prefix = match &reached.spec {
                    None => "its removal cannot be undone: ".to_owned(),
                    Some(spec) if service.is_some_and(|service| *service.spec == *spec) => String::new(),
                    Some(_) => format!("it can return only as far as release {number}: "),
                };
                return Target { obstacle: Some(format!("{prefix}{}", limit.reason)), ..reached };
            }
            undone.extend(&release.undoes);
            target.spec = revert(target.spec.as_ref(), change);
            target.had_completed = change.had_completed;
            target.reverted = Some(release.number);
        }
        target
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
