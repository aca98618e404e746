//! Reports a failed or overdue backup of the controllers' replicated state.

use wharf_model::{ClusterRepository, ids::Timestamp};
use wharf_proto::v1::Problem;
use wharf_replicated::backup::SET_REPOSITORY_COMMAND;

use crate::{
    Kind, Severity,
    backups::{describe_last_backup, find_deadline},
    problem::{advise, advise_constant, create_problem},
    read_backup_warnings,
};

/// Returns the problem if the last backup of the state has failed, lacks the images or is on one node only,
/// or the next one is overdue.
#[must_use]
pub fn find_state_backup_problem(repository: &ClusterRepository, now: Timestamp) -> Option<Problem> {
    let history = &repository.history;
    let last_good = history.last_good.as_ref();
    let warnings = last_good.map(read_backup_warnings).unwrap_or_default();
    let (verb, cause, remedies) = if let Some(failure) = &history.failure {
        let remedies = vec![
            advise("Try it again:", &["backup", "--now"]),
            advise_constant("If the repository is lost or has moved:", SET_REPOSITORY_COMMAND),
        ];
        ("has failed", failure.message.trim_end_matches('.'), remedies)
    } else if find_deadline(repository.policy.schedule.as_ref()?, history)? <= now {
        let cause = "It has no result yet. It hangs, or is slower than its schedule";
        ("is overdue", cause, vec![advise("See what runs:", &["volume", "jobs"])])
    } else if !warnings.registry_failure.is_empty() {
        (
            "lacks the images",
            warnings.registry_failure.trim_end_matches('.'),
            vec![advise("Try it again:", &["backup", "--now"])],
        )
    } else if warnings.unshared.is_empty() {
        return None;
    } else {
        let remedies = vec![
            advise("Move the repository to shared storage, then:", &["backup", "--now"]),
            advise_constant("Or choose another repository:", SET_REPOSITORY_COMMAND),
        ];
        ("is missing on other nodes", warnings.unshared.as_str(), remedies)
    };
    let title = format!("The backup of the cluster's state {verb}");
    let problem =
        create_problem(Kind::StateBackupFailing, "cluster", Severity::Warning, title, cause, remedies);
    let age = describe_last_backup(last_good.map(|backup| backup.at), now);
    Some(Problem { reason: format!("{}. {age}", problem.reason), ..problem })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::describe_failed_registry_backup;
    use wharf_model::{BackupHistory, BackupPolicy, BackupResult, BackupWarnings, Schedule};

    const HOUR: u64 = 3_600_000;

    fn create_repository() -> ClusterRepository {
        let schedule = Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() });
        ClusterRepository {
            policy: BackupPolicy { schedule, ..BackupPolicy::default() },
            key: Vec::new().into(),
            credentials: [].into(),
            history: BackupHistory::default(),
            node: None,
            default_backups: wharf_model::DefaultBackups::Undecided,
        }
    }

    #[test]
    fn stored_warnings_count_and_not_the_words_of_the_message() {
        let judge = |message: &str, registry_failure: &str| {
            let warnings =
                BackupWarnings { registry_failure: registry_failure.to_owned(), ..Default::default() };
            let mut repository = create_repository();
            let (id, warnings) = (Some("2".into()), Some(warnings.into()));
            repository.history.last_good =
                Some(BackupResult { at: Timestamp(0), id, message: message.into(), warnings });
            find_state_backup_problem(&repository, Timestamp(1))
        };
        assert_eq!(judge(&describe_failed_registry_backup("a quotation"), ""), None);
        let problem = judge("", "it is full").unwrap();
        assert!(problem.title.ends_with("lacks the images"), "{problem:?}");
        assert!(problem.reason.starts_with("it is full"), "{problem:?}");
    }

    #[test]
    fn a_backup_is_overdue_when_the_next_one_is_due() {
        let repository = create_repository();
        assert_eq!(find_state_backup_problem(&repository, Timestamp(2 * HOUR - 1)), None);
        assert!(
            find_state_backup_problem(&repository, Timestamp(2 * HOUR))
                .unwrap()
                .title
                .ends_with("is overdue")
        );
    }
}
