//! Series of the list of problems.

use std::collections::BTreeMap;

use wharf_cluster::access::Rights;
use wharf_metrics::{Labels, Page};
use wharf_problems::{Severity, may_read};
use wharf_proto::v1::Problem;

/// Adds the numbers of the problems that a reader may see. Each severity always has a series, so that sums
/// are 0 and not absent.
pub(super) fn add_problems(page: &mut Page, problems: &[Problem], rights: &Rights) {
    let mut counts = BTreeMap::from(
        [Severity::Critical, Severity::Warning].map(|severity| ([severity.name(), "", "", "active"], 0_u64)),
    );
    for problem in problems.iter().filter(|problem| may_read(rights, problem)) {
        let states = [
            (problem.silenced_until > 0, "silenced"),
            (!problem.planned.is_empty(), "planned"),
            (!problem.cause.is_empty(), "consequence"),
        ];
        let state = states.into_iter().find(|(applies, _)| *applies).map_or("active", |(_, state)| state);
        *counts.entry([&*problem.severity, &*problem.kind, &*problem.stack, state]).or_default() += 1;
    }
    for ([severity, kind, stack, state], count) in counts {
        let labels = Labels::default().with("severity", severity).with("kind", kind).with("stack", stack);
        page.add(
            "wharf_problems",
            "Problems that `wharf status` lists.",
            &labels.with("state", state),
            count,
        );
    }
}
