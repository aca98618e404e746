//! Converts the settings and results of volume backups.
//!
//! Backups are stored in a *repository*. A volume's policy either names its own repository, with the secrets
//! for it, or uses the repository of the cluster.

use super::{Invalid, check_file_name, keywords::parse_keyword, service::convert_schedule};
use crate::limits::reject_if;
use crate::v1;
use wharf_model::{
    BackupPolicy, BackupResult, CopyMode, FileKind, REPOSITORY_SECRETS, RETENTION_RULES, keywords::Keyword,
};
use wharf_replicated::backup::Repository;

/// Largest length of a snapshot's name.
const MAX_SNAPSHOT_NAME: usize = 100;
/// Largest size of a secret for the storage of the cluster's repository.
const MAX_CREDENTIAL_BYTES: usize = 64 << 10;

impl TryFrom<v1::BackupPolicy> for BackupPolicy {
    type Error = Invalid;

    fn try_from(message: v1::BackupPolicy) -> Result<Self, Invalid> {
        let v1::BackupPolicy { repository, secrets, schedule, keep, programs, is_off } = message;
        if is_off {
            let is_empty =
                repository.is_empty() && secrets.is_empty() && keep.is_empty() && programs.is_empty();
            reject_if(!is_empty || schedule.is_some(), "is_off", "cannot be combined with other settings")?;
            return Ok(BackupPolicy { is_off, ..BackupPolicy::default() });
        }
        // A policy with neither a repository nor secrets uses the cluster's repository, and needs no checks
        // here.
        if !repository.is_empty() || !secrets.is_empty() {
            check_location(&repository)?;
            check_keys("secrets", secrets.keys(), &REPOSITORY_SECRETS)?;
            secrets.values().try_for_each(|name| check_file_name(FileKind::Secret, name))?;
            if !secrets.contains_key("password") {
                return Err(Invalid::new("secrets", "password is missing; backups are always encrypted"));
            }
        }
        check_keys("keep", keep.keys(), &RETENTION_RULES)?;
        reject_if(keep.values().any(|count| *count == 0), "keep", "the numbers must be at least 1")?;
        let schedule = schedule.map(convert_schedule).transpose()?;
        Ok(BackupPolicy {
            repository,
            secrets,
            schedule,
            keep,
            programs: parse_copy_mode(&programs)?,
            ..BackupPolicy::default()
        })
    }
}

/// Checks the settings for the cluster's repository, and returns the settings that are not secret.
///
/// # Errors
/// When a field is invalid.
pub fn convert_cluster_repository(message: &v1::NewClusterRepository) -> Result<BackupPolicy, Invalid> {
    check_location(&message.repository)?;
    // `[1..]` excludes the key `password`, because the repository's password stays with the client.
    check_keys("credentials", message.credentials.keys(), &REPOSITORY_SECRETS[1..])?;
    let is_too_large = message.credentials.values().any(|content| content.len() > MAX_CREDENTIAL_BYTES);
    reject_if(is_too_large, "credentials", "each may have at most 64 KiB")?;
    reject_if(message.schedule.is_none(), "schedule", "is missing")?;
    let schedule = message.schedule.clone();
    let keep = message.keep.clone();
    // The repository is added after this conversion, which would demand a password secret for it.
    let rules = BackupPolicy::try_from(v1::BackupPolicy { schedule, keep, ..v1::BackupPolicy::default() })?;
    Ok(BackupPolicy { repository: message.repository.clone(), ..rules })
}

fn check_location(location: &str) -> Result<(), Invalid> {
    Repository::parse(location).map(drop).map_err(|reason| Invalid::new("repository", reason))
}

fn check_keys<'a>(
    field: &str,
    mut keys: impl Iterator<Item = &'a String>,
    known: &[&str],
) -> Result<(), Invalid> {
    match keys.find(|key| !known.contains(&key.as_str())) {
        None => Ok(()),
        Some(key) => {
            let key: String = key.chars().take(50).collect();
            Err(Invalid::new(field, format!("unknown key {key:?}; the keys are {}", known.join(", "))))
        }
    }
}

/// Parses what happens to the processes that use a volume while it is copied: they are paused, stopped, or
/// keep running. Returns `None` for an empty text.
///
/// # Errors
/// When the keyword is unknown.
pub fn parse_copy_mode(text: &str) -> Result<Option<CopyMode>, Invalid> {
    (!text.is_empty()).then(|| parse_keyword("programs", text)).transpose()
}

/// Checks the name of a snapshot, which becomes the name of a directory.
///
/// # Errors
/// When the name is invalid.
pub fn check_snapshot_name(name: &str) -> Result<(), Invalid> {
    let is_valid = name.len() <= MAX_SNAPSHOT_NAME
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    if is_valid {
        return Ok(());
    }
    let reason = format!(
        "the name must have 1 to {MAX_SNAPSHOT_NAME} letters, digits, dots, dashes or underscores, and begin with a \
         letter or digit"
    );
    Err(Invalid::new("snapshot", reason))
}

impl From<&BackupPolicy> for v1::BackupPolicy {
    fn from(policy: &BackupPolicy) -> Self {
        v1::BackupPolicy {
            repository: policy.repository.clone(),
            secrets: policy.secrets.clone(),
            schedule: policy.schedule.as_ref().map(Into::into),
            keep: policy.keep.clone(),
            programs: policy.programs.map_or("", |mode| mode.keyword()).to_owned(),
            is_off: policy.is_off,
        }
    }
}

impl From<&BackupResult> for v1::BackupResult {
    fn from(result: &BackupResult) -> Self {
        let id = result.id.as_deref().unwrap_or_default().to_owned();
        let unshared_warning = result.warnings.as_ref().map(|warnings| warnings.unshared.clone());
        v1::BackupResult { at: result.at.0, id, message: result.message.to_string(), unshared_warning }
    }
}
