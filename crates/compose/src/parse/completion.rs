//! Decides which services are done when their program ends with code 0, and which ones run for ever.
//!
//! A service without a restart policy has another meaning in each of Docker's programs: `docker compose up`
//! runs it once, and `docker stack deploy` restarts it always. Set-up jobs rely on the first, and servers in
//! the second kind of file on the latter. The files differ in `deploy`, which only Swarm evaluates
//! completely. Its section `resources` is common in both kinds, because it also selects GPUs for Compose.
//! Wharf's own keys say nothing about the kind.

use indexmap::IndexMap;
use wharf_cluster::model::RestartCondition;

use super::field::Field;
use crate::model::{RestartPolicy, Service};
use crate::schema::WHARF_EXTENSION;

/// Gives services without a restart policy one that restarts them only after failures, if the files were
/// written for Docker Compose. Returns the names of these services. `definitions` contains all services of
/// the files.
pub(super) fn add_restart_policies(
    services: &mut IndexMap<String, Service>,
    definitions: &[(&str, Field<'_>)],
) -> Vec<String> {
    if definitions.iter().any(|(_, definition)| is_for_swarm(definition)) {
        return Vec::new();
    }
    let mut completing = Vec::new();
    for service in services.values_mut().filter(|service| service.deploy.restart_policy.is_none()) {
        let condition = RestartCondition::OnFailure;
        service.deploy.restart_policy = Some(RestartPolicy { condition, ..RestartPolicy::default() });
        completing.push(service.name.clone());
    }
    completing
}

fn is_for_swarm(definition: &Field<'_>) -> bool {
    let deploy = definition.as_object().and_then(|service| service.field("deploy"));
    deploy.is_some_and(|deploy| has_swarm_keys(&deploy))
}

fn has_swarm_keys(section: &Field<'_>) -> bool {
    section.as_object().is_some_and(|section| {
        section.entries().any(|(key, _, value)| match key {
            "resources" => false,
            "placement" => value.is_empty_mapping() || has_swarm_keys(&value),
            _ => !key.starts_with(WHARF_EXTENSION) && !value.is_null(),
        })
    })
}
