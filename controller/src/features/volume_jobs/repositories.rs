//! Works with the restic repositories of volumes: opens them, lists and deletes their backups, and checks
//! them. The agent on the volume's node runs restic.

use anyhow::{Context, Error, Result, anyhow, bail};

use super::{
    Job, JobVolume,
    agent_job::{AgentJob, describe_missing_repository, find_step_failure, is_disconnection},
    former_names,
    restore::format_time,
};
use wharf_model::{BackupPolicy, RepositoryCheck, ids::Timestamp};
use wharf_proto::v1::{
    ListPoints, NoArguments, OpenRepository, PointStep, RemoveBackups, SavedCopy, StepFailure, point_step,
    volume_step::Step,
};
use wharf_replicated::{
    access::Action,
    backup::{
        StoredBackup, check_backup_permit, find_backup_policy, find_default_start, find_expired,
        is_repository_known, list_cluster_names, list_inherited_names, list_latest_candidates,
        list_volume_points,
    },
    command::Command,
};

/// Largest number of expired backups that are deleted after a new backup, so that its result can name them
/// all. The others are deleted after later backups.
const MAX_DELETED: usize = 50;

/// Use of a repository.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    /// It must exist.
    Write,
    /// It is created if it is missing.
    Create,
}

impl Access {
    /// Returns the step that opens a repository for this use.
    pub(super) fn create_step(self, request: OpenRepository) -> Step {
        Step::OpenRepository(OpenRepository {
            create: self == Access::Create,
            must_exist: self == Access::Write,
            ..request
        })
    }
}

/// Returns the access for a new backup. A repository that has had backups must exist, because creating it
/// again would hide their loss.
pub(super) fn choose_access(job: &Job, volume: &JobVolume) -> Access {
    let state = job.core.published.state();
    let found = state.volume(&volume.name).zip(volume.locate_repository().ok());
    if found.is_some_and(|(volume, location)| is_repository_known(&state, volume, &location)) {
        Access::Write
    } else {
        Access::Create
    }
}

/// Starts the job of a volume's agent, and opens the repository in it.
pub(super) async fn open(job: &Job, volume: &JobVolume, access: Access) -> Result<AgentJob> {
    job.running.begin_step(&format!("opening {} on {}", volume.locate_repository()?, volume.node_name));
    let mut agent = job.open(volume).await?;
    agent.run(volume.open_repository(&job.core, job.rights.as_ref(), access)?).await?;
    Ok(agent)
}

/// Returns the backups of a volume in the open repository, the oldest first. It leaves out those for which
/// the job's user lacks the permission for `action`.
pub(super) async fn read_list(
    job: &Job,
    agent: &mut AgentJob,
    volume: &JobVolume,
    action: Action,
) -> Result<Vec<SavedCopy>> {
    let mut copies = match agent.run(Step::ListBackups(volume.get_stored_name().to_owned())).await {
        Ok(reply) => reply.copies,
        Err(error) if find_step_failure(&error) == StepFailure::NoRepository => {
            return Err(describe_missing_repository(explain_absence(job, volume)?));
        }
        Err(error) => return Err(error),
    };
    let state = job.core.published.state();
    if let Some(name) = &volume.former_name {
        // Other volumes may have had that name before and since.
        let source = state.volume(&volume.source);
        copies.retain(|copy| source.is_some_and(|source| convert(copy).is_of(&state, source, name)));
        for copy in &mut copies {
            copy.volume.clone_from(&volume.source);
        }
    }
    if let Some(rights) = &job.rights {
        copies.retain(|copy| convert(copy).is_allowed(&state, rights, action, volume.get_stored_name()));
        if action == Action::Deploy && !rights.is_admin() {
            let check = |copy: &SavedCopy| check_backup_permit(&state, &convert(copy), &volume.source);
            if let Some(refusal) = copies.iter().find_map(|copy| check(copy).err()) {
                copies.retain(|copy| check(copy).is_ok());
                if copies.is_empty() {
                    return Err(anyhow!(refusal.0));
                }
                job.send_note(format!("leaving out some backups: {}", refusal.0));
            }
        }
    }
    Ok(copies)
}

/// Leaves those of a volume's `copies` that a user can mean by the latest backup.
pub(super) fn keep_latest_candidates(job: &Job, volume: &JobVolume, copies: &mut Vec<SavedCopy>) {
    let state = job.core.published.state();
    let Some(source) = state.volume(&volume.source) else { return };
    let backups = Vec::from_iter(copies.iter().map(convert));
    let candidates = list_latest_candidates(&state, source, volume.get_stored_name(), &backups);
    copies.retain(|copy| candidates.contains(&copy.id.as_str()));
}

/// Returns whether the repository of a volume may be missing because only its first backup creates it.
fn awaits_first_backup(job: &Job, volume: &JobVolume) -> bool {
    !volume.is_policy_requested
        && volume.former_name.is_none()
        && volume.source == volume.name
        && choose_access(job, volume) == Access::Create
}

/// Returns the text for a repository that does not exist.
fn explain_absence(job: &Job, volume: &JobVolume) -> Result<String> {
    let (name, location) = (&volume.source, volume.locate_repository()?);
    Ok(if awaits_first_backup(job, volume) {
        format!("volume {name} has no backup yet in {location}; to make one: wharf volume backup {name}")
    } else {
        format!(
            "node {} finds no repository with the backups of {name} at {location}: check that location, and its disk \
             or server",
            volume.node_name
        )
    })
}

pub(super) fn convert(copy: &SavedCopy) -> StoredBackup {
    let SavedCopy { volume: _, id, created, cluster, stack, by_hand, number: _ } = copy.clone();
    StoredBackup { id, at: Timestamp(created), cluster, by_hand, ..StoredBackup::with_owner(&stack) }
}

pub(super) async fn list(job: &Job, volumes: &[JobVolume]) -> Result<()> {
    for volume in volumes {
        let mut copies = Vec::new();
        for (_, found) in former_names::list_backups(job, volume, Action::Read).await? {
            copies.extend(found);
        }
        let mut agent = open(job, volume, Access::Read).await?;
        let may_be_missing = !copies.is_empty() && volume.source != volume.name;
        let is_empty = |error: &Error| {
            find_step_failure(error) == StepFailure::NoRepository
                && (may_be_missing || awaits_first_backup(job, volume))
        };
        match read_list(job, &mut agent, volume, Action::Read).await {
            Err(error) if is_empty(&error) => {}
            listed => copies.extend(listed?),
        }
        copies.sort_by_key(|copy| copy.created);
        job.send_copies(copies);
    }
    Ok(())
}

/// Deletes the backups that the retention rules of a volume do not keep. Returns a text that names them, or
/// says why they stay. It is empty if none has expired.
pub(super) async fn delete_expired(job: &Job, agent: &mut AgentJob, volume: &JobVolume) -> String {
    let Some(policy) = volume.policy.as_deref().filter(|policy| !policy.keep.is_empty()) else {
        return String::new();
    };
    // If the volume has a schedule, a backup that a user has started (with `rights`) deletes nothing. The
    // user may be about to restore an older backup.
    if policy.schedule.is_some() && job.rights.is_some() {
        return String::new();
    }
    describe_deletion(Box::pin(apply_retention(job, agent, volume, policy)).await)
}

/// Applies the rules to the backups under all names of a volume together.
async fn apply_retention(
    job: &Job,
    agent: &mut AgentJob,
    volume: &JobVolume,
    policy: &BackupPolicy,
) -> Result<String> {
    job.running.begin_step(&format!("deleting old backups of {}", volume.name));
    let copies = agent.run(Step::ListBackups(volume.name.clone())).await?.copies;
    let mut texts = Vec::new();
    let mut lists = vec![(volume.clone(), copies)];
    match Box::pin(former_names::list_backups(job, volume, Action::Deploy)).await {
        Ok(former) => lists.extend(former),
        // The rules then keep at least as many of the other backups.
        Err(reason) => texts.push(describe_deletion(Err(reason.context("under a former name")))),
    }
    let Some(needed) = Box::pin(list_backups_of_points(job, &volume.name)).await? else {
        return Ok(texts.concat());
    };
    let expired = select_expired(job, volume, policy, &lists, &needed);
    for (named, copies) in &lists {
        let is_here = |backup: &&StoredBackup| copies.iter().any(|copy| copy.id == backup.id);
        let backups = Vec::from_iter(expired.iter().filter(is_here));
        if backups.is_empty() {
            continue;
        }
        let deleted = if named.former_name.is_none() {
            delete_backups(agent, &backups).await
        } else {
            match open(job, named, Access::Write).await {
                Ok(mut other) => delete_backups(&mut other, &backups).await,
                Err(reason) => Err(reason),
            }
        };
        texts.push(describe_deletion(deleted));
    }
    Ok(texts.join("; "))
}

/// Returns the expired backups in `lists`, which has those under each name of a volume. Restore points take
/// files from the `needed` ones.
fn select_expired(
    job: &Job,
    volume: &JobVolume,
    policy: &BackupPolicy,
    lists: &[(JobVolume, Vec<SavedCopy>)],
    needed: &[String],
) -> Vec<StoredBackup> {
    let state = job.core.published.state();
    // Delete nothing if the policy has changed since the start of the job, or if the volume's data was
    // replaced meanwhile, which pauses its backups.
    let Some(current) = volume.find_record(&state).filter(|found| {
        !found.backups.paused
            && !found.data.is_missing()
            && find_backup_policy(&state, found).as_deref() == Some(policy)
    }) else {
        return Vec::new();
    };
    // A repository can also have backups of other clusters, and of other volumes with the name.
    let now = job.core.proposer.now();
    let all = Vec::from_iter(lists.iter().flat_map(|(_, copies)| copies).map(convert));
    let inherited = list_inherited_names(&state, policy, &all, now);
    let mut own = Vec::new();
    for (named, copies) in lists {
        let name = named.get_stored_name();
        own.extend(copies.iter().map(convert).filter(|backup| {
            backup.is_own(&state, current, name)
                || (inherited.contains(&backup.cluster) && backup.is_of(&state, current, name))
        }));
    }
    // Repositories store whole seconds.
    let start = find_default_start(&state, current).unwrap_or_default().0 / 1_000;
    let ruled = own.iter().filter(|backup| backup.at.0 / 1_000 >= start && !needed.contains(&backup.id));
    find_expired(policy, ruled, now).into_iter().cloned().collect()
}

/// Returns the ids of the backups from which restore points of a volume take changed files. Only their nodes
/// know them. Returns `None` while a point is being taken, whose backup is not known yet.
async fn list_backups_of_points(job: &Job, name: &str) -> Result<Option<Vec<String>>> {
    let state = job.core.published.state();
    let points = list_volume_points(&state, name);
    if points.iter().any(|found| !found.point.is_kept()) {
        return Ok(None);
    }
    let nodes = points.iter().map(|found| found.node).filter(|node| state.node(*node).is_some());
    let mut ids = Vec::new();
    for node in std::collections::BTreeSet::from_iter(nodes) {
        let mut agent =
            AgentJob::open(&job.sessions, &state, node, &state.node_name(node), name, &job.running)
                .await
                .context("a restore point may need one")?;
        let step = PointStep { step: Some(point_step::Step::List(ListPoints {})) };
        let stored = agent.run(Step::Point(step)).await?.points;
        ids.extend(stored.into_iter().map(|stored| stored.backup));
    }
    Ok(Some(ids))
}

/// Returns the text that names the expired backups which were deleted, or says why they stay.
pub(super) fn describe_deletion(result: Result<String>) -> String {
    result.unwrap_or_else(|reason| format!("warning: old backups were not deleted: {reason:#}"))
}

pub(super) async fn delete_backups(agent: &mut AgentJob, backups: &[&StoredBackup]) -> Result<String> {
    let backups = &backups[..backups.len().min(MAX_DELETED)];
    if backups.is_empty() {
        return Ok(String::new());
    }
    let ids = backups.iter().map(|backup| backup.id.clone()).collect();
    let warning = agent.run(Step::RemoveBackups(RemoveBackups { ids })).await?.warning;
    let names: Vec<String> =
        backups.iter().map(|backup| format!("{} of {}", backup.id, format_time(backup.at.0))).collect();
    let warning = if warning.is_empty() { warning } else { format!("; warning: {warning}") };
    Ok(format!("deleted backup {}{warning}", names.join(", ")))
}

/// Deletes this cluster's backups of the state or the registry that no rule keeps, and returns a text that
/// names them.
pub(super) async fn delete_expired_in_section(
    job: &Job,
    agent: &mut AgentJob,
    policy: &BackupPolicy,
    cluster: &str,
    tag: &str,
) -> Result<String> {
    job.running.begin_step("deleting old backups");
    let copies = agent.run(Step::ListBackups(tag.to_owned())).await?.copies;
    let mut own: Vec<_> = copies.iter().map(convert).collect();
    let inherited = list_inherited_names(&job.core.published.state(), policy, &own, job.core.proposer.now());
    own.retain(|backup| backup.cluster == cluster || inherited.contains(&backup.cluster));
    // With a schedule, `find_expired` would keep manual backups for ever, and users have no command to delete
    // a backup of the state. So remove the schedule: the rules then also apply to manual backups that are a
    // day old.
    let rules = BackupPolicy { schedule: None, ..policy.clone() };
    let expired = find_expired(&rules, &own, job.core.proposer.now());
    delete_backups(agent, &expired).await
}

/// Deletes the backup with this id.
pub(super) async fn remove(job: &Job, volumes: &[JobVolume], id: &str) -> Result<()> {
    let volumes = &Box::pin(former_names::locate(job, volumes, id)).await?;
    job.lock_resources(volumes.iter().filter_map(JobVolume::find_repository_resource).collect()).await;
    for volume in volumes {
        Box::pin(check_first_backup(job, volume)).await?;
        let mut agent = open(job, volume, Access::Write).await?;
        let copies = read_list(job, &mut agent, volume, Action::Deploy).await?;
        let backup = copies.iter().find(|copy| copy.id == id).map(convert).with_context(|| {
            format!("there is no backup {id}; to list them: wharf volume backups {}", volume.source)
        })?;
        let is_foreign = !list_cluster_names(&job.core.published.state()).contains(&backup.cluster);
        if is_foreign && job.rights.as_ref().is_some_and(|rights| !rights.is_admin()) {
            bail!("backup {id} belongs to another cluster: ask an admin to delete it");
        }
        job.send_note(delete_backups(&mut agent, &[&backup]).await?);
    }
    Ok(())
}

/// Checks the repositories of volumes, each one once, and records the results.
pub(super) async fn check(job: &Job, volumes: &[JobVolume]) -> Result<()> {
    job.lock_resources(volumes.iter().filter_map(JobVolume::find_repository_resource).collect()).await;
    let mut rest = Vec::from_iter(volumes);
    let mut failures = Vec::new();
    // Each pass takes all remaining volumes that share the repository of the first one.
    while let Some(&first) = rest.first() {
        let same: Vec<_> = rest.extract_if(.., |other| other.shares_repository_with(first)).collect();
        // That is no failed check, and is not recorded.
        if let Err(reason) = Box::pin(check_first_backup(job, first)).await
            && find_step_failure(&reason) == StepFailure::NoRepository
        {
            failures.push(format!("{reason:#}"));
            continue;
        }
        let failure = check_repository(job, first).await.err();
        // If the request has named the repository, the result says nothing about the volumes' own repository,
        // so it is not recorded. Neither does an interrupted check, which stays due.
        if !first.is_policy_requested && !failure.as_ref().is_some_and(is_disconnection) {
            record_check(job, same.iter().map(|volume| volume.name.clone()).collect(), failure.as_ref())
                .await;
        }
        if let Some(reason) = failure {
            failures.push(format!("the repository of {}: {reason:#}", first.name));
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(anyhow!(failures.join("; "))) }
}

/// Fails if a volume has no backup yet. Its agent would take the missing repository for a lost one.
async fn check_first_backup(job: &Job, volume: &JobVolume) -> Result<()> {
    if awaits_first_backup(job, volume) {
        read_list(job, &mut open(job, volume, Access::Read).await?, volume, Action::Read).await?;
    }
    Ok(())
}

async fn check_repository(job: &Job, volume: &JobVolume) -> Result<()> {
    let mut agent = open(job, volume, Access::Write).await?;
    job.send_note(format!("checking {} on {}", volume.locate_repository()?, volume.node_name));
    agent.run(Step::CheckRepository(NoArguments {})).await.map(drop)
}

/// Records the result of a check with these volumes.
pub(super) async fn record_check(job: &Job, names: Vec<String>, failure: Option<&Error>) {
    let check = RepositoryCheck {
        at: job.core.proposer.now(),
        failure: failure.map(|reason| format!("{reason:#}").into()),
    };
    // If this fails, the next leader repeats a check that is due.
    let _ = job.core.proposer.propose_with_retry(Command::RecordRepositoryCheck { names, check }).await;
}
