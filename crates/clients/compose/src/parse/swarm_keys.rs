//! Finds Swarm's keys in `deploy`. Earlier versions gave a service with such a key the restart condition
//! `any`, which it keeps. `resources` and Wharf's own `x-wharf-*` keys did not count.

use super::field::Field;
use crate::schema::WHARF_EXTENSION;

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
