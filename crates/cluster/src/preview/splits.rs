//! Tells in a plan which services of a stack would run on different nodes, although they belong together.

use crate::{model::ServiceName, state::State};

/// Returns the warnings about a stack. `after` is the state that the plan predicts.
pub(super) fn create_warnings(after: &State, stack: &str) -> Vec<(ServiceName, String)> {
    let mut warnings = Vec::new();
    if let Some(split) = after.find_split_network(stack) {
        let text = format!(
            "it does not reach {}, because network {} is separate on each node; to connect all nodes, {}",
            split.other.name,
            split.network.name,
            split.describe_remedy()
        );
        warnings.push((split.service.name.clone(), text));
    }
    warnings
}
