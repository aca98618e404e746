//! Keeps the number of replicas that autoscaling has chosen when a Compose file is applied again. Otherwise
//! each `apply` would reset a service to the number in the file.
//!
//! The state machine does this itself, so a scaling between a plan and its `apply` is not undone either.

use crate::state::State;
use wharf_model::{Mode, ServiceName, ServiceSpec, StackSpec, TaskTemplate, count_replicas};

/// Applies `keep_number` to each service of a stack that has autoscaling.
pub fn keep_scaled_numbers(state: &State, spec: &mut StackSpec) {
    for (name, wanted) in spec.services.iter_mut().filter(|(_, wanted)| wanted.scale.is_some()) {
        let current = state.service_named(&ServiceName::new(&spec.name, name));
        keep_number(current.map(|service| &*service.spec), wanted);
    }
}

/// Sets the number of replicas in `wanted`, the next spec of a service with autoscaling, to the present
/// number, as far as the limits of its policy allow. The number in `wanted` only counts for a service that is
/// new or stopped.
pub(crate) fn keep_number(current: Option<&ServiceSpec>, wanted: &mut ServiceSpec) {
    let Some(policy) = wanted.scale.as_deref() else { return };
    let replicas = match current {
        // A user has stopped the service and its scaling.
        _ if policy.suspended => 0,
        // The service is scaled to zero until it is needed. A new template wakes it, because only a task
        // shows whether the new version works, and lets a bad one be rolled back.
        Some(current) if current.is_asleep() => {
            // The counters are not part of a Compose file, so the comparison ignores them.
            let TaskTemplate { restarted, recreated, .. } = current.template;
            let template = TaskTemplate { restarted, recreated, ..wanted.template.clone() };
            let has_new_template = template != current.template;
            policy.limit(if has_new_template { 1 } else { 0 })
        }
        Some(current) if count_replicas(current) > 0 => policy.limit(count_replicas(current)),
        _ => policy.limit(count_replicas(wanted)),
    };
    wanted.mode = Mode::Replicated { replicas };
}
