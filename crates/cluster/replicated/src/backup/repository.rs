//! Parses the location of a repository for backups. The syntax is the syntax of restic.

use wharf_model::error::InvalidValue;

/// Largest length of a location in bytes.
const MAX_LENGTH: usize = 1024;

/// Kind of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repository {
    /// Directory of the volume's node.
    Directory,
    /// Bucket of S3.
    S3,
    /// Directory on a server with SFTP.
    Sftp {
        /// Server, as an argument for `ssh`.
        destination: String,
    },
}

impl Repository {
    /// Parses a location.
    ///
    /// # Errors
    /// If it has none of the supported forms. The reason does not contain the location, in which a user may
    /// have written a password.
    pub fn parse(location: &str) -> Result<Self, InvalidValue> {
        if location.len() > MAX_LENGTH || location.contains(char::is_control) {
            return Err(InvalidValue(format!(
                "must have at most {MAX_LENGTH} characters, and no control characters"
            )));
        }
        if location.starts_with('/') {
            return Ok(Repository::Directory);
        }
        match location.split_once(':') {
            Some(("s3", address)) if address.contains('@') => Err(InvalidValue(
                "must not contain credentials; use the secrets access_key and secret_key".to_owned(),
            )),
            Some(("s3", address)) if address.contains('/') => Ok(Repository::S3),
            Some(("sftp", address)) => {
                parse_destination(address).map(|destination| Repository::Sftp { destination }).ok_or_else(
                    || InvalidValue("must be sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH".to_owned()),
                )
            }
            _ => Err(InvalidValue(
                "must be an absolute path, s3:HOST/BUCKET or sftp:USER@HOST:/PATH".to_owned(),
            )),
        }
    }
}

/// Returns the server of an SFTP address, as an argument for `ssh`:
///
/// * `user@host:/path` gives `user@host`.
/// * `//user@host:22//path` gives `ssh://user@host:22`.
///
/// The result becomes part of a command line, so only the characters of names and addresses are allowed.
fn parse_destination(address: &str) -> Option<String> {
    let (scheme, (server, path)) = match address.strip_prefix("//") {
        Some(rest) => ("ssh://", rest.split_once('/')?),
        None => ("", address.split_once(':')?),
    };
    let has_password = server.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    let is_name = server.starts_with(|c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '['))
        && server.chars().all(|c| c.is_ascii_alphanumeric() || "@._-:[]".contains(c));
    (is_name && !has_password && !path.is_empty()).then(|| format!("{scheme}{server}"))
}
