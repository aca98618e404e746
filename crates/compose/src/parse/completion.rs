//! Decides whether a service without a restart policy is done when its program exits with code 0.
//!
//! Docker's programs disagree: `docker compose up` runs such a service once, and `docker stack deploy`
//! (Swarm) always restarts it. Set-up jobs in files for Compose rely on the first behaviour, and servers in
//! files for Swarm on the second. So this module guesses for which program a service was written: for Swarm
//! if it has a key in its own `deploy`. Two kinds of keys do not count as evidence: `resources`, which also
//! selects GPUs for Compose, and Wharf's own `x-wharf-*` keys.
//!
//! The controller lets an existing service keep its policy if only this guess has changed.

use indexmap::IndexMap;
use wharf_cluster::model::RestartCondition;

use super::field::Field;
use crate::model::{RestartPolicy, Service};
use crate::schema::WHARF_EXTENSION;

/// Gives services without a restart policy one that restarts them only after failures, if they were
/// written for Docker Compose. Returns the names of these services. `definitions` contains all services of
/// the files.
pub(super) fn add_restart_policies(
    services: &mut IndexMap<String, Service>,
    definitions: &[(&str, Field<'_>)],
) -> Vec<String> {
    let mut completing = Vec::new();
    for (name, definition) in definitions {
        let Some(service) = services.get_mut(*name) else { continue };
        if service.deploy.restart_policy.is_some() || is_for_swarm(definition) {
            continue;
        }
        let condition = RestartCondition::OnFailure;
        service.deploy.restart_policy = Some(RestartPolicy { condition, ..RestartPolicy::default() });
        completing.push(service.name.clone());
    }
    completing
}

/// Returns whether a service has a key that suggests Swarm.
pub(super) fn is_for_swarm(definition: &Field<'_>) -> bool {
    let deploy = definition.as_object().and_then(|service| service.field("deploy"));
    deploy.is_some_and(|deploy| has_swarm_keys(&deploy))
}

/// Returns whether `deploy`, or its section `placement`, has a key that suggests Swarm.
fn has_swarm_keys(section: &Field<'_>) -> bool {
    section.as_object().is_some_and(|section| {
        section.entries().any(|(key, _, value)| match key {
            "resources" => false,
            // `placement` does not count as evidence if it has only `x-wharf-*` keys.
            "placement" => value.is_empty_mapping() || has_swarm_keys(&value),
            _ => !key.starts_with(WHARF_EXTENSION) && !value.is_null(),
        })
    })
}
