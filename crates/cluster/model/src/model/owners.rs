//! Finds the stack that owns an object. A user's role in that stack decides what the user may do with the
//! object.
//!
//! The owner is the stack whose Compose file declares the object. An object that was created directly, for
//! example with `docker volume create`, can name its stack in a label. All other objects belong to
//! [`RUN_STACK`], the stack of the containers of `wharf run` and `docker run`.

use super::{
    Network, RUN_STACK, ServiceName, ServiceSpec, StoredFile, Volume, is_declared, local_name::creating_node,
};
use std::collections::BTreeMap;

/// Label with the stack of an object that no stack declares.
pub const STACK_LABEL: &str = "wharf.stack";
/// Labels that name the stack, by priority. Docker Compose sets the second, and `docker stack` the third.
pub const STACK_LABELS: [&str; 3] = [STACK_LABEL, "com.docker.compose.project", "com.docker.stack.namespace"];

type Labels = BTreeMap<String, String>;

/// Returns the stack that labels name.
#[must_use]
pub fn find_labelled_stack(labels: &Labels) -> Option<&str> {
    STACK_LABELS.iter().find_map(|label| labels.get(*label)).map(String::as_str)
}

/// Returns the stack that owns an object. `stack` is the stack in the object's record, which counts unless it
/// is `RUN_STACK`.
#[must_use]
pub fn find_owner<'a>(name: &str, stack: Option<&'a str>, labels: &'a Labels) -> &'a str {
    match stack {
        Some(declaring) if is_declared(stack) => declaring,
        // The object was created at the Docker socket of a node. Users of that socket have no roles in the
        // cluster, so their labels must not put objects into a stack.
        _ if creating_node(name).is_some() => RUN_STACK,
        _ => find_labelled_stack(labels).unwrap_or(RUN_STACK),
    }
}

/// Returns the stack of a service, or of a container of `wharf run` or `docker run`.
#[must_use]
pub fn find_service_owner<'a>(name: &'a ServiceName, spec: &'a ServiceSpec) -> &'a str {
    let has_own_label = find_labelled_stack(&spec.labels).is_some();
    let labels = if has_own_label { &spec.labels } else { &spec.template.container.labels };
    match spec.run {
        Some(run) if run.created_by_node_user => RUN_STACK,
        Some(_) => find_owner(&name.service, /* stack */ None, labels),
        None => &name.stack,
    }
}

/// Returns the stack of a volume.
#[must_use]
pub fn find_volume_owner(volume: &Volume) -> &str {
    find_owner(&volume.name, volume.stack.as_deref(), &volume.spec.labels)
}

/// Returns the stack of a network.
#[must_use]
pub fn find_network_owner(network: &Network) -> &str {
    find_owner(&network.name, network.stack.as_deref(), &network.spec.labels)
}

/// Returns the stack of a secret or config.
#[must_use]
pub fn find_file_owner(file: &StoredFile) -> &str {
    find_owner(&file.name, file.stack.as_deref(), &file.labels)
}
