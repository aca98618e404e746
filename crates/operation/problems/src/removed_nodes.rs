//! The problem of a removed node whose agent still runs.

use wharf_model::RemovedNode;
use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity,
    problem::{advise_on_machine, create_problem},
};

/// Returns the problem of a removed node that tries to connect. The problem's field `node` stays empty,
/// because a new node may have taken the name.
#[must_use]
pub fn describe_removed_node(node: &RemovedNode) -> Problem {
    let title = format!("Node {} was removed, but still tries to connect", node.name);
    let reason = format!(
        "Its agent at {} was told to stop its routes, published ports and services. Its volumes may have data that the \
         cluster lacks.",
        node.address
    );
    let remedies = vec![
        advise_on_machine(
            "On its machine, stop the agent:",
            &["systemctl", "disable", "--now", "wharf-agent"],
        ),
        advise_on_machine(
            "Then remove its containers and its identity. Named volumes stay:",
            &["wharf-agent", "reset"],
        ),
    ];
    create_problem(Kind::NodeRemoved, &node.name, Severity::Warning, title, &reason, remedies)
}
