//! Files of the stacks' projects: uploads, their limits, and the deletion of contents that nothing needs.

use super::{
    Rejection, State,
    domain::Domain,
    handler::{Handler, Rules, redact_blob},
};
use crate::{
    access::{Refusal, User},
    command::Command,
    event::Event,
    level::Level,
    model::{AuditEntry, ContainerSpec, ProjectContent, StackSpec},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Largest size of the contents of a stack with all its versions, and of all stacks of a quota.
const MAX_STACK_BYTES: u64 = 256 << 20;
/// Size of all contents from which only admins can store more. Each controller has them in memory.
const MAX_CLUSTER_BYTES: u64 = 1 << 30;
/// Time for which uploaded contents wait for their stack to be applied, in milliseconds.
const UPLOAD_LIFETIME: u64 = 3_600_000;

impl State {
    /// Returns the version of a stack's project as it was last applied.
    #[must_use]
    pub fn project_version(&self, stack: &str) -> Option<&str> {
        self.projects.get(stack).map(|record| record.version.as_str()).filter(|version| !version.is_empty())
    }

    /// Returns a chunk or a listing of a stack.
    #[must_use]
    pub fn project_content(&self, stack: &str, id: &str) -> Option<&Arc<ProjectContent>> {
        self.project_contents.get(&(Arc::from(stack), Arc::from(id)))
    }

    /// Returns all chunks and listings of a stack with their ids.
    pub fn project_contents_of<'a>(
        &'a self,
        stack: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ProjectContent>)> + use<'a> {
        let stack: Arc<str> = stack.into();
        self.project_contents
            .range((stack.clone(), Arc::from(""))..)
            .take_while(move |((other, _), _)| *other == stack)
            .map(|((_, id), content)| (id, content))
    }
}

/// Stores contents for a stack that is about to be applied.
pub(crate) fn store<'a>(
    stack: &'a str,
    contents: &'a BTreeMap<Arc<str>, Arc<ProjectContent>>,
) -> Handler<'a> {
    let list_new = move |state: &State| -> Vec<(Arc<str>, Arc<ProjectContent>)> {
        let new = contents.iter().filter(|(id, _)| state.project_content(stack, id).is_none());
        new.map(|(id, content)| (id.clone(), content.clone())).collect()
    };
    let check = move |user: User| {
        user.rights.check_creation(stack)?;
        check_shared_limits(user.state, stack, measure(&list_new(user.state)))
    };
    let audit = move |_: &State| AuditEntry::new("project.upload", stack).in_stack(stack);
    let redact = |command: &mut Command| {
        if let Command::StoreProjectContents { contents, .. } = command {
            contents.values_mut().for_each(redact_content);
        }
    };
    Rules::for_users(Level::SIXTH, check, audit).with_secrets(redact).with_effects(move |state| {
        let new = list_new(state);
        let is_known = |id: &Arc<str>| contents.contains_key(id) || state.project_content(stack, id).is_some();
        if !new.iter().flat_map(|(_, content)| &content.parts).all(is_known) {
            return Err(reject_missing_files(stack));
        }
        if measure_stacks(state, |other| other == stack).saturating_add(measure(&new)) > MAX_STACK_BYTES {
            return Err(Rejection::Precondition(format!(
                "the files of stack {stack} would have more than {} MiB with their older versions; put large files \
                 into an image, or remove the service that has mounted them, and apply the stack again",
                MAX_STACK_BYTES >> 20
            )));
        }
        Ok(vec![Event::ProjectContentsStored { stack: stack.into(), contents: new }])
    })
}

pub(super) fn redact_content(content: &mut Arc<ProjectContent>) {
    redact_blob(&mut Arc::make_mut(content).data);
}

fn measure(contents: &[(Arc<str>, Arc<ProjectContent>)]) -> u64 {
    contents.iter().map(|(_, content)| content.measure()).fold(0, u64::saturating_add)
}

fn measure_stacks(state: &State, is_counted: impl Fn(&str) -> bool) -> u64 {
    state.projects.iter().filter(|(stack, _)| is_counted(stack)).map(|(_, record)| record.bytes).sum()
}

/// Checks the limits that keep a user from filling the controllers' memory with many stacks.
fn check_shared_limits(state: &State, stack: &str, added: u64) -> Result<(), Refusal> {
    let refuse = |owner: &str, limit: u64| {
        Err(Refusal(format!(
            "the projects of {owner} would have more than {} MiB of files; remove stacks, or ask an admin to apply this one",
            limit >> 20
        )))
    };
    for (name, quota) in state.quotas() {
        let is_counted = |stack: &str| quota.stacks.iter().any(|pattern| pattern.matches(stack));
        if is_counted(stack) && measure_stacks(state, is_counted).saturating_add(added) > MAX_STACK_BYTES {
            return refuse(&format!("quota {name}"), MAX_STACK_BYTES);
        }
    }
    if measure_stacks(state, |_| true).saturating_add(added) > MAX_CLUSTER_BYTES {
        return refuse("the cluster", MAX_CLUSTER_BYTES);
    }
    Ok(())
}

/// Returns the error for a spec that names files which its stack lacks.
#[must_use]
pub fn reject_missing_files(stack: &str) -> Rejection {
    Rejection::Conflict(format!(
        "the files of stack {stack} have changed in the meantime: apply the stack again"
    ))
}

/// Checks that a stack has the files of a container. Those of other stacks cannot be named.
pub(super) fn check_files(state: &State, stack: &str, container: &ContainerSpec) -> Result<(), Rejection> {
    let is_complete =
        container.project_versions().all(|version| state.project_content(stack, version).is_some());
    if is_complete { Ok(()) } else { Err(reject_missing_files(stack)) }
}

/// Returns the event that stores the project of `spec`. It has to follow the events of the services, because it deletes the
/// contents that their templates do not need.
pub(super) fn apply_stack(state: &State, spec: &StackSpec) -> Result<Option<Event>, Rejection> {
    let stack = spec.name.as_str();
    spec.services.values().try_for_each(|service| check_files(state, stack, &service.template.container))?;
    if !spec.project.is_empty() && state.project_content(stack, &spec.project).is_none() {
        return Err(reject_missing_files(stack));
    }
    let event = || Event::ProjectApplied { stack: stack.into(), version: spec.project.clone() };
    Ok(state.projects.contains_key(stack).then(event))
}

/// Forgets the project of a stack that was removed. The files of its services stay until these have stopped.
pub(super) fn remove_stack(state: &mut State, stack: &Arc<str>) {
    if let Some(record) = state.projects.get_mut(stack) {
        record.version.clear();
    }
    delete_unused(state, stack);
}

/// Returns the versions of a stack's files that have to stay.
fn list_needed_versions<'a>(state: &'a State, stack: &Arc<str>) -> Vec<&'a str> {
    let services = state.services_of(stack).chain(state.removing_services_in(stack));
    let templates = services.flat_map(|service| service.templates.values());
    let mounted = templates.flat_map(|template| template.spec.container.project_versions());
    let mut versions: Vec<&str> = mounted.chain(state.project_version(stack)).collect();
    // A source returns to such a spec if its new commit fails.
    for spec in state.list_fallbacks().filter(|spec| *spec.name == **stack) {
        versions.push(&spec.project);
        versions
            .extend(spec.services.values().flat_map(|service| service.template.container.project_versions()));
    }
    versions
}

/// Deletes the contents of a stack that nothing needs, unless they may belong to an upload in progress.
pub(super) fn delete_unused(state: &mut State, stack: &Arc<str>) {
    let Some(record) = state.projects.get(stack) else { return };
    if record.uploaded.is_some_and(|time| state.now.millis_since(time) < UPLOAD_LIFETIME) {
        return;
    }
    let mut record = record.clone();
    let versions: BTreeSet<&str> = list_needed_versions(state, stack).into_iter().collect();
    let listings = versions.iter().filter_map(|version| state.project_content(stack, version));
    let parts: BTreeSet<&str> = listings.flat_map(|listing| &listing.parts).map(|id| &**id).collect();
    let ids = state.project_contents_of(stack).map(|(id, _)| id.clone());
    let unused: Vec<Arc<str>> =
        ids.filter(|id| !versions.contains(&**id) && !parts.contains(&**id)).collect();
    for id in unused {
        if let Some(content) = state.project_contents.remove(&(stack.clone(), id)) {
            record.bytes = record.bytes.saturating_sub(content.measure());
        }
    }
    record.uploaded = None;
    if record.bytes == 0 {
        state.projects.remove(stack);
    } else {
        state.projects.insert(stack.clone(), record);
    }
}

/// Events about the files of projects.
pub(crate) struct Projects;

impl Domain for Projects {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ProjectContentsStored { stack, contents } => {
                for (id, content) in contents {
                    state.project_contents.insert((stack.clone(), id.clone()), content.clone());
                }
                let record = state.projects.entry(stack.clone()).or_default();
                record.bytes += measure(contents);
                record.uploaded = Some(state.now);
                // Clients may have abandoned their uploads.
                let uploading = state.projects.iter().filter(|(_, record)| record.uploaded.is_some());
                let uploading: Vec<Arc<str>> = uploading.map(|(stack, _)| stack.clone()).collect();
                for stack in &uploading {
                    delete_unused(state, stack);
                }
            }
            Event::ProjectApplied { stack, version } => {
                if let Some(record) = state.projects.get_mut(stack) {
                    record.version.clone_from(version);
                    record.uploaded = None;
                }
                delete_unused(state, stack);
            }
            _ => {}
        }
    }
}
