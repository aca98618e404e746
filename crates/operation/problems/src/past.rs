//! Remembers the latest problems that have ended, by comparing successive lists of the current problems.

use std::collections::{BTreeMap, VecDeque};
use wharf_model::ids::Timestamp;

use wharf_proto::v1::Problem;

use crate::{ProblemList, split_consequences};

/// Largest number of ended problems that are kept.
pub const MAX_PAST_PROBLEMS: usize = 200;

/// Problems that have ended. Only root causes are kept, and not the problems that they have caused.
#[derive(Debug, Default)]
pub struct PastProblems {
    /// Latest version of each problem that has not ended, by its id.
    open: BTreeMap<String, Problem>,
    ended: VecDeque<Problem>,
}

impl PastProblems {
    /// Compares a new list with the open problems, and records those that have ended.
    pub fn observe(&mut self, list: &ProblemList, now: Timestamp) {
        let ended = Vec::from_iter(self.open.keys().filter(|id| list.has_ended(id)).cloned());
        for problem in ended.iter().filter_map(|id| self.open.remove(id)) {
            self.ended.push_front(Problem { ended: now.0, ..problem });
        }
        self.ended.truncate(MAX_PAST_PROBLEMS);
        for (problem, _) in split_consequences(&list.problems) {
            // The details are dropped, because they contain log lines. Another user may later create a stack
            // of the same name, and must not read them.
            let kept = Problem { remedies: Vec::new(), details: Vec::new(), ..problem.clone() };
            self.open.insert(problem.id.clone(), kept);
        }
    }

    /// Returns the ended problems, the most recent first.
    #[must_use]
    pub fn list(&self) -> Vec<Problem> {
        Vec::from_iter(self.ended.iter().cloned())
    }
}
