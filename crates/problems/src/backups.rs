//! Problems of the backups of volumes.

use wharf_cluster::{ids::Timestamp, model, timetable::Timetable};
use wharf_proto::v1::{Problem, Volume};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// Longest time from that in the schedule to the result of a backup.
const MAX_BACKUP_TIME: u64 = 6 * 3_600_000;

/// Returns the time from which the next backup of a volume is overdue: when the one after it is due, too, or earlier.
#[must_use]
pub fn find_overdue_time(volume: &model::Volume) -> Option<u64> {
    let has_data = volume.nodes.keys().any(|node| !volume.unused_on.contains(node));
    let schedule = volume.spec.backup.as_ref()?.schedule.as_ref().filter(|_| has_data)?;
    let timetable = Timetable::parse(schedule).ok()?;
    let due = timetable.find_next(volume.backups.handled_until)?;
    let next = timetable.find_next(due).unwrap_or(Timestamp(u64::MAX));
    Some(next.min(due.plus(MAX_BACKUP_TIME)).0)
}

/// Returns the most important problem of a volume's backups.
#[must_use]
pub fn find_backup_problem(volume: &Volume, is_overdue: bool) -> Option<Problem> {
    let name = &volume.name;
    // The remedies need the settings of the stack, and these end with it.
    if !volume.backups_declared || volume.removing {
        return None;
    }
    let create = |kind, title, reason: &str, remedies, since| {
        let problem = create_problem(kind, name, Severity::Warning, title, reason, remedies);
        Some(Problem { stack: volume.stack.clone(), since, ..problem })
    };
    if volume.backups_paused {
        let remedies = vec![
            advise("Get the previous data back:", format!("wharf volume restore {name} --backup latest")),
            advise("Or go on with the present data:", format!("wharf volume backup {name} --resume")),
        ];
        let reason = "Its data was replaced since the last backup. New backups would push out the good ones.";
        create(Kind::BackupFailing, format!("The backups of {name} are paused"), reason, remedies, 0)
    } else if let Some(failure) = &volume.failed_backup {
        let remedies = vec![advise("Try it again:", format!("wharf volume backup {name}"))];
        let title = format!("The backup of {name} has failed");
        create(Kind::BackupFailing, title, &failure.message, remedies, failure.at)
    } else if let Some(check) = volume.repository_check.as_ref().filter(|check| !check.message.is_empty()) {
        let remedies = vec![advise("After a repair, check it again:", format!("wharf volume check {name}"))];
        let title = format!("The repository of {name} has failed its check");
        create(Kind::BackupFailing, title, &check.message, remedies, check.at)
    } else if is_overdue {
        let remedies = vec![advise("See what runs:", "wharf volume jobs")];
        let reason = "It has no result yet. It hangs, is slower than its schedule, or waits for other work on the stack's volumes.";
        create(Kind::BackupOverdue, format!("The backup of {name} is overdue"), reason, remedies, 0)
    } else {
        None
    }
}
