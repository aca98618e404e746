//! Names the differences from Docker Compose that follow from repair, safe updates and several machines. The
//! reasons are in `docs/compose.md`. A plan names each difference when it begins to concern a service.

use crate::{
    model::{MountKind, RestartCondition, ServiceName, ServiceSpec, SharedNamespaces, StackSpec},
    state::State,
};

/// Differences that concern every service. They are named once, when the stack is new.
const OF_ALL_SERVICES: &str = "unlike under Docker Compose, a task that becomes unhealthy is replaced, a container's own \
    files stay on its node, a service's name has one virtual IP, and containers get the host name SERVICE-SLOT and \
    variables that begin with WHARF_";

type Concerns = fn(&ServiceSpec) -> bool;

/// Differences that depend on the keys of a service.
const OF_KEYS: [(Concerns, &str); 7] = [
    (
        |spec| spec.template.container.shared_namespaces != SharedNamespaces::default(),
        "it is replaced together with the service whose namespace it shares",
    ),
    (
        |spec| !spec.mode.is_job() && spec.template.restart.condition == RestartCondition::None,
        "once it has ended, only a change or wharf restart runs it again",
    ),
    (
        |spec| !spec.template.container.hooks.post_start.is_empty(),
        "post_start also runs after a crash or a reboot",
    ),
    (|spec| !spec.template.container.hooks.pre_stop.is_empty(), "pre_stop also runs before an update"),
    (has_anonymous_volume, "its anonymous volumes outlive wharf down, and are used again"),
    (
        |spec| spec.template.container.networks.values().any(|network| network.address.is_some()),
        "its program must listen at 0.0.0.0 or at its name, not at its ipv4_address",
    ),
    (
        |spec| spec.template.resources.reservations.nano_cpus > 0,
        "its reserved processors also raise its share of processor time",
    ),
];

fn has_anonymous_volume(spec: &ServiceSpec) -> bool {
    // The name of such a volume ends with the placeholder for the slot.
    spec.template.container.mounts.iter().any(|mount| {
        matches!(&mount.kind, MountKind::Volume { name: Some(name), .. } if name.ends_with("-{{.Task.Slot}}"))
    })
}

/// Returns notes on the differences that `spec` brings, each with the name of its service or stack.
#[must_use]
pub fn describe_compose_differences(state: &State, spec: &StackSpec) -> Vec<(String, String)> {
    let mut notes = Vec::new();
    for (name, service) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let present = state.service_named(&name);
        for (concerns, text) in OF_KEYS {
            if concerns(service) && !present.is_some_and(|present| concerns(&present.spec)) {
                notes.push((name.to_string(), format!("unlike under Docker Compose, {text}")));
            }
        }
    }
    if state.stack(&spec.name).is_none() {
        notes.push((spec.name.clone(), OF_ALL_SERVICES.to_owned()));
    }
    notes
}
