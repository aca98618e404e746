//! Classifies and explains the errors of restic, which before version 0.17 exist only as text.

/// Ends of the errors with which a directory, SFTP and S3 say that something does not exist.
const MISSING_ENDINGS: [&str; 4] = [
    "no such file or directory",
    "file does not exist",
    "specified key does not exist",
    "specified bucket does not exist",
];

/// Parts of the errors of restic and of ssh, in small letters, with their cause and the next step.
const EXPLANATIONS: [(&[&str], &str); 8] = [
    // Versions before 0.14 cannot read the compressed repositories that later ones create.
    (
        &["config cannot be loaded: unsupported repository version"],
        "this restic is too old for the repository: install version 0.14 or newer on the node",
    ),
    (
        &["wrong password or no key found"],
        "the repository has another password: give the one with which it was created, or choose an empty location",
    ),
    (
        &[
            "access key id you provided does not exist",
            "signature we calculated does not match",
            "access denied",
        ],
        "the storage refuses the keys: check the access key, the secret key, and their permissions for the bucket",
    ),
    (
        &["host key verification failed"],
        "the SFTP server has none of the given host keys: check them with ssh-keyscan",
    ),
    (
        &["permission denied (publickey"],
        "the SFTP server refuses the SSH key: check the user's name, and add the public key to its authorized_keys",
    ),
    (
        &["close: ssh command exited: exit status 255"],
        "the SFTP server has closed the session without an exit status, which this restic needs: use the SFTP \
         server of OpenSSH, or S3",
    ),
    (
        &["x509: "],
        "the node does not accept the storage's certificate: check the host name, and the node's CA certificates",
    ),
    (
        &[
            "connection refused",
            "connection timed out",
            "could not resolve hostname",
            "i/o timeout",
            "network is unreachable",
            "no route to host",
            "no such host",
        ],
        "the node cannot reach the storage: check its host name and port, and the firewalls on the way",
    ),
];

/// Returns whether restic's error says that the storage has answered, and has no repository. restic asks the
/// same question if it cannot read a repository, and that must not look like a missing one.
#[must_use]
pub fn reports_missing_repository(errors: &str) -> bool {
    let cause = strip_location(errors);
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

/// Returns the message for the `errors` of restic's `command`. If their cause is known, it comes first,
/// with the next step.
#[must_use]
pub fn explain_restic_error(command: &str, errors: &str) -> String {
    // The agent recognizes a missing repository by restic's own words.
    if reports_missing_repository(errors) {
        return format!("restic {command}: {errors}");
    }
    let detail = strip_location(errors);
    let cause = detail.to_lowercase();
    match EXPLANATIONS.iter().find(|(signs, _)| signs.iter().any(|sign| cause.contains(sign))) {
        Some((_, explanation)) => format!("{explanation} (restic {command}: {detail})"),
        None => format!("restic {command}: {detail}"),
    }
}

/// Cuts off "Is there a repository at the following location?" and the location, which may have any words.
fn strip_location(errors: &str) -> &str {
    errors.split("Is there a repository").next().unwrap_or_default().trim_end()
}
