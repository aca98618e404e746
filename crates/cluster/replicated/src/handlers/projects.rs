//! Command that uploads the files of a stack's project, and the limits of uploads.
//!
//! The project is the directory of the Compose file. Containers can mount its files, so a client uploads them
//! before it applies the stack. They are stored as *contents*: chunks and listings, which refer to each other
//! by id.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    access::{Action, Refusal, Rights, User},
    command::Command,
    event::Event,
    state::{
        Rejection, State,
        projects::{measure, redact_content},
        reject_missing_files,
    },
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};
use wharf_model::{AuditEntry, ContainerSpec, ProjectContent, StackPattern, StackSpec, level::Level};

/// Largest size of the contents of a stack with all its versions, and of all stacks of a quota.
const MAX_STACK_BYTES: u64 = 256 << 20;
/// Size of all contents from which only admins can store more. Each controller has them in memory.
const MAX_CLUSTER_BYTES: u64 = 1 << 30;
/// Part of that size for the stacks of one account, together with the other previews of their source.
const MAX_ACCOUNT_BYTES: u64 = MAX_CLUSTER_BYTES / 2;
/// Largest number of stacks that a refusal names.
const MAX_NAMED_STACKS: usize = 3;

/// Stores contents for a stack that is about to be applied.
pub(crate) fn store<'a>(
    stack: &'a str,
    contents: &'a BTreeMap<Arc<str>, Arc<ProjectContent>>,
) -> Handler<'a> {
    // Returns the contents that the stack does not have yet.
    let list_new = move |state: &State| -> Vec<(Arc<str>, Arc<ProjectContent>)> {
        let new = contents.iter().filter(|(id, _)| state.project_content(stack, id).is_none());
        new.map(|(id, content)| (id.clone(), content.clone())).collect()
    };
    let check = move |user: User| {
        user.rights.check_creation(stack)?;
        check_shared_limits(user.state, user.rights, stack, measure(&list_new(user.state)))
    };
    let audit = move |_: &State| AuditEntry::new("project.upload", stack).in_stack(stack);
    let redact = |command: &mut Command| {
        if let Command::StoreProjectContents { contents, .. } = command {
            contents.values_mut().for_each(redact_content);
        }
    };
    Rules::for_users(Level::SIXTH, check, audit).with_secrets(redact).with_effects(move |state| {
        let new = list_new(state);
        // Everything to which a new listing refers must be in this command, or be stored already.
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

/// Returns the size in bytes of the stored contents of the stacks that `is_counted` selects by name.
fn measure_stacks(state: &State, is_counted: impl Fn(&str) -> bool) -> u64 {
    state.projects().iter().filter(|(stack, _)| is_counted(stack)).map(|(_, record)| record.bytes).sum()
}

/// Checks the limits that keep a user from filling the controllers' memory with many stacks.
fn check_shared_limits(state: &State, rights: &Rights, stack: &str, added: u64) -> Result<(), Refusal> {
    let refuse = |owner: &str, limit: u64, is_counted: &dyn Fn(&str) -> bool| {
        Err(Refusal::new(format!(
            "the projects of {owner} would have more than {} MiB of files ({}); remove stacks, or ask an admin to apply this one",
            limit >> 20,
            describe_holders(state, rights, is_counted)
        )))
    };
    for (name, quota) in state.quotas() {
        let is_counted = |stack: &str| quota.stacks.iter().any(|pattern| pattern.matches(stack));
        if is_counted(stack) && measure_stacks(state, is_counted).saturating_add(added) > MAX_STACK_BYTES {
            return refuse(&format!("quota {name}"), MAX_STACK_BYTES, &is_counted);
        }
    }
    if measure_stacks(state, |_| true).saturating_add(added) > MAX_CLUSTER_BYTES {
        return refuse("the cluster", MAX_CLUSTER_BYTES, &|_: &str| true);
    }
    // The rights of a preview cover only its own stack, but one person can push many branches.
    let is_sibling = |other: &str| {
        let source = state.find_source_of_preview(other);
        source.and_then(|source| stack.strip_prefix(&*source.name)).is_some_and(|rest| rest.starts_with('-'))
    };
    let is_own = |other: &str| rights.allows(Action::Deploy, other) || is_sibling(other);
    // A share would protect nobody from a user who may remove every stack.
    let owns_all = rights.list_patterns(Action::Deploy).any(|pattern| pattern.includes(&StackPattern::all()));
    if !owns_all && measure_stacks(state, is_own).saturating_add(added) > MAX_ACCOUNT_BYTES {
        return refuse("your stacks", MAX_ACCOUNT_BYTES, &is_own);
    }
    Ok(())
}

/// Names the largest of the counted stacks that the caller may read, and the size of the rest.
fn describe_holders(state: &State, rights: &Rights, is_counted: &dyn Fn(&str) -> bool) -> String {
    let mut visible = Vec::new();
    for (stack, record) in state.projects() {
        if is_counted(stack) && rights.allows(Action::Read, stack) {
            visible.push((Reverse(record.bytes), stack));
        }
    }
    visible.sort();
    let mut rest = measure_stacks(state, is_counted);
    let mut parts = Vec::new();
    for (Reverse(bytes), stack) in visible.into_iter().take(MAX_NAMED_STACKS) {
        rest -= bytes;
        parts.push(format!("{stack} has {} MiB", bytes >> 20));
    }
    parts.push(format!("other stacks have {} MiB", rest >> 20));
    parts.join(", ")
}

/// Checks that a stack has the files of a container. A container cannot name the files of another stack.
pub(super) fn check_files(state: &State, stack: &str, container: &ContainerSpec) -> Result<(), Rejection> {
    let is_complete = container.project_versions().all(|version| state.has_project_files(stack, version));
    if is_complete { Ok(()) } else { Err(reject_missing_files(stack)) }
}

/// Returns the event that stores the project of `spec`. It has to follow the events of the services, because
/// it deletes the contents that their templates do not need.
pub(super) fn apply_stack(state: &State, spec: &StackSpec) -> Result<Option<Event>, Rejection> {
    let stack = spec.name.as_str();
    spec.services.values().try_for_each(|service| check_files(state, stack, &service.template.container))?;
    if !spec.project.is_empty() && !state.has_project_files(stack, &spec.project) {
        return Err(reject_missing_files(stack));
    }
    // A stack that has never stored contents needs no event.
    if !state.projects().contains_key(stack) {
        return Ok(None);
    }
    Ok(Some(Event::ProjectApplied { stack: stack.into(), version: spec.project.clone() }))
}
