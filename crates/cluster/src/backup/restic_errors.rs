//! Classifies the errors of restic, which before version 0.17 exist only as text.

/// Ends of the errors with which a directory, SFTP and S3 say that something does not exist.
const MISSING_ENDINGS: [&str; 4] = [
    "no such file or directory",
    "file does not exist",
    "specified key does not exist",
    "specified bucket does not exist",
];

/// Returns whether restic's error says that the storage has answered, and has no repository. restic asks the
/// same question if it cannot read a repository, and that must not look like a missing one.
#[must_use]
pub fn reports_missing_repository(errors: &str) -> bool {
    // restic ends the error with "Is there a repository at the following location?" and the location. That
    // part is cut off, because the location could contain any words.
    let cause = errors.split("Is there a repository").next().unwrap_or_default().trim_end();
    let is_absent = MISSING_ENDINGS.iter().any(|ending| cause.trim_end_matches('.').ends_with(ending));
    cause.contains("unable to open config file") && is_absent
}

/// Returns whether a line of restic's errors says that it will retry, because the bucket of the repository
/// does not exist. Version 0.18 does so for 15 minutes.
#[must_use]
pub fn retries_missing_bucket(line: &str) -> bool {
    line.starts_with("Stat(<config/>) returned error, retrying")
        && line.trim_end().trim_end_matches('.').ends_with("specified bucket does not exist")
}

/// Returns whether restic's error says that the repository has a newer format than it knows. Versions before
/// 0.14 cannot read the compressed repositories that later ones create.
#[must_use]
pub fn reports_unknown_format(errors: &str) -> bool {
    errors.contains("config cannot be loaded: unsupported repository version")
}
