//! Prevents privilege escalation through things that happen after a request, when there is no caller to
//! check.
//!
//! A spec that a non-admin user writes stores that user's roles as its *author*. A spec of an admin has no
//! author. The author's roles are checked later ("late"):
//!
//! * when a task is placed, because only then a volume name such as `data-{{.Task.Slot}}` gets its value, and
//!   the task whose namespaces are shared is known
//! * when a backup runs a command that a label of the service names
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
    if !stores_authors(state) {
        spec.author = None;
    } else if !rights.is_admin() {
        spec.author = Some(Author { grants: rights.grants().to_vec() });
    } else if let Some(previous) = previous
        && update == SocketUpdate::Partial
        && needs_same_rights(previous, spec)
    {
        // An admin who only scales a service or changes its image has not approved the rest of the spec.
        spec.author.clone_from(&previous.author);
    } else {
        spec.author = None;
    }
}

/// Specs have no author below feature level 6.
fn stores_authors(state: &State) -> bool {
    state.level() >= Level::SIXTH
}

/// Returns whether two specs are equal in all settings that are later checked against the author's roles.
fn needs_same_rights(old: &ServiceSpec, new: &ServiceSpec) -> bool {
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

/// Returns whether the labels of a service may decide what happens in a task, such as the command of a
/// backup. The author of the labels must be allowed to enter the task: after a user's update, the service may
/// still have a privileged task of an admin's template.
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
            // The longest prefix that names an existing stack, or a stack of the author, owns the name.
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

/// Checks that an author may run commands in the container of a task.
fn check_task_entry(state: &State, author: &Author, task: &Task) -> Result<(), Refusal> {
    let Some(service) = state.service(task.service) else { return Ok(()) };
    let Some(template) = service.templates.get(&task.template_version) else { return Ok(()) };
    let rights = author.to_rights();
    // A template of a user with no more rights than this author was accepted earlier. It remains accessible
    // even if an admin has since removed a permit.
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
    // The candidate has no template version. Search by address first, which is fast, and then by value.
    let template = if std::ptr::eq(candidate.template, &service.spec.template) {
        service.templates.get(&service.template_version)
    } else {
        let by_address =
            service.templates.values().find(|template| std::ptr::eq(&*template.spec, candidate.template));
        by_address.or_else(|| {
            service.templates.values().rev().find(|template| *template.spec == *candidate.template)
        })
    };
    if let Some(author) = template.and_then(|template| template.author.as_ref()) {
        return Some((service, author));
    }
    // The labels of the service fill placeholders, so their author can choose volumes in an admin's template.
    let uses_labels = candidate.template.container.volume_names().any(has_placeholder);
    if uses_labels || template.is_none() { Some((service, service.spec.author.as_ref()?)) } else { None }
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
    /// Returns the current rights with which a Git source deploys its main stack or the preview of a branch.
    /// Whoever can push a branch controls its preview, so a preview has no role in another stack.
    #[must_use]
    pub fn find_rights(&self, state: &State, stack: &str) -> Rights {
        let rights = self.author.find_rights(state);
        if *self.name == *stack { rights } else { rights.confine_to(stack) }
    }
}
