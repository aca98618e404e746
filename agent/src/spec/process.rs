//! Determines a container's command and environment from its task and its image.

use wharf_image::ImageConfig;
use wharf_model::ContainerSpec;

use super::SpecError;
use crate::tasks::task::TaskAssignment;

/// Returns the command with its arguments. As in Docker, an entrypoint in the task also replaces the image's
/// command.
///
/// # Errors
/// If there is no command.
pub fn choose_command(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, SpecError> {
    let (entrypoint, default_command) = match &spec.entrypoint {
        Some(task_entrypoint) => (task_entrypoint, &[][..]),
        None => (&image.entrypoint, image.cmd.as_slice()),
    };
    let command = spec.command.as_deref().unwrap_or(default_command);
    let args: Vec<String> = entrypoint.iter().chain(command).cloned().collect();
    match args.first() {
        None => Err(SpecError::new(
            "command",
            format!("image {} does not define a command: set command or entrypoint", spec.image),
        )),
        Some(first) if first.is_empty() => Err(SpecError::new("command", "the name of the program is empty")),
        Some(_) => Ok(args),
    }
}

/// Returns the environment. Variables of the task replace Wharf's, and these replace the image's.
pub fn build_environment(
    task: &TaskAssignment,
    spec: &ContainerSpec,
    image: &ImageConfig,
    node: &str,
) -> Vec<String> {
    let mut variables: Vec<String> = image.env.clone();
    let wharf_variables = [
        ("WHARF_TASK_ID", task.id.to_string()),
        ("WHARF_TASK_NAME", task.name.clone()),
        ("WHARF_TASK_SLOT", task.slot.to_string()),
        ("WHARF_SERVICE", task.service.clone()),
        ("WHARF_STACK", task.stack.clone()),
        ("WHARF_NODE", node.to_owned()),
    ];
    let wharf_variables = wharf_variables.iter().map(|(name, value)| (*name, value.as_str()));
    let task_variables = spec.environment.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in wharf_variables.chain(task_variables) {
        variables.retain(|entry| entry.split('=').next() != Some(name));
        variables.push(format!("{name}={value}"));
    }
    variables
}
