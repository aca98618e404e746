//! Compatibility with clients of older versions.

use wharf_cluster::model::ServiceSpec;

/// Keeps the allowed sources of a service's ports if a changed spec has none. An older client drops this
/// field when it edits a spec that it has read, which must not open the ports to everybody.
pub(super) fn keep_allowed_sources(changed: &mut ServiceSpec, known: &ServiceSpec) {
    if changed.allowed_sources.is_empty() {
        changed.allowed_sources.clone_from(&known.allowed_sources);
    }
}
