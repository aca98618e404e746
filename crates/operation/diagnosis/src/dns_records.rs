//! Problems of the A and AAAA records that the cluster maintains at a DNS provider, so that the host names of
//! routes point to the nodes with a proxy.

use std::collections::BTreeSet;

use wharf_leader::routing::addresses::{MAX_STACK_NAMES, MAX_USER_NAMES, ManagedHost, PUBLIC_ADDRESS_LABEL};
use wharf_model::RecordStatus;
use wharf_problems::{Kind, Severity, advise, create_problem};
use wharf_proto::v1::Problem;

/// Returns the problem of the DNS records of a host name that has a route. If no node serves the name, the
/// result is `None`, because that is reported as a problem of the nodes and the route.
#[must_use]
pub fn find_record_problem(host: &ManagedHost, status: &RecordStatus) -> Option<Problem> {
    let name = &host.name;
    // A host name without a stack no longer has a route.
    let stack = host.stack.clone()?;
    let remedy = match status {
        RecordStatus::Kept | RecordStatus::Alias(_) | RecordStatus::NoServingNode => return None,
        RecordStatus::Foreign | RecordStatus::OtherCluster => advise(
            &format!("If stack {stack} should get the visitors of this name, replace its records:"),
            &["proxy", "set", "--dns-take-over", name],
        ),
        RecordStatus::NoPublicAddress => advise(
            "Name the address at which visitors reach each node:",
            &["node", "label", "NODE", &format!("{PUBLIC_ADDRESS_LABEL}=ADDRESS")],
        ),
        RecordStatus::Failed(_) => {
            advise("The leader keeps trying. Check the provider and the domains in:", &["proxy", "show"])
        }
    };
    let title = format!("The DNS records of {name} do not follow the nodes");
    let reason = status.to_string();
    let problem = create_problem(Kind::DnsFailing, name, Severity::Warning, title, &reason, vec![remedy]);
    Some(Problem { stack, ..problem })
}

/// Returns one problem for each stack that has more host names than get records. It names the first of them.
#[must_use]
pub fn find_excess_names(hosts: &[ManagedHost]) -> Vec<Problem> {
    let mut stacks = BTreeSet::new();
    let mut problems = Vec::new();
    for host in hosts.iter().filter(|host| host.exceeds_limit) {
        let Some(stack) = host.stack.clone().filter(|stack| stacks.insert(stack.clone())) else { continue };
        let name = &host.name;
        let title = format!("The name {name} gets no DNS records");
        let reason = format!(
            "stack {stack} already has {MAX_STACK_NAMES} names with records, or the stacks of its user have \
             {MAX_USER_NAMES}, including those of recent routes"
        );
        let remedy =
            advise("Use fewer names, or a wildcard. An admin sees all names in:", &["proxy", "show"]);
        let problem = create_problem(Kind::DnsFailing, name, Severity::Warning, title, &reason, vec![remedy]);
        problems.push(Problem { stack, ..problem });
    }
    problems
}
