//! Prevents privilege escalation through things that happen after a request, when there is no caller to
//! check.
//!
//! A spec stores its writer as its *author*. The roles of a non-admin author are checked later ("late"):
//!
//! * when a task is placed, because only then a volume name such as `data-{{.Task.Slot}}` gets its value, and
//!   the task whose namespaces are shared is known
//! * when a job starts a run, or a user adds replicas, because an admin may have taken a permit away
//! * when a backup runs a command that a label of the service names
//!
//! The state machine checks placements, too. So a change of the functions `check_late_…`, or of
//! what they call needs a feature level. They do not apply to the specs of admins.

use super::{
    Action, Privilege, Refusal, Rights, SocketUpdate, Subject, check_entry, check_privilege,
    find_service_owner,
    permits::{check_privileges, is_permitted},
    privileges::{list_container_privileges, list_service_privileges},
    routes::{has_limited_routes, is_route_label, limit_routes},
};
use crate::{
    command::{Command, Rollback},
    replay,
    state::{Candidate, State},
};
use std::sync::Arc;
use wharf_model::{
    Author, BackupPolicy, Delegate, HolderRole, Principal, Service, ServiceName, ServiceSpec, Source,
    StackSpec, Task, TemplateVersion, VolumeSpec, expand::has_placeholder, level::Level,
};
use wharf_routes::labels::has_route_labels;

impl Rights {
    /// Returns the author that a state stores in the spec of a writer with these rights.
    #[must_use]
    pub fn to_writer(&self, state: &State) -> Author {
        replay::authors::lower_for_spec(self.to_author(), state.level())
    }

    /// Returns the author that a state stores in a backup policy or an undo of a caller with these rights.
    fn to_decider(&self, state: &State) -> Author {
        replay::authors::lower_for_decision(self.to_author(), state.level())
    }

    fn to_author(&self) -> Author {
        if self.is_admin() { Author::Admin } else { Author::User(self.grants().to_vec()) }
    }

    /// Returns the rights that are stored for an author.
    #[must_use]
    pub fn of_author(author: &Author) -> Self {
        match author {
            Author::Unrecorded | Author::Admin => Rights::ADMIN,
            Author::User(grants) => grants.iter().cloned().collect(),
        }
    }
}

/// Sets the author of a new spec, whose writer has these `rights`. `previous` is the spec that it replaces,
/// and `update` says whether the writer has sent the whole spec, or changed only a part.
pub fn record_author(
    state: &State,
    rights: &Rights,
    previous: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    update: SocketUpdate,
) {
    if !rights.is_admin() {
        // Marks the spec, so that its HTTP routes need permits.
        limit_routes(spec);
    }
    spec.author = rights.to_writer(state);
    if let Some(previous) = previous
        && update == SocketUpdate::Partial
        && needs_same_rights(previous, spec)
    {
        // An admin who only scales a service or changes its image has not approved the rest of the spec.
        spec.author.share_with(&previous.author);
    }
}

/// Sets the authors of the backup policies of a stack, whose writer has these `rights`. A policy that stays
/// the same, for the same directory, keeps its author.
pub fn record_backup_authors(state: &State, rights: &Rights, spec: &mut StackSpec) {
    let declared = state.stack(&spec.name).map(|stack| &stack.volumes);
    for (name, VolumeSpec { backup, options, .. }) in &mut spec.volumes {
        let Some(policy) = backup else { continue };
        let present = declared.and_then(|volumes| volumes.get(name)).filter(|old| old.options == *options);
        let kept = present
            .and_then(|old| old.backup.as_deref())
            .filter(|old| **old == BackupPolicy { author: old.author.clone(), ..(**policy).clone() });
        let author = kept.map_or_else(|| rights.to_decider(state), |old| old.author.clone());
        Arc::make_mut(policy).author = author;
    }
}

/// Makes a non-admin user the author of all that an undo restores, as if this user had applied it. An admin's
/// undo restores the earlier authors.
pub fn record_undo_author(state: &State, rights: &Rights, rollback: &mut Rollback) {
    if rights.is_admin() {
        return;
    }
    let StackSpec { name: stack, services, .. } = &mut rollback.spec;
    for (name, spec) in services {
        if state.service_named(&ServiceName::new(stack, name)).is_none_or(|present| *present.spec != *spec) {
            record_author(state, rights, /* previous */ None, spec, SocketUpdate::Whole);
        }
    }
    record_backup_authors(state, rights, &mut rollback.spec);
    rollback.author = rights.to_decider(state);
}

/// Checks that no container which a non-admin user creates or changes would have the rights of an admin. A
/// call that forgets to record its author thus fails.
///
/// # Errors
/// When such a spec does not name a user.
pub fn check_authorship(state: &State, rights: &Rights, command: &Command) -> Result<(), Refusal> {
    if rights.is_admin() {
        return Ok(());
    }
    let is_covered = |name: &ServiceName, spec: &ServiceSpec| {
        let present = state.service_named(name).map(|service| &service.spec.template.container);
        !spec.author.is_admin() || present == Some(&spec.template.container)
    };
    let has_authors = |stack: &StackSpec| {
        stack.services.iter().all(|(name, spec)| is_covered(&ServiceName::new(&stack.name, name), spec))
    };
    let is_recorded = match command {
        Command::ApplyStack { spec, .. } => has_authors(spec),
        Command::RollBack { rollback } => has_authors(&rollback.spec),
        Command::ApplyService { service, spec, .. } => is_covered(service, spec),
        Command::Run { spec, .. } => !spec.author.is_admin(),
        _ => true,
    };
    if is_recorded {
        return Ok(());
    }
    Err(Refusal::new(
        "a changed service would keep the rights of an admin: apply it with its whole stack".to_owned(),
    ))
}

/// Adapts a spec that has got an older `template` without the rest of its settings.
///
/// The labels of both declare routes together, and nobody has checked this combination. So if a non-admin
/// user has written either, the routes need permits. An admin's spec would give the template an
/// admin's rights.
pub fn credit_template(spec: &mut ServiceSpec, template: &TemplateVersion) {
    spec.author.share_with(&template.author);
    if !spec.author.is_admin() && spec.template.container.labels.keys().any(|label| is_route_label(label)) {
        limit_routes(spec);
    }
}

/// Returns whether `new` needs no other rights than `old`: both are equal in all settings that are later
/// checked against the author's roles, and `new` has no routes that only an admin may have.
fn needs_same_rights(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let has_routes = |spec: &ServiceSpec| has_route_labels([&spec.template.container.labels, &spec.labels]);
    // Routes without the mark of `limit_routes` need no permits, so only an admin can have written them.
    let has_unrestricted_routes = |spec: &ServiceSpec| !has_limited_routes(spec) && has_routes(spec);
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
        && !has_unrestricted_routes(new)
}

/// Returns whether the labels of a service may decide what happens in a task, such as the command of a
/// backup. The author of the labels must be allowed to enter the task: after a user's update, the service may
/// still have a privileged task of an admin's template.
pub(crate) fn may_labels_control(state: &State, service: &Service, task: &Task) -> bool {
    let author = &service.spec.author;
    author.is_admin() || check_task_entry(state, author, task).is_ok()
}

/// Returns whether the author of a new task (`candidate`) may know what another stack has.
pub(crate) fn may_author_read(state: &State, candidate: Candidate<'_>, stack: &str) -> bool {
    find_author(state, candidate)
        .is_none_or(|(_, author)| Rights::of_author(author).allows(Action::Read, stack))
}

/// Checks that a new task (`candidate`) may get the volume `name`, whose placeholders are filled in. Somebody
/// else may have created this volume after the template was accepted.
pub(crate) fn check_late_volume(state: &State, candidate: Candidate<'_>, name: &str) -> Result<(), Refusal> {
    let Some((service, author)) = find_author(state, candidate) else { return Ok(()) };
    let stack = find_service_owner(&service.name, &service.spec);
    let rights = Rights::of_author(author);
    let subject = Subject::Volume(name);
    match state.volume(name) {
        // A stack may always use its own volumes. Otherwise, a database would not start again after its stack
        // has lost a permit.
        Some(volume) if volume.stack.as_deref() == Some(stack) => Ok(()),
        Some(_) => subject.check_access(state, &rights, Action::Deploy, stack, "the task"),
        // Placeholders can produce the name of a volume that another stack is about to create. Stacks name
        // their volumes `STACK_NAME`, so the name belongs to its longest prefix that is an existing stack or
        // a stack of the author.
        None => {
            let mut prefixes = name.rmatch_indices('_').map(|(end, _)| &name[..end]);
            let name_owner = prefixes
                .find(|prefix| state.stack(prefix).is_some() || rights.allows(Action::Deploy, prefix));
            match name_owner {
                Some(other) if !rights.allows(Action::Deploy, other) => {
                    check_privilege(state, stack, "the task", &subject.to_privilege())
                }
                _ => Ok(()),
            }
        }
    }
}

/// Checks that the stack still has the permits for a user's settings that can give root, before the service
/// gets further work: a run, or more replicas. Its present slots go on without them.
///
/// # Errors
/// When a permit has been taken back.
pub fn check_late_permits(state: &State, service: &Service) -> Result<(), Refusal> {
    if service.spec.author.is_admin() || state.level() < Level::STORED_AUTHORITY {
        return Ok(());
    }
    let stack = find_service_owner(&service.name, &service.spec);
    let mut privileges = list_service_privileges(&service.spec);
    for volume in service.spec.template.container.volume_names().map(Subject::Volume) {
        // `check_late_volume` checks the volumes of other stacks.
        if volume.find_owner(state) == Some(stack) && !is_permitted(state, stack, &volume.to_privilege()) {
            privileges.extend(volume.list_privileges(state));
        }
    }
    privileges.retain(Privilege::can_give_root);
    check_privileges(state, stack, &format!("service {}", service.name), &privileges)
}

/// Checks that a new task may use the namespaces of the task `other`, or run its command there.
pub(crate) fn check_late_entry(state: &State, candidate: Candidate<'_>, other: &Task) -> Result<(), Refusal> {
    find_author(state, candidate).map_or(Ok(()), |(_, author)| check_task_entry(state, author, other))
}

/// Checks that an author may run commands in the container of a task.
fn check_task_entry(state: &State, author: &Author, task: &Task) -> Result<(), Refusal> {
    let Some(service) = state.service(task.service) else { return Ok(()) };
    let Some(template) = service.templates.get(&task.template_version) else { return Ok(()) };
    let rights = Rights::of_author(author);
    // If the template's writer had no more rights than this author, entering it gains nothing. It was
    // accepted earlier, and remains accessible even if an admin has since removed a permit.
    if rights.includes(&Rights::of_author(&template.author)) {
        return Ok(());
    }
    check_entry(state, &rights, service, &template.spec.container)
}

/// Returns the service of a new task, and the non-admin user who has chosen the names in its template.
/// Returns `None` if an admin has chosen them.
fn find_author<'a>(state: &'a State, candidate: Candidate<'_>) -> Option<(&'a Service, &'a Author)> {
    let service = state.service(candidate.service)?;
    // Shortcut: few services are those of users, and comparing templates takes long.
    if service.spec.author.is_admin() && service.templates.values().all(|template| template.author.is_admin())
    {
        return None;
    }
    let template = find_template_version(service, candidate);
    if let Some(template) = template.filter(|template| !template.author.is_admin()) {
        return Some((service, &template.author));
    }
    // The template is an admin's, or is unknown. The author of the current spec still counts if the template
    // is unknown, or if its volume names have placeholders: these can be filled from the service's labels,
    // which that author has written.
    let may_use_labels = candidate.template.container.volume_names().any(has_placeholder);
    let author = &service.spec.author;
    ((may_use_labels || template.is_none()) && !author.is_admin()).then_some((&**service, author))
}

/// Returns the stored version of a candidate's template. A candidate has only a reference to the template,
/// and no version number. So this function compares pointers first, which is fast, and then values.
fn find_template_version<'a>(service: &'a Service, candidate: Candidate<'_>) -> Option<&'a TemplateVersion> {
    if std::ptr::eq(candidate.template, &service.spec.template) {
        return service.templates.get(&service.template_version);
    }
    let by_pointer =
        service.templates.values().find(|template| std::ptr::eq(&*template.spec, candidate.template));
    by_pointer
        .or_else(|| service.templates.values().rev().find(|template| *template.spec == *candidate.template))
}

impl Rights {
    /// Returns the current roles of a delegate: the user or admin in whose name the cluster acts. There are
    /// none after the user's account was removed, or the admin's certificate was revoked.
    #[must_use]
    pub fn of_delegate(state: &State, delegate: &Delegate) -> Self {
        if delegate.account == Principal::Admin && state.is_revoked(HolderRole::Admin, &delegate.admin) {
            return Rights::default();
        }
        Rights::of_owner(state, &delegate.account)
    }
}

impl Rights {
    /// Returns the current rights with which a source (a Git repository that the cluster deploys from)
    /// deploys `stack`. This is either its main stack, which has the source's name, or the preview of another
    /// branch. Whoever can push a branch controls its preview, so a preview has no role in another stack.
    #[must_use]
    pub fn of_source(state: &State, source: &Source, stack: &str) -> Self {
        let rights = Rights::of_delegate(state, &source.author);
        if *source.name == *stack { rights } else { rights.confine_to(stack) }
    }
}
