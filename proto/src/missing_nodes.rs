//! The text with which all clients name the nodes that an answer lacks.

use crate::v1::MissingNode;
use wharf_units::text::clean_output_line;

/// Largest number of nodes that are named for each reason.
const MAX_NAMES: usize = 5;

/// Returns a warning that `what` may be incomplete, or `None` if no node is missing.
#[must_use]
pub fn describe_missing_nodes(nodes: &[MissingNode], what: &str) -> Option<String> {
    (!nodes.is_empty()).then(|| format!("{}, so {what} may be missing", explain_missing_nodes(nodes)))
}

/// Says why the nodes are missing: `node a2 does not answer, and node a3 was removed`.
#[must_use]
pub fn explain_missing_nodes(nodes: &[MissingNode]) -> String {
    let (removed, present): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.is_removed);
    let (silent, failed): (Vec<_>, Vec<_>) = present.into_iter().partition(|node| node.error.is_empty());
    let first_error = failed.first().map(|node| clean_output_line(&node.error)).unwrap_or_default();
    let reasons = [
        name_nodes(&silent, "does", "do").map(|subject| format!("{subject} not answer")),
        name_nodes(&failed, "reports", "report").map(|subject| format!("{subject} an error ({first_error})")),
        name_nodes(&removed, "was", "were").map(|subject| format!("{subject} removed")),
    ];
    Vec::from_iter(reasons.into_iter().flatten()).join(", and ")
}

/// Returns the names of the nodes, followed by the form of a verb that fits their number.
fn name_nodes(nodes: &[&MissingNode], singular: &str, plural: &str) -> Option<String> {
    let names = Vec::from_iter(nodes.iter().take(MAX_NAMES).map(|node| node.name.as_str())).join(", ");
    match nodes.len() {
        0 => None,
        1 => Some(format!("node {names} {singular}")),
        2..=MAX_NAMES => Some(format!("nodes {names} {plural}")),
        count => Some(format!("{count} nodes, such as {names}, {plural}")),
    }
}
