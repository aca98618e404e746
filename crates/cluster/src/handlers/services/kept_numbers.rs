//! Keeps the number of replicas that autoscaling has chosen when a Compose file is applied again. Otherwise
//! each `apply` would reset a service to the number in the file.
//!
//! The state machine does this itself, so a scaling between a plan and its `apply` is not undone either.

use crate::{
    model::{Mode, ServiceName, ServiceSpec, StackSpec, TaskTemplate, count_replicas},
    state::State,
};

/// Gives each scaled service of a stack the number of tasks with which it continues.
pub fn keep_scaled_numbers(state: &State, spec: &mut StackSpec) {
    for (name, wanted) in spec.services.iter_mut().filter(|(_, wanted)| wanted.scale.is_some()) {
        let current = state.service_named(&ServiceName::new(&spec.name, name));
        keep_number(current.map(|service| &*service.spec), wanted);
    }
}

/// Gives the next spec of a scaled service the present number of tasks, as far as its limits allow. The
/// number in `wanted` only counts for a service that is new or stopped.
pub(crate) fn keep_number(current: Option<&ServiceSpec>, wanted: &mut ServiceSpec) {
    let Some(policy) = wanted.scale.as_deref() else { return };
    let replicas = match current {
        _ if policy.suspended => 0,
        Some(current) if current.is_asleep() => {
            // Only a task shows whether a new version works, and lets a bad one be rolled back.
            let template = TaskTemplate { restarted: current.template.restarted, ..wanted.template.clone() };
            policy.limit(u32::from(template != current.template))
        }
        Some(current) if count_replicas(current) > 0 => policy.limit(count_replicas(current)),
        _ => policy.limit(count_replicas(wanted)),
    };
    wanted.mode = Mode::Replicated { replicas };
}
