//! Problems of the backups of volumes, and remedies (advice with a command) for a volume whose node is
//! missing.

use std::{collections::BTreeSet, time::Duration};

use wharf_model as model;
use wharf_model::{DefaultBackups, ids::Timestamp, timetable::Timetable};
use wharf_proto::{
    display::format_span,
    remedies::RemedyKind,
    v1::{Problem, Volume},
};
use wharf_replicated::{
    access::find_volume_owner,
    backup::find_default_start,
    notices::{UnsavedData, describe_ended_backups, list_unsaved_data},
    state::{NodeAbsence, State, StrandedVolume},
};

use crate::{
    Kind, Severity,
    problem::{advise, advise_on_machine, create_problem, offer, offer_node_removal},
};

/// Longest time between the scheduled start of a backup and its result.
const MAX_BACKUP_TIME: Duration = Duration::from_secs(6 * 3600);

/// Returns the time from which the next scheduled backup of a volume is overdue. Returns `None` if the volume
/// has no schedule or no data yet.
#[must_use]
pub fn find_overdue_time(volume: &model::Volume) -> Option<Timestamp> {
    // Missing data is a problem of its own.
    if !volume.data.is_used() || volume.data.is_missing() {
        return None;
    }
    let schedule = volume.spec.backup.as_ref()?.schedule.as_ref()?;
    find_deadline(schedule, &volume.backups)
}

/// Like [`find_overdue_time`], for a volume with the cluster's default backups. Its first one is not judged,
/// because the volume may have been written long after the last time of the schedule.
#[must_use]
pub fn find_overdue_default_time(state: &State, volume: &model::Volume) -> Option<Timestamp> {
    let (schedule, _) = state.find_default_backups()?;
    let start = find_default_start(state, volume)?;
    let has_begun =
        volume.backups.handled_until > start && volume.data.is_used() && !volume.data.is_missing();
    if has_begun { find_deadline(schedule, &volume.backups) } else { None }
}

/// Returns the time from which the next backup of a schedule is overdue: [`MAX_BACKUP_TIME`] after it is due,
/// or when the following backup is due, whichever is earlier. Due times up to `handled_until` need no backup
/// any more.
pub(crate) fn find_deadline(schedule: &model::Schedule, history: &model::BackupHistory) -> Option<Timestamp> {
    let timetable = Timetable::parse(schedule).ok()?;
    let due = timetable.find_next(history.handled_until)?;
    let following_due = timetable.find_next(due).unwrap_or(Timestamp(u64::MAX));
    Some(following_due.min(due.plus(MAX_BACKUP_TIME)))
}

/// Returns the most important problem of a volume's backups.
#[must_use]
pub fn find_backup_problem(volume: &Volume, is_overdue: bool, now: Timestamp) -> Option<Problem> {
    let name = &volume.name;
    // Nothing is reported once the volume's stack has been removed, because the remedies need the stack's
    // backup settings.
    if !volume.backups_declared || volume.removing {
        return None;
    }
    // Each reason ends with the age of the last good backup. A `since` of 0 means that the start is unknown.
    let create = |kind, title, reason: &str, remedies, since| {
        let mut problem = create_problem(kind, name, Severity::Warning, title, reason, remedies);
        let age = describe_last_backup(volume.last_backup.as_ref().map(|backup| Timestamp(backup.at)), now);
        problem.reason = format!("{}. {age}", problem.reason.trim_end_matches('.'));
        Some(Problem { stack: volume.stack.clone(), since, ..problem })
    };
    if volume.backups_paused {
        let remedies = vec![
            advise("Get the previous data back:", &["volume", "restore", name, "--backup", "latest"]),
            advise("Or go on with the present data:", &["volume", "backup", name, "--resume"]),
        ];
        let reason = "Its data was replaced since the last backup. New backups would push out the good ones.";
        create(Kind::BackupFailing, format!("The backups of {name} are paused"), reason, remedies, 0)
    } else if let Some(failure) = &volume.failed_backup {
        let remedies = vec![advise("Try it again:", &["volume", "backup", name])];
        let title = format!("The backup of {name} has failed");
        create(Kind::BackupFailing, title, &failure.message, remedies, failure.at)
    } else if let Some(check) = volume.repository_check.as_ref().filter(|check| !check.message.is_empty()) {
        let remedies = vec![advise("After a repair, check it again:", &["volume", "check", name])];
        let title = format!("The repository of {name} has failed its check");
        create(Kind::BackupFailing, title, &check.message, remedies, check.at)
    } else if is_overdue {
        let remedies = vec![advise("See what runs:", &["volume", "jobs"])];
        let reason = "It has no result yet. It hangs, is slower than its schedule, or waits for other work on the stack's volumes.";
        create(Kind::BackupOverdue, format!("The backup of {name} is overdue"), reason, remedies, 0)
    } else {
        let reason =
            volume.last_backup.as_ref()?.unshared_warning.as_ref().filter(|text| !text.is_empty())?;
        let remedies =
            vec![advise("Move the repository to shared storage, then:", &["volume", "backup", name])];
        create(Kind::BackupFailing, format!("Other nodes cannot restore {name}"), reason, remedies, 0)
    }
}

/// Returns the problem of a volume that has had scheduled backups, and that the default ones leave out.
#[must_use]
pub fn find_ended_backups_problem(state: &State, volume: &model::Volume, now: Timestamp) -> Option<Problem> {
    let cause = describe_ended_backups(state, volume)?;
    let name = &volume.name.to_string();
    let age = describe_last_backup(volume.backups.last_good.as_ref().map(|backup| backup.at), now);
    let reason = format!("{age} Unless it needs no more (x-wharf-backup: false), mend this: {cause}");
    let title = format!("The backups of {name} have ended");
    let remedies = vec![advise("See the volumes:", &["volume", "ls"])];
    let problem = create_problem(Kind::BackupFailing, name, Severity::Warning, title, &reason, remedies);
    Some(Problem { stack: find_volume_owner(volume).to_owned(), ..problem })
}

/// Returns a problem for each mounted volume or path that the default backups leave out, until a user
/// includes or declines it.
#[must_use]
pub fn find_unsaved_data_problems(state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut earlier = BTreeSet::new();
    for UnsavedData { id, stack, text } in list_unsaved_data(state) {
        let name = id.data.as_str();
        // The end of scheduled backups is a problem of its own.
        if state.volume(name).is_some_and(|volume| describe_ended_backups(state, volume).is_some()) {
            continue;
        }
        let remedies = vec![advise("If it needs no backups:", &["volume", "dismiss", &id.to_string()])];
        let title = format!("The data of {} gets no backups", id.data);
        // Each stack that mounts a path is told, and no two problems may have the same id.
        let name = if earlier.insert(id.data.clone()) { name.to_owned() } else { format!("{name}@{stack}") };
        let problem = create_problem(Kind::NotSaved, &name, Severity::Warning, title, &text, remedies);
        problems.push(Problem { stack, ..problem });
    }
    problems
}

/// Returns the problem of a repository that is older than the nightly backups, until an admin decides. They
/// do not begin unasked, because they need space in the repository.
#[must_use]
pub fn find_undecided_backups(state: &State) -> Option<Problem> {
    let is_undecided = state.cluster_repository()?.default_backups == DefaultBackups::Undecided;
    is_undecided.then(|| {
        let title = "Volumes get no nightly backups".to_owned();
        let reason =
            "The cluster's repository is older than these backups, and no admin has decided about them";
        let remedies = vec![
            advise("To turn them on:", &["backup", "--volumes", "nightly"]),
            advise("To decline them:", &["backup", "--volumes", "off"]),
        ];
        create_problem(Kind::NightlyBackupsOff, "cluster", Severity::Warning, title, reason, remedies)
    })
}

pub(crate) fn describe_last_backup(time: Option<Timestamp>, now: Timestamp) -> String {
    match time {
        Some(time) => format!("Its last good backup is {} old.", format_span(now.duration_since(time))),
        None => "It has no backup.".to_owned(),
    }
}

/// Replaces the remedies of a service that finds no node because of a stranded volume. The default advice, to
/// add a node, would not help, because a new node would not have the volume's data.
pub fn explain_stranded_volume(problem: &mut Problem, volume: StrandedVolume<'_>, now: Timestamp) {
    let StrandedVolume { name, node, absence, last_backup, other_node } = volume;
    let other = other_node.unwrap_or("NODE");
    let advise_replacement = |start: &str| match last_backup {
        Some(_) => advise(
            &format!("{start} restore its last backup:"),
            &["volume", "restore", name, "--backup", "latest", "--node", other],
        ),
        None => {
            let text = format!("{start} give up its data, and start empty:");
            offer(RemedyKind::GiveUpData, &text, &["volume", "rm", name])
        }
    };
    problem.remedies = match absence {
        NodeAbsence::Drained => vec![
            advise("Let its node run tasks again:", &["node", "activate", node]),
            advise("Or move its data:", &["volume", "move", name, "--to", other]),
        ],
        NodeAbsence::Lost => vec![
            advise_on_machine(
                &format!("Its data is on {node}. On that machine, check:"),
                &["systemctl", "status", "wharf-agent"],
            ),
            offer_node_removal(node),
            advise_replacement("Then"),
        ],
        NodeAbsence::Removed => {
            vec![advise_replacement(&format!("Let the machine of {node} join again, or"))]
        }
    };
    if absence != NodeAbsence::Drained {
        let age = describe_last_backup(last_backup, now);
        problem.reason = format!("{}. It needs volume {name}. {age}", problem.reason.trim_end_matches('.'));
    }
}

/// Replaces the advice to delete a volume without a backup in a restored cluster. The machine of its former
/// node may still serve the original, so it must not be asked to join.
pub fn advise_empty_start(problem: &mut Problem, volume: StrandedVolume<'_>) {
    let StrandedVolume { name, other_node, .. } = volume;
    if let Some(remedy) = problem.remedies.iter_mut().find(|remedy| remedy.kind() == RemedyKind::GiveUpData) {
        let node = other_node.unwrap_or("NODE");
        *remedy = advise("To start with an empty volume:", &["volume", "use", name, "--node", node]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_cluster_does_not_ask_for_the_machine_of_the_original() {
        let mut problem = Problem::default();
        let absence = NodeAbsence::Removed;
        let volume =
            StrandedVolume { name: "data", node: "a1", absence, last_backup: None, other_node: Some("a2") };
        explain_stranded_volume(&mut problem, volume, Timestamp(0));
        advise_empty_start(&mut problem, volume);
        let [remedy] = &problem.remedies[..] else { panic!("{problem:?}") };
        assert_eq!(
            remedy.format_line(None),
            "To start with an empty volume: wharf volume use data --node a2"
        );
    }
}
