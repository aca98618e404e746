//! Problems of stacks whose services run on different nodes, although they belong together.

use wharf_cluster::state::SplitNetwork;
use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// Returns the problem of a stack that a bridge network cuts apart. `node` is the name of `split.node`.
#[must_use]
pub fn describe_split_network(split: &SplitNetwork<'_>, node: &str) -> Problem {
    let service = split.service.name.to_string();
    let other = &split.other.name;
    let title = format!("{service} does not reach {other}");
    let reason = format!(
        "Network {} has the driver bridge, and is separate on each node. {service} has a task on {node}, and {other} has \
         none. A new network of a stack connects all nodes. The change replaces the tasks, and keeps their volumes. \
         Stacks that use the network as external need the new name, too.",
        split.network.name
    );
    let remedy =
        advise(&format!("To connect all nodes, {}, and run:", split.describe_remedy()), "wharf apply");
    let severity = if split.is_needed() { Severity::Critical } else { Severity::Warning };
    let problem = create_problem(Kind::NetworkSplit, &service, severity, title, &reason, vec![remedy]);
    Problem { stack: other.stack.to_string(), service, ..problem }
}
