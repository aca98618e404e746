//! Reports that a restored cluster does not act on the outside world yet.

use wharf_proto::v1::Problem;
use wharf_replicated::state::ACTIVATE_COMMAND;

use crate::{
    Kind, Severity,
    machines::CLUSTER,
    problem::{advise_constant, create_problem},
};

/// Returns the problem of a cluster that has not been activated since its restore.
#[must_use]
pub fn describe_silent_cluster() -> Problem {
    let title = "The restored cluster is silent".to_owned();
    let reason = "Its original may still run. Services run, but notifications, scheduled jobs, backups, Git sources, \
                  image updates, DNS records, ACME, CSI calls and the floating address wait. Containers on \
                  new nodes reach nothing outside, unless the node's label wharf.outside allows it";
    let remedies =
        vec![advise_constant("If the original is gone for good, and this is no drill:", ACTIVATE_COMMAND)];
    create_problem(Kind::ClusterSilent, CLUSTER, Severity::Warning, title, reason, remedies)
}
