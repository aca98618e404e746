//! Reports a failed or overdue backup of the controllers' replicated state.

use wharf_cluster::{backup::SET_REPOSITORY_COMMAND, ids::Timestamp, model::ClusterRepository};
use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity,
    backups::{describe_last_backup, find_deadline, find_unshared_warning},
    problem::{advise, create_problem},
};

/// Returns the problem if the last backup of the state has failed or is on one node only, or the next one is
/// overdue.
#[must_use]
pub fn find_state_backup_problem(repository: &ClusterRepository, now: Timestamp) -> Option<Problem> {
    let history = &repository.history;
    let (verb, cause, remedies) = if let Some(failure) = &history.failure {
        let remedies = vec![
            advise("Try it again:", "wharf backup --now"),
            advise("If the repository is lost or has moved:", SET_REPOSITORY_COMMAND),
        ];
        ("has failed", failure.message.trim_end_matches('.'), remedies)
    } else if find_deadline(repository.policy.schedule.as_ref()?, history)? <= now {
        let cause = "It has no result yet. It hangs, or is slower than its schedule";
        ("is overdue", cause, vec![advise("See what runs:", "wharf volume jobs")])
    } else {
        let cause = find_unshared_warning(&history.last_good.as_ref()?.message)?;
        let remedies = vec![
            advise("Move the repository to shared storage, then:", "wharf backup --now"),
            advise("Or choose another repository:", SET_REPOSITORY_COMMAND),
        ];
        ("is missing on other nodes", cause, remedies)
    };
    let title = format!("The backup of the cluster's state {verb}");
    let problem =
        create_problem(Kind::StateBackupFailing, "cluster", Severity::Warning, title, cause, remedies);
    let age = describe_last_backup(history.last_good.as_ref().map(|backup| backup.at), now);
    Some(Problem { reason: format!("{}. {age}", problem.reason), ..problem })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_cluster::model::{BackupHistory, BackupPolicy, Schedule};

    #[test]
    fn a_backup_is_overdue_when_the_next_one_is_due() {
        const HOUR: u64 = 3_600_000;
        let schedule = Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() });
        let repository = ClusterRepository {
            policy: BackupPolicy { schedule, ..BackupPolicy::default() },
            key: Vec::new().into(),
            credentials: [].into(),
            history: BackupHistory::default(),
            node: None,
        };
        assert_eq!(find_state_backup_problem(&repository, Timestamp(2 * HOUR - 1)), None);
        assert!(
            find_state_backup_problem(&repository, Timestamp(2 * HOUR))
                .unwrap()
                .title
                .ends_with("is overdue")
        );
    }
}
