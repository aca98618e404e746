//! Finds the root cause of a problem, so that users see one problem instead of all its consequences. For
//! example, a route is down because its service is waiting, which in turn waits because a node is lost.
//!
//! A problem names only the objects that could be its cause: a node in `node`, its service and stack, and
//! other services in `dependencies`. If such an object has a problem of a suitable kind, that problem is the
//! direct cause. The root cause is the end of this chain.

use std::collections::BTreeMap;

use wharf_proto::v1::Problem;

use crate::{Kind, Subject, TypedProblem, find_subject, machines::CLUSTER, registries::is_failed_pull};

/// Largest number of causes between a problem and its root cause.
const MAX_CHAIN: usize = 32;

/// Problems by their ids.
pub(crate) type ProblemsById<'a> = BTreeMap<&'a str, &'a Problem>;

/// Finds causes among some problems.
pub(crate) struct CauseFinder<'a> {
    problems: &'a ProblemsById<'a>,
    /// For each host name, the first problem of its certificate. Each stack that needs the certificate has
    /// its own problem, and the first is treated as the cause of the others.
    certificates: BTreeMap<&'a str, &'a Problem>,
    /// Problems of registries.
    outages: Vec<&'a Problem>,
}

impl<'a> CauseFinder<'a> {
    pub(crate) fn new(problems: &'a ProblemsById<'a>) -> Self {
        let mut certificates = BTreeMap::new();
        for problem in problems.values().copied() {
            if let Some(host) = find_host(problem) {
                certificates.entry(host).or_insert(problem);
            }
        }
        let is_outage = |problem: &&Problem| problem.kind() == Some(Kind::RegistryUnreachable);
        CauseFinder {
            problems,
            certificates,
            outages: problems.values().copied().filter(is_outage).collect(),
        }
    }

    /// Returns the root cause; `None` also for a cycle of services that wait for each other.
    pub(crate) fn find_root(&self, problem: &'a Problem) -> Option<&'a Problem> {
        let causes = std::iter::successors(self.find_cause(problem), |cause| self.find_cause(cause));
        causes.take(MAX_CHAIN).last().filter(|root| self.find_cause(root).is_none())
    }

    /// Returns the direct cause of a problem.
    fn find_cause(&self, problem: &'a Problem) -> Option<&'a Problem> {
        if let Some(outage) = self.outages.iter().copied().find(|outage| is_failed_pull(problem, outage)) {
            return Some(outage);
        }
        let find = |kinds: &[Kind], name: &str| {
            kinds.iter().find_map(|kind| self.problems.get(&*kind.create_id(name)).copied())
        };
        let find_node_problem = || find(&[Kind::NodeLost, Kind::NodeTroubled], &problem.node);
        let find_service_problem = |name: &str| {
            let kinds = [
                Kind::ServiceFailing,
                Kind::NoNode,
                Kind::ServiceWaiting,
                Kind::SlowStart,
                Kind::UpdateStopped,
                Kind::ContainerFailing,
            ];
            find(&kinds, name)
        };
        // Services that were changed together are rolled back together, so the failure of another service can
        // be the cause.
        let find_failed_sibling = || {
            let failed = problem.dependencies.first()?;
            find(&[Kind::UpdateRolledBack], failed).or_else(|| find_service_problem(failed))
        };
        match (problem.kind()?, find_subject(problem)?) {
            (Kind::NodeLost | Kind::NodeTroubled | Kind::RouteUnusable, _) => None,
            // A machine with a controller and an agent uses the same name for both.
            (Kind::ControllerUnreachable, Subject::Controller(name)) => find(&[Kind::NodeLost], name),
            (Kind::ServiceWaiting, _) => find_node_problem()
                .or_else(|| problem.dependencies.iter().map(String::as_str).find_map(find_service_problem)),
            (Kind::NodeClockWrong, _) => find(&[Kind::ClusterTimeWrong], CLUSTER),
            (Kind::DiskFilling, _) => find(&[Kind::NodeTroubled], &problem.node),
            (Kind::RouteErrors, Subject::Route(name)) => {
                find_service_problem(&problem.service).or_else(|| find(&[Kind::RouteUnusable], name))
            }
            (Kind::UpdateStopped | Kind::UpdateRolledBack, _) => {
                find(&[Kind::ImageUpdateFailing], &problem.service)
                    .or_else(|| find(&[Kind::CommitFailed], &problem.stack))
                    .or_else(find_failed_sibling)
            }
            (Kind::ImageUpdateFailing, _) => find_failed_sibling(),
            (Kind::RouteDown, _) => find_node_problem().or_else(|| find_service_problem(&problem.service)),
            (Kind::CertificateFailing, _) => {
                self.certificates.get(find_host(problem)?).copied().filter(|first| first.id != problem.id)
            }
            _ => find_node_problem(),
        }
    }
}

/// Returns the host name of a certificate's problem, whose subject is `STACK/HOST`.
fn find_host(problem: &Problem) -> Option<&str> {
    let Subject::Certificate(name) = find_subject(problem)? else { return None };
    Some(name.rsplit_once('/')?.1)
}
