//! Keeps what happens later without a caller within the rights of the user who wrote a spec: commands of
//! backups, and names that get their meaning only when a task is placed.
//!
//! The state machine checks placements, too. So a change of [`check_late_volume`], [`check_late_entry`] or of
//! what they call needs a feature level. They only apply to specs with an author.

use super::{
    Action, Refusal, Rights, SocketUpdate, Subject, check_entry, check_privilege, find_service_owner,
    privileges::list_container_privileges,
    routes::{has_limited_routes, limit_routes},
};
use crate::{
    level::Level,
    model::{Author, Delegate, HolderRole, Service, ServiceSpec, Source, Task, expand::has_placeholder},
    state::{Candidate, State},
};
use wharf_routes::labels::has_route_labels;

impl Author {
    pub(crate) fn to_rights(&self) -> Rights {
        self.grants.iter().cloned().collect()
    }
}

/// Records in a new spec the rights of its writer.
pub fn record_author(
    state: &State,
    rights: &Rights,
    previous: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    update: SocketUpdate,
) {
    if !rights.is_admin() {
        limit_routes(spec);
    }
    spec.author = match previous {
        _ if state.level() < Level::SIXTH => None,
        _ if !rights.is_admin() => Some(Author { grants: rights.grants().to_vec() }),
        // An admin who only scales a service or changes its image has not approved the rest of it.
        Some(previous) if update == SocketUpdate::Partial && has_same_reach(previous, spec) => {
            previous.author.clone()
        }
        _ => None,
    };
}

/// Returns whether two specs are equal in everything for which their author is asked later.
fn has_same_reach(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let has_routes = |spec: &ServiceSpec| has_route_labels([&spec.template.container.labels, &spec.labels]);
    let before = &old.template.container;
    let after = &new.template.container;
    before.mounts == after.mounts
        && before.shared_namespaces == after.shared_namespaces
        && before.exec_in == after.exec_in
        && before.networks.keys().eq(after.networks.keys())
        && before
            .files
            .iter()
            .map(|file| (file.kind, &file.source))
            .eq(after.files.iter().map(|file| (file.kind, &file.source)))
        && list_container_privileges(before) == list_container_privileges(after)
        && (has_limited_routes(new) || !has_routes(new))
}

/// Returns whether the labels of a service may decide what happens in one of its tasks. A user can write the
/// labels of a service that still has a task of an admin.
pub(crate) fn may_labels_control(state: &State, service: &Service, task: &Task) -> bool {
    service.spec.author.as_ref().is_none_or(|author| check_task_entry(state, author, task).is_ok())
}

/// Checks that a new task may get a volume, whose name has no placeholders any more. Somebody else may have
/// created it after the template was accepted.
pub(crate) fn check_late_volume(state: &State, candidate: Candidate<'_>, name: &str) -> Result<(), Refusal> {
    let Some((service, author)) = find_author(state, candidate) else { return Ok(()) };
    let stack = find_service_owner(&service.name, &service.spec);
    let rights = author.to_rights();
    let subject = Subject::Volume(name);
    match state.volume(name) {
        // Without this case, a database would not start again after its stack has lost a permit.
        Some(volume) if volume.stack.as_deref() == Some(stack) => Ok(()),
        Some(_) => subject.check_access(state, &rights, Action::Deploy, stack, "the task"),
        // Placeholders can make the name of a volume that another stack is about to create.
        None => {
            let mut prefixes = name.rmatch_indices('_').map(|(end, _)| &name[..end]);
            match prefixes
                .find(|prefix| state.stack(prefix).is_some() || rights.allows(Action::Deploy, prefix))
            {
                Some(other) if !rights.allows(Action::Deploy, other) => {
                    check_privilege(state, stack, "the task", &subject.to_privilege())
                }
                _ => Ok(()),
            }
        }
    }
}

/// Checks that a new task may use the namespaces of the task `other`, or run its command there.
pub(crate) fn check_late_entry(state: &State, candidate: Candidate<'_>, other: &Task) -> Result<(), Refusal> {
    find_author(state, candidate).map_or(Ok(()), |(_, author)| check_task_entry(state, author, other))
}

fn check_task_entry(state: &State, author: &Author, task: &Task) -> Result<(), Refusal> {
    let Some(service) = state.service(task.service) else { return Ok(()) };
    let Some(template) = service.templates.get(&task.template_version) else { return Ok(()) };
    let rights = author.to_rights();
    // Users keep what was accepted for them, also if a permit is taken away.
    if template.author.as_ref().is_some_and(|other| rights.includes(&other.to_rights())) {
        return Ok(());
    }
    check_entry(state, &rights, service, &template.spec.container)
}

/// Returns the user who has chosen the names in the template of a task; `None` for an admin.
fn find_author<'a>(state: &'a State, candidate: Candidate<'_>) -> Option<(&'a Service, &'a Author)> {
    let service = state.service(candidate.service)?;
    // Few services have an author, and comparing templates takes long.
    if service.spec.author.is_none() && service.templates.values().all(|template| template.author.is_none()) {
        return None;
    }
    let mut templates = service.templates.values();
    let template = if std::ptr::eq(candidate.template, &service.spec.template) {
        service.templates.get(&service.template_version)
    } else {
        templates.find(|template| std::ptr::eq(&*template.spec, candidate.template)).or_else(|| {
            service.templates.values().rev().find(|template| *template.spec == *candidate.template)
        })
    };
    // The labels of the service fill placeholders.
    let uses_labels = candidate.template.container.volume_names().any(has_placeholder);
    let of_labels = service.spec.author.as_ref().filter(|_| uses_labels || template.is_none());
    Some((service, template.and_then(|template| template.author.as_ref()).or(of_labels)?))
}

impl Delegate {
    /// Returns the current roles. There are none after the account was removed, or the certificate revoked.
    #[must_use]
    pub fn find_rights(&self, state: &State) -> Rights {
        if self.account.is_none() && state.is_revoked(HolderRole::Admin, &self.admin) {
            return Rights::default();
        }
        Rights::of_owner(state, self.account.as_deref())
    }
}

impl Source {
    /// Returns the current rights with which the source deploys one of its stacks. Whoever can push a branch
    /// writes its preview, so a preview has no role in another stack.
    #[must_use]
    pub fn find_rights(&self, state: &State, stack: &str) -> Rights {
        let rights = self.author.find_rights(state);
        if *self.name == *stack { rights } else { rights.confine_to(stack) }
    }
}
