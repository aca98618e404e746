//! Decides which historical metrics, logs and audit entries a user may read.
//!
//! Roles refer to stacks by name, and other people can reuse the name of a removed stack. They must not see
//! the data of the removed stack. So a user gets each readable stack with its creation time, and may not read
//! the data of services that were created before it.

use wharf_model::RUN_STACK;
use wharf_proto::v1::ReadableStacks;
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Returns the stacks in which a user may take an action, each with its creation time.
pub(crate) fn list_readable_stacks(state: &State, rights: &Rights, action: Action) -> ReadableStacks {
    if rights.allows(action, "*") {
        return ReadableStacks { all: true, ..ReadableStacks::default() };
    }
    list_existing_stacks(state, rights, action)
}

/// Like [`list_readable_stacks`], but names each stack even for a user who may read all of them.
pub(crate) fn list_existing_stacks(state: &State, rights: &Rights, action: Action) -> ReadableStacks {
    let mut readable = ReadableStacks::default();
    let declared = state.stacks().map(|stack| (stack.name.as_str(), stack.created.0));
    // A project of Docker Compose has no stack record. Its containers are services in `RUN_STACK`, whose
    // labels name the project. It is regarded as created with its oldest container.
    let labelled = state
        .services_of(RUN_STACK)
        .map(|service| (find_service_owner(&service.name, &service.spec), service.created.0));
    // The built-in `RUN_STACK` has always existed, so its creation time is 0.
    for (stack, created) in declared.chain(labelled).chain([(RUN_STACK, 0)]) {
        if rights.allows(action, stack) {
            let earliest = readable.created.entry(stack.to_owned()).or_insert(created);
            *earliest = created.min(*earliest);
        }
    }
    readable
}
