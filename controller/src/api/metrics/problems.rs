//! Metric `wharf_problems`: the number of problems that `wharf status` lists, by severity, kind, stack and
//! state.

use std::collections::BTreeMap;

use wharf_metrics::{Labels, Page};
use wharf_problems::{Severity, may_read};
use wharf_proto::v1::Problem;
use wharf_replicated::access::Rights;

/// Label values of one series.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Series<'a> {
    severity: &'a str,
    kind: &'a str,
    stack: &'a str,
    state: &'a str,
}

/// Returns the value of the label `state`. A problem is `planned` if an intended action explains it, and a
/// `consequence` if another problem causes it.
fn choose_state_label(problem: &Problem) -> &'static str {
    if problem.silenced_until > 0 {
        "silenced"
    } else if !problem.planned.is_empty() {
        "planned"
    } else if !problem.cause.is_empty() {
        "consequence"
    } else {
        "active"
    }
}

/// Adds the numbers of the problems that a reader may see. Each severity always has a series, so that sums
/// are 0 and not absent.
pub(super) fn add_problems(page: &mut Page, problems: &[Problem], rights: &Rights) {
    let mut counts: BTreeMap<Series<'_>, u64> = BTreeMap::new();
    for severity in [Severity::Critical, Severity::Warning] {
        counts.insert(Series { severity: severity.name(), kind: "", stack: "", state: "active" }, 0);
    }
    for problem in problems.iter().filter(|problem| may_read(rights, problem)) {
        let series = Series {
            severity: &problem.severity,
            kind: &problem.kind,
            stack: &problem.stack,
            state: choose_state_label(problem),
        };
        *counts.entry(series).or_default() += 1;
    }
    for (Series { severity, kind, stack, state }, count) in counts {
        let labels = Labels::default().with("severity", severity).with("kind", kind).with("stack", stack);
        page.add(
            "wharf_problems",
            "Problems that `wharf status` lists.",
            &labels.with("state", state),
            count,
        );
    }
}
