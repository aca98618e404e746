//! Parses the settings for the backups of a volume: `x-wharf-backup`.

use std::collections::BTreeMap;

use wharf_model::{BackupPolicy, CopyMode, REPOSITORY_SECRETS, RETENTION_RULES, keywords::Keyword};
use wharf_replicated::backup::Repository;

use super::field::{Field, Object};
use super::schedule::parse_times;
use crate::model::Volume;
use crate::report::Report;

/// Key of the settings in a volume.
pub(super) const KEY: &str = "x-wharf-backup";

/// Parses the settings of `volume`. `root` is the project, which declares the secrets.
pub(super) fn parse_backup(
    field: &Field<'_>,
    volume: &Volume,
    root: &Object<'_>,
    report: &mut Report,
) -> Option<BackupPolicy> {
    // A node can back up only a volume that is a directory on that node.
    let can_copy = wharf_model::can_copy_volume(volume.plugin().unwrap_or_default(), &volume.driver_opts);
    if matches!(field.raw_text(), Some("false" | "False" | "FALSE")) {
        return can_copy.then(|| BackupPolicy { is_off: true, ..BackupPolicy::default() });
    }
    let section = field.parse_object(report)?;
    if !can_copy {
        field.error_hint(
            report,
            "is not possible with a driver or driver_opts other than size or o: bind",
            "back up the storage that has the data",
        );
    }
    let zone = section.field("time_zone");
    let schedule = section.field("schedule").and_then(|cron| parse_times(&cron, zone.as_ref(), report));
    // What happens to the processes that use the volume while it is copied.
    let programs = section.field("programs").and_then(|field| field.parse_choice(report, CopyMode::KEYWORDS));
    let keep = section.parse("keep", report, parse_retention);
    let secrets = section.field("secrets").and_then(|field| field.parse_object(report));
    if section.field("repository").is_none() && section.field("secrets").is_none() {
        // The backups go to the cluster's repository.
        return Some(BackupPolicy { schedule, keep, programs, ..BackupPolicy::default() });
    }
    // The volume has a repository of its own, which needs both a password and a location.
    if secrets.as_ref().is_none_or(|secrets| secrets.field("password").is_none()) {
        field.error_hint(
            report,
            "has no password",
            "backups are encrypted: add secrets: {password: NAME_OF_A_SECRET}",
        );
    }
    let secrets = secrets.map(|secrets| parse_secrets(&secrets, root, report)).unwrap_or_default();
    let Some(location) = section.field("repository") else {
        return field.reject_with_hint(
            report,
            "has no key repository",
            "add one such as repository: /mnt/backups, or remove secrets to use the cluster's repository",
        );
    };
    let repository = location.parse_non_empty_text(report)?;
    if let Err(reason) = Repository::parse(&repository) {
        location.error(report, reason);
    }
    Some(BackupPolicy { repository, secrets, schedule, keep, programs, ..BackupPolicy::default() })
}

/// Parses `keep`: the number of backups that each retention rule keeps.
fn parse_retention(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, u32> {
    let Some(section) = field.parse_object(report) else { return BTreeMap::new() };
    let parse_rule = |rule: &str| {
        let count = section.field(rule)?.parse_integer(report, 1..=i64::from(u32::MAX))?;
        Some((rule.to_owned(), u32::try_from(count).ok()?))
    };
    RETENTION_RULES.into_iter().filter_map(parse_rule).collect()
}

/// Parses `secrets`: for each credential of the repository, such as `password`, the name of its secret.
fn parse_secrets(section: &Object<'_>, root: &Object<'_>, report: &mut Report) -> BTreeMap<String, String> {
    let parse_secret = |purpose: &str| {
        Some((purpose.to_owned(), parse_secret_name(&section.field(purpose)?, root, report)?))
    };
    REPOSITORY_SECRETS.into_iter().filter_map(parse_secret).collect()
}

/// Parses the name of a secret, and reports it if the project does not declare it.
pub(super) fn parse_secret_name(field: &Field<'_>, root: &Object<'_>, report: &mut Report) -> Option<String> {
    let name = field.parse_non_empty_text(report)?;
    let declared = root.field("secrets").and_then(|field| field.as_object());
    // The message does not repeat the value, which may be the password itself.
    if declared.is_none_or(|declared| declared.raw_field(&name).is_none()) {
        field.error_hint(
            report,
            "is not the name of a secret",
            "declare the secret in secrets at the top level",
        );
    }
    Some(name)
}
