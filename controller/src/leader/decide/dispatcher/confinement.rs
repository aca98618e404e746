//! The parts of an assignment that limit what a task reaches, on its node and beyond it.

use wharf_model::{Service, Task};
use wharf_replicated::{
    access::{Privilege, check_privilege, find_service_owner},
    state::State,
};

/// Directories with files of the operating system, such as `/etc/timezone`, which only some systems have.
const SYSTEM_DIRECTORIES: [&str; 5] = ["/etc/", "/lib/", "/run/", "/usr/", "/var/run/"];

/// Returns whether a task has to wait, because its node cannot keep it from reaching the outside.
pub(super) fn would_escape_isolation(state: &State, task: &Task) -> bool {
    let placed = task.node.zip(state.template_of(task));
    placed.is_some_and(|(node, template)| state.would_escape_isolation(node, &template.container))
}

/// Returns whether a task may reach the cloud's metadata service, which hands out the machine's credentials.
/// Tasks of non-admin users need the permit `host-network`, with which they could reach that service anyway.
pub(super) fn may_reach_metadata(state: &State, service: &Service, task: &Task) -> bool {
    is_permitted(state, service, task, &Privilege::new("host-network", ""))
}

/// Marks the read-only mounts whose missing sources the node must not create, unlike Docker. That changes the
/// node's files, which the permit `bind-ro` does not allow. Among several nodes, a missing path may be data
/// that another node has, so only paths of the operating system are created there.
pub(super) fn require_sources(
    state: &State,
    service: &Service,
    task: &Task,
    mounts: &mut [wharf_proto::v1::Mount],
) {
    let is_only_node = state.nodes().nth(1).is_none();
    for mount in mounts.iter_mut().filter(|mount| mount.read_only) {
        if let Some(wharf_proto::v1::mount::Kind::Bind(bind)) = &mut mount.kind {
            let is_of_system = SYSTEM_DIRECTORIES.iter().any(|start| bind.source.starts_with(start));
            bind.create_host_path = bind.create_host_path
                && (is_only_node || is_of_system)
                && is_permitted(state, service, task, &Privilege::new("bind", &bind.source));
        }
    }
}

/// Returns whether an admin has written the template of a task, or its stack has a permit for `privilege`.
fn is_permitted(state: &State, service: &Service, task: &Task, privilege: &Privilege) -> bool {
    let is_of_admin =
        service.templates.get(&task.template_version).is_some_and(|found| found.author.is_admin());
    let stack = find_service_owner(&service.name, &service.spec);
    is_of_admin || check_privilege(state, stack, "the task", privilege).is_ok()
}
