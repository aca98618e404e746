//! Finds the problem of which another one is a consequence.

use std::collections::BTreeMap;

use wharf_proto::v1::Problem;

use crate::{CRITICAL, Kind, Subject, find_subject};

/// Problems by their ids.
pub(crate) type ProblemsById<'a> = BTreeMap<&'a str, &'a Problem>;

/// Finds causes among some problems.
pub(crate) struct CauseFinder<'a> {
    problems: &'a ProblemsById<'a>,
    /// For each stack, the first problem for which others of its services may wait.
    blockers: BTreeMap<&'a str, &'a Problem>,
    /// For each host name, the first problem of its certificate.
    certificates: BTreeMap<&'a str, &'a Problem>,
}

impl<'a> CauseFinder<'a> {
    pub(crate) fn new(problems: &'a ProblemsById<'a>) -> Self {
        let (mut blockers, mut certificates) = (BTreeMap::new(), BTreeMap::new());
        for problem in problems.values().copied() {
            let is_blocker = matches!(Kind::parse(&problem.kind), Some(Kind::ServiceFailing | Kind::NoNode));
            if is_blocker && problem.severity == CRITICAL {
                blockers.entry(problem.stack.as_str()).or_insert(problem);
            }
            if let Some(host) = find_host(problem) {
                certificates.entry(host).or_insert(problem);
            }
        }
        CauseFinder { problems, blockers, certificates }
    }

    /// Returns the cause that has no cause itself. No kind leads back to an earlier one, so this ends.
    pub(crate) fn find_root(&self, problem: &'a Problem) -> Option<&'a Problem> {
        std::iter::successors(self.find_cause(problem), |cause| self.find_cause(cause)).last()
    }

    fn find_cause(&self, problem: &'a Problem) -> Option<&'a Problem> {
        let find = |kinds: &[Kind], name: &str| {
            kinds.iter().find_map(|kind| self.problems.get(&*kind.create_id(name)).copied())
        };
        let of_node = || find(&[Kind::NodeLost, Kind::NodeTroubled], &problem.node);
        let of_service = || {
            let kinds = [
                Kind::ServiceFailing,
                Kind::NoNode,
                Kind::ServiceWaiting,
                Kind::SlowStart,
                Kind::UpdateStopped,
                Kind::ContainerFailing,
            ];
            find(&kinds, &problem.service)
        };
        match (Kind::parse(&problem.kind)?, find_subject(problem)?) {
            (Kind::NodeLost | Kind::NodeTroubled | Kind::RouteUnusable, _) => None,
            // A machine with a controller and an agent gives both its name.
            (Kind::ControllerUnreachable, Subject::Controller(name)) => find(&[Kind::NodeLost], name),
            (Kind::ServiceWaiting, _) => of_node().or_else(|| self.blockers.get(&*problem.stack).copied()),
            (Kind::RouteErrors, Subject::Route(name)) => {
                of_service().or_else(|| find(&[Kind::RouteUnusable], name))
            }
            (Kind::UpdateStopped | Kind::UpdateRolledBack, _) => {
                find(&[Kind::ImageUpdateFailing], &problem.service)
                    .or_else(|| find(&[Kind::CommitFailed], &problem.stack))
            }
            (Kind::RouteDown, _) => of_service(),
            (Kind::CertificateFailing, _) => {
                self.certificates.get(find_host(problem)?).copied().filter(|first| first.id != problem.id)
            }
            _ => of_node(),
        }
    }
}

fn find_host(problem: &Problem) -> Option<&str> {
    let Subject::Certificate(name) = find_subject(problem)? else { return None };
    Some(name.rsplit_once('/')?.1)
}
