//! Records the results of backups, pauses them, and checks the backups that a stack declares.

use super::find_volume;
use crate::{
    backup::{SET_REPOSITORY_COMMAND, list_chosen_by_admin},
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{Rejection, RejectionKind, State},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    BackupPolicy, BackupResult, FileKind, Mode, RepositoryCheck, StackSpec, UnfinishedWork, Volume,
    VolumeSpec, expand::has_placeholder, find_pattern_policy, ids::Timestamp, level::Level,
};

/// Records the result of a backup of the volume `name`. `due` is its scheduled time, or `None` if a user has
/// started it. `repository` is the location that has received the backup, and may be empty.
pub(crate) fn record<'a>(
    name: &'a str,
    due: Option<Timestamp>,
    result: &'a BackupResult,
    repository: &'a str,
) -> Handler<'a> {
    let level = if repository.is_empty() { Level::FIFTH } else { Level::SIXTH };
    Rules::for_controllers(result.find_level(level)).with_effects(move |state| {
        let name = find_volume(state, name)?.name.clone();
        let mut events = Vec::new();
        if !repository.is_empty() {
            events.push(Event::RepositoryUsed { name: name.clone(), location: repository.to_owned() });
        }
        events.push(Event::BackupRecorded { name, due, result: result.clone() });
        Ok(events)
    })
}

/// Returns the events that keep the default backups of an admin's services which `events` change or remove.
/// The next author may be a user without the permit for backups.
pub(crate) fn keep_admin_backups(state: &State, events: &[Event]) -> Vec<Event> {
    if state.find_default_backups().is_none() {
        return Vec::new();
    }
    let mut names = BTreeSet::new();
    for event in events {
        if let Event::ServiceUpdated { id, .. } | Event::ServiceRemoving { id, .. } = event
            && let Some(service) = state.service(*id)
        {
            names.extend(list_chosen_by_admin(state, service));
        }
    }
    // The admin has chosen no backups of another directory of the node.
    for event in events {
        if let Event::VolumeRecorded { name, spec, .. } = event
            && state.volume(name).is_some_and(|old| old.spec.find_node_path() != spec.find_node_path())
        {
            names.remove(name);
        }
    }
    names.into_iter().map(|name| Event::AdminBackupsKept { name }).collect()
}

/// Records the work with volumes that the next leader would have to finish. A restore needs a hold, and only
/// ends with it.
pub(crate) fn record_unfinished(volumes: &[(String, Option<Arc<UnfinishedWork>>)]) -> Handler<'_> {
    Rules::for_controllers(Level::UNFINISHED_VOLUME_JOBS).with_effects(move |state| {
        let mut events = Vec::new();
        for (name, work) in volumes {
            let volume = find_volume(state, name)?;
            if matches!(work.as_deref(), Some(UnfinishedWork::Restore(_))) && volume.hold.is_none() {
                return Err(Rejection::Precondition(format!(
                    "volume {name} was released too early; try again"
                )));
            }
            if volume.backups.find_unfinished_restore().is_none() {
                events.push(Event::UnfinishedWorkChanged { name: volume.name.clone(), work: work.clone() });
            }
        }
        Ok(events)
    })
}

/// Records the result of a repository's check for each of the volumes `names` that still exists.
pub(crate) fn record_check<'a>(names: &'a [String], check: &'a RepositoryCheck) -> Handler<'a> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let volumes = names.iter().filter_map(|name| state.volume(name));
        volumes
            .map(|volume| Event::RepositoryChecked { name: volume.name.clone(), check: check.clone() })
            .collect()
    })
}

/// Returns the event that pauses the backups of a volume whose data is replaced or lost. Otherwise, new
/// backups of the wrong data would make the good backups expire.
pub(crate) fn pause(volume: &Volume) -> Option<Event> {
    let is_needed = volume.backups.last_good.is_some() && !volume.backups.paused && !volume.removing;
    is_needed.then(|| Event::BackupsPaused { name: volume.name.clone(), paused: true })
}

/// Rejects the backup policy that the stack `spec` declares for the volume `name`, if the volume belongs to
/// another stack, or if the policy's repository or one of its secrets is missing.
pub(super) fn check_policy(
    state: &State,
    spec: &StackSpec,
    name: &str,
    policy: &BackupPolicy,
) -> Result<(), Rejection> {
    let owner = state.volume(name).and_then(|volume| state.find_declaring_stack(volume));
    if let Some(owner) = owner.filter(|owner| owner.name != spec.name) {
        return Err(Rejection::Conflict(format!(
            "volume {name} belongs to stack {}: declare its backups there",
            owner.name
        )));
    }
    if policy.uses_cluster_repository() && !policy.is_off && state.cluster_repository().is_none() {
        let words = Vec::from_iter(SET_REPOSITORY_COMMAND.split(' ').skip(1));
        return Err(RejectionKind::NoRepository.advise(state.level(), [words.as_slice()], |[command]| {
            format!(
                "the backups of volume {name} have no repository: add one to x-wharf-backup, or give the \
                 cluster one ({command})"
            )
        }));
    }
    // The stack must declare the secret. It creates the secret itself, unless the secret is external.
    let is_available = |secret: &String| {
        spec.secrets
            .get(secret)
            .is_some_and(|file| !file.external || state.file(FileKind::Secret, secret).is_some())
    };
    match policy.secrets.values().find(|secret| !is_available(secret)) {
        None => Ok(()),
        Some(secret) => Err(RejectionKind::MissingBackupSecret.advise(
            state.level(),
            [&["secret", "create", secret, "FILE"]],
            |[command]| {
                format!(
                    "the backups of volume {name} need secret {secret}, which does not exist; to create it: \
                     {command}"
                )
            },
        )),
    }
}

/// Rejects backups for the `VOLUME` of an image whose service has several replicas. Their data is in no
/// named volume until the service mounts the path itself.
pub(super) fn check_pattern(spec: &StackSpec, pattern: &str) -> Result<(), Rejection> {
    let mut mounted = spec.services.values().flat_map(|service| service.template.container.volume_names());
    if mounted.any(|name| name == pattern) {
        return Ok(());
    }
    let owners =
        spec.services.iter().filter(|(name, _)| pattern.starts_with(&format!("{}_{name}_", spec.name)));
    match owners.max_by_key(|(name, _)| name.len()) {
        Some((name, service)) if matches!(service.mode, Mode::Replicated { replicas: 2.. }) => {
            Err(Rejection::Precondition(format!(
                "the backups of volume {pattern} would have no effect, because service {name} has several replicas \
                 and does not mount it: add its path to the volumes of the service"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the events that give existing volumes the backups which the stack `spec` declares for names with
/// placeholders, and that end the backups which it no longer declares.
pub(super) fn apply_patterns(state: &State, spec: &StackSpec) -> Vec<Event> {
    let previous = state.stack(&spec.name).map(|stack| &stack.volumes);
    let mut names = previous.into_iter().flatten().chain(&spec.volumes).map(|(name, _)| name.as_str());
    if !names.any(has_placeholder) {
        return Vec::new();
    }
    let mut events = Vec::new();
    for volume in state.volumes().filter(|volume| volume.follows_patterns_of(&spec.name)) {
        let wanted = find_pattern_policy(&spec.volumes, &volume.name);
        // Permissions are only checked for the new patterns, so a former one must not adopt a volume.
        let had = previous
            .filter(|_| volume.stack.is_some())
            .and_then(|declared| find_pattern_policy(declared, &volume.name));
        let is_concerned = wanted.or(had).is_some() && !spec.volumes.contains_key(&*volume.name);
        if is_concerned && volume.spec.backup.as_ref() != wanted {
            events.push(Event::VolumeRecorded {
                name: volume.name.clone(),
                stack: Some(spec.name.as_str().into()),
                spec: VolumeSpec { backup: wanted.cloned(), ..volume.spec.clone() },
            });
        }
    }
    events
}

/// Rejects the removal of a secret that backups need.
pub(crate) fn check_secret_unused(state: &State, secret: &str) -> Result<(), Rejection> {
    let uses_secret = |policy: &BackupPolicy| policy.secrets.values().any(|used| used == secret);
    let volume = state.volumes().find(|volume| state.active_backup_policy(volume).is_some_and(uses_secret));
    // A name with placeholders may have no volume yet.
    let mut declared = state.stacks().flat_map(|stack| &stack.volumes);
    let pattern = declared
        .find(|(name, spec)| has_placeholder(name) && spec.backup.as_deref().is_some_and(uses_secret));
    match volume.map(|volume| &*volume.name).or(pattern.map(|(name, _)| name.as_str())) {
        None => Ok(()),
        Some(name) => {
            Err(Rejection::Precondition(format!("secret {secret} is in use by the backups of volume {name}")))
        }
    }
}
