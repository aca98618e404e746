//! Command that renames a standalone container. Such a container is stored as a service of the stack `run`.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    access::{Action, User, check_rename},
    audit::entry_for_service,
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{Rejection, State, tasks::standalone::replace_alias},
};
use std::sync::Arc;
use wharf_model::{AuditEntry, RUN_STACK, ServiceName, ids::ServiceId, level::Level, local_name::local_name};

/// Renames a container. Its name in networks changes too.
pub(crate) fn rename(id: ServiceId, name: &str) -> Handler<'_> {
    let check = move |user: User| {
        user.check_found(Action::Deploy, user.state.service(id))?;
        check_rename(user.state, id, name)
    };
    let audit = move |state: &State| {
        let entry = state.service(id).map_or_else(
            || AuditEntry::new("container.rename", id.to_string()),
            |found| entry_for_service(state, "container.rename", &found.name),
        );
        entry.with_detail(format!("to {name}"))
    };
    Rules::for_users(Level::FOURTH, check, audit).with_effects(move |state| {
        let missing = || Rejection::missing("container", id);
        let service = state.service(id).filter(|service| !service.removing).ok_or_else(missing)?;
        let old_name = &service.name;
        if !service.is_standalone() {
            return Err(Rejection::Precondition(format!(
                "{old_name} cannot be renamed: only containers that were created without starting them can"
            )));
        }
        let new_name = ServiceName::new(RUN_STACK, name);
        if new_name == *old_name {
            return Err(Rejection::Invalid(format!("{old_name} has this name already")));
        }
        if state.service_named(&new_name).is_some() {
            return Err(Rejection::Conflict(format!(
                "there is already a run {new_name}: choose another name"
            )));
        }
        let mut spec = (*service.spec).clone();
        let networks = spec.template.container.networks.values_mut();
        let aliases = networks.flat_map(|network| &mut network.aliases);
        // `local_name` removes the suffix `@NODE` of a container that was created at a node's socket.
        replace_alias(aliases, local_name(&old_name.service), local_name(name));
        Ok(vec![Event::ServiceRenamed { id, name: new_name, spec: Arc::new(spec) }])
    })
}
