//! Keeps the data of a stack out of the volumes that the users of another stack can read.
//!
//! A spec names its volumes, and anybody may have created a volume with such a name: before the first apply,
//! or since the release to which a rollback leads. So this guard applies to admins, too, and to the rollbacks
//! that the cluster makes by itself. If the other stack has no further users, a file can share its volume by
//! the name. A rollback never begins that, because it means the volume of that time.

use super::{
    Refusal, Subject, find_service_owner, find_volume_owner, has_other_users, permits::is_permitted,
};
use crate::{command::Command, state::State};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{DataId, RUN_STACK, ServiceName, ServiceSpec, StackSpec, expand::may_expand_to};
use wharf_units::CommandLine;

/// Checks the volumes that a command newly gives to a stack. The commands that are not named here change no
/// mounts.
pub fn check_foreign_volumes(state: &State, command: &Command) -> Result<(), Refusal> {
    match command {
        Command::ApplyStack { spec, .. } => check_file(state, spec),
        Command::RollBack { rollback } => check_rollback(state, &rollback.spec),
        Command::ApplyService { service, spec, .. } => check_single_service(state, service, spec),
        Command::Run { name, spec, .. } => {
            check_single_service(state, &ServiceName::new(RUN_STACK, name), spec)
        }
        _ => Ok(()),
    }
}

/// With `external: true`, the author of a file says that a volume is not the stack's own.
fn check_file(state: &State, spec: &StackSpec) -> Result<(), Refusal> {
    let is_external = |name: &str| spec.volumes.get(name).is_some_and(|volume| volume.external);
    let mounted = list_stack_mounts(state, spec).into_iter();
    let mounted = mounted.filter(|name| !is_external(name) && !is_accepted(state, spec, name));
    for name in list_new_declarations(state, spec).chain(mounted) {
        if let Some(owner) = find_other_owner(state, &spec.name, &name) {
            return Err(Subject::Volume(&name).explain(&format!(
                "it exists already, and the users of stack {owner} can read it: choose another name, or declare it \
                 with external: true"
            )));
        }
    }
    Ok(())
}

/// An earlier `external: true` says nothing about the volume that has the name now. The refusal names no
/// stack, because it may become the reason of a release.
fn check_rollback(state: &State, spec: &StackSpec) -> Result<(), Refusal> {
    let mut names = list_new_declarations(state, spec).chain(list_stack_mounts(state, spec));
    let is_foreign = |name: &str| {
        find_other_owner(state, &spec.name, name).is_some() || has_changed_hands(state, &spec.name, name)
    };
    match names.find(|name| is_foreign(name) && !is_accepted(state, spec, name)) {
        None => Ok(()),
        Some(name) => Err(Subject::Volume(&name).explain(
            "a volume of another stack has this name now: apply the earlier file with another name for the volume",
        )),
    }
}

/// Returns whether somebody else has got the name of a volume since `stack` has last mounted it. An unwritten
/// volume without a stack is nobody's yet.
fn has_changed_hands(state: &State, stack: &str, name: &str) -> bool {
    let Some((stack, volume)) = state.stack(stack).zip(state.volume(name)) else { return false };
    let owner = find_volume_owner(volume);
    if owner == stack.name || (owner == RUN_STACK && volume.data.list_writers().is_empty()) {
        return false;
    }
    let mounts_it = |spec: &Arc<ServiceSpec>| {
        spec.template
            .container
            .volume_names()
            .any(|own| may_expand_to(own, name, /* allow_empty */ true))
    };
    let mut releases = stack.releases.iter().rev();
    let last = releases.find(|release| release.services.values().flat_map(|own| &own.before).any(mounts_it));
    last.is_some_and(|release| volume.created > release.created || !volume.former_names.is_empty())
}

/// Docker's clients cannot say that a volume is external, so a permit says it. A container without a stack
/// may mount each volume that its caller may use.
fn check_single_service(state: &State, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Refusal> {
    let stack = find_service_owner(name, spec);
    if stack == RUN_STACK {
        return Ok(());
    }
    for volume in list_new_mounts(state, name, spec) {
        if let Some(owner) = find_other_owner(state, stack, &volume)
            && !is_used_by(state, stack, &volume)
            && !has_permit(state, stack, &volume)
        {
            let command = CommandLine::wharf(["permit", "add", stack, format!("volume:{volume}").as_str()]);
            return Err(Subject::Volume(&volume).explain(&format!(
                "it exists already, and the users of stack {owner} can read it: choose another name; if it is \
                 to be shared, an admin can allow it: {command}"
            )));
        }
    }
    Ok(())
}

/// Returns the stack of a volume, if somebody may deploy that stack, but not `stack`.
fn find_other_owner<'a>(state: &'a State, stack: &str, name: &'a str) -> Option<&'a str> {
    let owner = Subject::Volume(name).find_owner_for_use(state)?;
    (owner != stack && has_other_users(state, owner, stack)).then_some(owner)
}

/// Returns the volumes that `spec` declares as its own, and that its stack does not declare so far.
fn list_new_declarations<'a>(state: &'a State, spec: &'a StackSpec) -> impl Iterator<Item = String> {
    let present = state.stack(&spec.name);
    let own = spec.volumes.iter().filter(|(_, volume)| !volume.external).map(|(name, _)| name);
    own.filter(move |name| present.is_none_or(|stack| !stack.volumes.contains_key(*name))).cloned()
}

fn list_stack_mounts(state: &State, spec: &StackSpec) -> BTreeSet<String> {
    let services = spec.services.iter();
    services
        .flat_map(|(name, wanted)| list_new_mounts(state, &ServiceName::new(&spec.name, name), wanted))
        .collect()
}

/// Returns the volumes that a service can write with `spec`, unless its mounts stay the same.
fn list_new_mounts(state: &State, name: &ServiceName, spec: &ServiceSpec) -> Vec<String> {
    let container = &spec.template.container;
    let is_unchanged = state
        .service_named(name)
        .is_some_and(|present| present.spec.template.container.mounts == container.mounts);
    if is_unchanged || container.volume_names().next().is_none() {
        return Vec::new();
    }
    let written = state.list_writable_data(name, spec, &[spec]).into_keys();
    written.filter(|data| matches!(data, DataId::Volume(_))).map(|data| data.as_str().to_owned()).collect()
}

/// Returns whether a stack may mount a volume, whoever can read it. A permit does not count for a volume that
/// the spec takes for its own.
fn is_accepted(state: &State, spec: &StackSpec, name: &str) -> bool {
    let is_foreign = spec.volumes.get(name).is_none_or(|volume| volume.external);
    (is_foreign && has_permit(state, &spec.name, name)) || is_used_by(state, &spec.name, name)
}

fn has_permit(state: &State, stack: &str, name: &str) -> bool {
    is_permitted(state, stack, &Subject::Volume(name).to_privilege())
}

/// Returns whether a stack mounts a volume, or has written it. The writers of a removed volume go with it.
fn is_used_by(state: &State, stack: &str, name: &str) -> bool {
    let Some(volume) = state.volume(name) else { return false };
    let is_of_stack = |user: &ServiceName| {
        state.service_named(user).is_some_and(|service| find_service_owner(user, &service.spec) == stack)
    };
    find_volume_owner(volume) == stack
        || volume.data.list_writers().iter().any(|writer| *writer.service.stack == *stack)
        || state.services_using_volume(name).iter().any(is_of_stack)
}
