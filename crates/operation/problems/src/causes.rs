//! Finds the root cause of a problem, so that users see one problem instead of all its consequences. For
//! example, a route is down because its service is waiting, which in turn waits because a node is lost.
//!
//! A problem names only the objects that could be its cause: a node in `node`, its service and stack, and
//! other services in `dependencies`. If such an object has a problem of a suitable kind, that problem is the
//! direct cause. The root cause is the end of this chain.

use std::collections::BTreeMap;

use wharf_proto::v1::Problem;

use crate::{Kind, Subject, TypedProblem, find_subject, machines::CLUSTER, registries::is_failed_pull};

/// Largest number of causes that are followed from a problem. The limit also ends the search in a cycle.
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
    /// Problems of missing data, by the service that waits for it.
    missing_data: BTreeMap<&'a str, &'a Problem>,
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
        let missing = problems.values().copied().filter(|problem| problem.kind() == Some(Kind::DataMissing));
        CauseFinder {
            missing_data: missing.map(|problem| (problem.service.as_str(), problem)).collect(),
            problems,
            certificates,
            outages: problems.values().copied().filter(is_outage).collect(),
        }
    }

    /// Returns the root cause. Returns `None` if the problem has no cause, or if its causes form a cycle, as
    /// with services that wait for each other.
    pub(crate) fn find_root(&self, problem: &'a Problem) -> Option<&'a Problem> {
        let causes = std::iter::successors(self.find_cause(problem), |cause| self.find_cause(cause));
        causes.take(MAX_CHAIN).last().filter(|root| self.find_cause(root).is_none())
    }

    /// Returns the direct cause of a problem.
    fn find_cause(&self, problem: &'a Problem) -> Option<&'a Problem> {
        // A task that cannot pull its image is explained by the outage of its registry.
        if let Some(outage) = self.outages.iter().copied().find(|outage| is_failed_pull(problem, outage)) {
            return Some(outage);
        }
        if matches!(problem.kind(), Some(Kind::SlowStart | Kind::ServiceWaiting | Kind::RouteDown))
            && !problem.service.is_empty()
            && let Some(missing) = self.missing_data.get(problem.service.as_str()).copied()
        {
            return Some(missing);
        }
        match (problem.kind()?, find_subject(problem)?) {
            // These problems are always root causes.
            (Kind::NodeLost | Kind::NodeTroubled | Kind::RouteUnusable, _) => None,
            // A machine with a controller and an agent uses the same name for both, so the lost node of this
            // name explains the controller.
            (Kind::ControllerUnreachable, Subject::Controller(name)) => {
                self.find_first(&[Kind::NodeLost], name)
            }
            // Likewise, the node's problem names what fills their disk.
            (Kind::ControllerTroubled, Subject::Controller(_)) if !problem.node.is_empty() => {
                self.find_first(&[Kind::DiskFilling], &problem.node)
            }
            (Kind::ServiceWaiting, _) => self
                .find_node_problem(&problem.node)
                .or_else(|| problem.dependencies.iter().find_map(|name| self.find_service_problem(name))),
            (Kind::NodeClockWrong, _) => self.find_first(&[Kind::ClusterTimeWrong], CLUSTER),
            // A node that cannot start tasks because of its full disk is reported only once, as troubled.
            (Kind::DiskFilling, _) => self.find_first(&[Kind::NodeTroubled], &problem.node),
            (Kind::RouteErrors, Subject::Route(name)) => self
                .find_service_problem(&problem.service)
                .or_else(|| self.find_node_problem(&problem.node))
                .or_else(|| self.find_first(&[Kind::RouteUnusable], name))
                .or_else(|| {
                    problem
                        .dependencies
                        .iter()
                        .find_map(|name| self.find_first(&[Kind::ServiceFailing], name))
                })
                // A rollback stays listed for long, but explains errors only while it replaces the tasks.
                .or_else(|| {
                    self.find_first(&[Kind::UpdateRolledBack], &problem.service)
                        .filter(|_| problem.planned == crate::Work::Rollout.name())
                }),
            // A failed update belongs to the automatic image update or the Git commit that has started it.
            (Kind::UpdateStopped | Kind::UpdateRolledBack, _) => self
                .find_first(&[Kind::ImageUpdateFailing], &problem.service)
                .or_else(|| self.find_first(&[Kind::CommitFailed], &problem.stack))
                .or_else(|| self.find_failed_sibling(problem)),
            (Kind::ImageUpdateFailing, _) => self.find_failed_sibling(problem),
            (Kind::RouteDown, _) => {
                self.find_node_problem(&problem.node).or_else(|| self.find_service_problem(&problem.service))
            }
            (Kind::CertificateFailing, _) => {
                self.certificates.get(find_host(problem)?).copied().filter(|first| first.id != problem.id)
            }
            _ => self.find_node_problem(&problem.node),
        }
    }

    /// Returns a problem of the object `name`, trying the kinds in order.
    fn find_first(&self, kinds: &[Kind], name: &str) -> Option<&'a Problem> {
        kinds.iter().find_map(|kind| self.problems.get(&*kind.create_id(name)).copied())
    }

    fn find_node_problem(&self, node: &str) -> Option<&'a Problem> {
        self.find_first(&[Kind::NodeLost, Kind::NodeTroubled], node)
    }

    fn find_service_problem(&self, service: &str) -> Option<&'a Problem> {
        let kinds = [
            Kind::ServiceFailing,
            Kind::NoNode,
            Kind::ServiceWaiting,
            Kind::SlowStart,
            Kind::UpdateStopped,
            Kind::ContainerFailing,
        ];
        self.find_first(&kinds, service)
    }

    /// Returns the problem of the service whose failure has caused a rollback of `problem`'s service.
    /// Services that were changed together are rolled back together, and `dependencies` then names the failed
    /// one.
    fn find_failed_sibling(&self, problem: &Problem) -> Option<&'a Problem> {
        let failed = problem.dependencies.first()?;
        self.find_first(&[Kind::UpdateRolledBack], failed).or_else(|| self.find_service_problem(failed))
    }
}

/// Returns the host name of a certificate's problem, whose subject is `STACK/HOST`.
fn find_host(problem: &Problem) -> Option<&str> {
    let Subject::Certificate(name) = find_subject(problem)? else { return None };
    Some(name.rsplit_once('/')?.1)
}
