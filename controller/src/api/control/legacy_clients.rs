//! Compatibility with clients of older versions.

use wharf_cluster::model::ServiceSpec;

/// Copies the addresses that may connect to a service's ports (`allowed_sources`) from the stored spec
/// `known`, if the `changed` spec has none. An older client drops this field when it edits a spec that it has
/// read, which must not open the ports to everybody.
pub(super) fn keep_allowed_sources(changed: &mut ServiceSpec, known: &ServiceSpec) {
    if changed.allowed_sources.is_empty() {
        changed.allowed_sources.clone_from(&known.allowed_sources);
    }
}
