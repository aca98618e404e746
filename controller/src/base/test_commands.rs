//! Commands with which unit tests fill a state.

use wharf_model::{
    DesiredState, ServiceSpec, Slot, StackSpec,
    ids::{ServiceId, Timestamp},
};
use wharf_replicated::{
    command::{Command, Envelope, NewTask},
    state::{Reply, State},
};

/// Executes a command that must succeed.
pub(crate) fn execute(state: &mut State, command: Command) -> Reply {
    state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap()
}

/// Returns the command that applies the stack `shop` with these services.
pub(crate) fn apply_shop<const N: usize>(services: [(&str, ServiceSpec); N]) -> Command {
    let services = services.map(|(name, spec)| (name.to_owned(), spec)).into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    Command::ApplyStack { spec, expected_version: None }
}

/// Returns the command that creates a task from the first template of a service.
pub(crate) fn create_task(service: ServiceId, slot: Slot) -> Command {
    let task =
        NewTask { service, slot, template_version: 1, desired: DesiredState::Running, hold_until: None };
    Command::CreateTasks { tasks: vec![task] }
}
