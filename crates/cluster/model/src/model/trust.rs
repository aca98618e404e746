//! The label with which admins mark nodes as trusted. `wharf_replicated::trust` decides what only such nodes
//! may do.

use std::collections::BTreeMap;

/// Label of a node with which an admin trusts it (`true`) or distrusts it (`false`).
pub const TRUST_LABEL: &str = "wharf.trusted";

/// Returns whether an admin has explicitly trusted the node with these labels.
#[must_use]
pub fn is_labelled_trusted(labels: &BTreeMap<String, String>) -> bool {
    labels.get(TRUST_LABEL).is_some_and(|value| value == "true")
}

/// Returns whether the node with these labels is trusted. A node without the label is trusted unless the
/// cluster `needs_label`, which begins with its first label `true`. So a small cluster needs no setting.
#[must_use]
pub fn is_trusted(labels: &BTreeMap<String, String>, needs_label: bool) -> bool {
    is_labelled_trusted(labels) || (!labels.contains_key(TRUST_LABEL) && !needs_label)
}
