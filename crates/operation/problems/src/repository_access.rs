//! Reports nodes that cannot read the cluster's repository. Volumes can come to any node, for example in a
//! failover, and their backups and restores would fail there.

use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// First minor version of restic that creates and reads compressed repositories.
const COMPRESSION_VERSION: u32 = 14;

/// Result of a node's attempt to read the cluster's repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepositoryReading {
    /// It has listed the backups.
    Read {
        /// Minor version of its restic; 0 if it is unknown.
        restic_version: u32,
    },
    /// It has failed, for this reason.
    Failed(String),
}

/// Returns the problems of the repository at `location`. Each of `readings` has the name of its node.
///
/// Each volume has a restic repository of its own, in the format of the node that has created it. So an old
/// restic is a problem beside a newer one, even if it can read what exists now.
#[must_use]
pub fn find_repository_problems(location: &str, readings: &[(&str, &RepositoryReading)]) -> Vec<Problem> {
    let compressing = readings.iter().find(|(_, reading)| {
        matches!(reading, RepositoryReading::Read { restic_version: COMPRESSION_VERSION.. })
    });
    let find_problem = |&(node, reading): &(&str, &RepositoryReading)| {
        let reason = match reading {
            RepositoryReading::Failed(reason) => format!("It cannot read {location}: {reason}"),
            RepositoryReading::Read { restic_version: version @ 1..COMPRESSION_VERSION } => format!(
                "Its restic 0.{version} cannot read the backups that the newer one of {} begins in {location}: \
                 install version 0.{COMPRESSION_VERSION} or newer",
                compressing?.0
            ),
            RepositoryReading::Read { .. } => return None,
        };
        let title = format!("Node {node} cannot use the repository for backups");
        let remedies = vec![advise("After a repair, try it again:", &["backup", "--now"])];
        let problem =
            create_problem(Kind::RepositoryUnusable, node, Severity::Warning, title, &reason, remedies);
        Some(Problem { node: node.to_owned(), ..problem })
    };
    readings.iter().filter_map(find_problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_restic_is_a_problem_only_beside_a_newer_one() {
        let list = |first: u32, second: u32| {
            let [first, second] =
                [first, second].map(|restic_version| RepositoryReading::Read { restic_version });
            let problems = find_repository_problems("/backups", &[("a1", &first), ("a2", &second)]);
            Vec::from_iter(problems.into_iter().map(|problem| problem.id))
        };
        assert_eq!(list(14, 12), ["repository-unusable:a2"]);
        assert_eq!([list(12, 11), list(14, 18), list(0, 18)], [const { Vec::<String>::new() }; 3]);
    }
}
