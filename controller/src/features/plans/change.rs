//! The kinds of changes that have a plan.

use std::{collections::BTreeMap, sync::Arc};

use wharf_model::{ServiceName, ServiceSpec, StackSpec};
use wharf_replicated::{
    command::{Command, Rollback},
    event::Event,
    handlers::derive_events,
    state::{Rejection, State},
};

/// Change of the services of one stack.
pub enum Change {
    /// The stack gets this spec.
    Stack(Box<StackSpec>),
    /// Services return to earlier specs.
    Rollback(Box<Rollback>),
    /// One service is created or changed, as through Docker's API.
    Service {
        /// Its full name.
        name: ServiceName,
        /// Its new spec.
        spec: Arc<ServiceSpec>,
        /// Version that it must have; 0 if it must not exist.
        expected_version: u64,
    },
    /// The state machine derives the new specs itself, as for an automatic image update.
    Derived {
        /// Command that makes the change.
        command: Box<Command>,
        /// The services that it changes, with their new specs.
        changed: Box<StackSpec>,
    },
}

impl Change {
    /// Returns the change that a command makes to the existing services of a stack.
    pub(crate) fn derive(state: &State, stack: &str, command: Command) -> Result<Self, Rejection> {
        let mut changed = StackSpec { name: stack.to_owned(), ..StackSpec::default() };
        for event in derive_events(state, &command)? {
            if let Event::ServiceUpdated { id, spec, .. } = event
                && let Some(service) = state.service(id)
            {
                changed.services.insert(service.name.service.to_string(), ServiceSpec::clone(&spec));
            }
        }
        Ok(Change::Derived { command: Box::new(command), changed: Box::new(changed) })
    }

    pub(super) fn get_stack(&self) -> &str {
        match self {
            Change::Stack(spec) | Change::Derived { changed: spec, .. } => &spec.name,
            Change::Rollback(rollback) => &rollback.spec.name,
            Change::Service { name, .. } => &name.stack,
        }
    }

    /// Returns the new specs of the services that the change names.
    pub(super) fn to_spec(&self) -> StackSpec {
        match self {
            Change::Stack(spec) | Change::Derived { changed: spec, .. } => StackSpec::clone(spec),
            Change::Rollback(rollback) => rollback.spec.clone(),
            Change::Service { name, spec, .. } => StackSpec {
                name: name.stack.to_string(),
                services: BTreeMap::from([(name.service.to_string(), ServiceSpec::clone(spec))]),
                ..StackSpec::default()
            },
        }
    }

    /// Returns the command of the change, with `specs` in place of [`Change::to_spec`]. A simulation enlarges
    /// the batches of long rollouts in these specs.
    pub(super) fn create_command(&self, mut specs: StackSpec) -> Command {
        match self {
            Change::Stack(_) => Command::ApplyStack { spec: specs, expected_version: None },
            Change::Rollback(rollback) => Command::RollBack {
                rollback: Box::new(Rollback { spec: specs, ..Rollback::clone(rollback) }),
            },
            Change::Service { name, spec, expected_version } => Command::ApplyService {
                service: name.clone(),
                spec: specs.services.remove(&*name.service).map_or_else(|| spec.clone(), Arc::new),
                expected_version: *expected_version,
            },
            Change::Derived { command, .. } => Command::clone(command),
        }
    }
}
