//! Conversion and checks of secrets and configs.

use super::keywords::parse_keyword;
use super::{Invalid, check_labels};
use crate::{limits, v1};
use wharf_model::{ENVIRONMENT_TARGET, FileKind, FileSpec, FileUse, keywords::Keyword};

/// Highest mode of a file: all permissions, with the set-id and sticky bits.
const MAX_MODE: u32 = 0o7777;

/// Checks the name of a secret or config.
///
/// # Errors
/// When the name is invalid.
pub fn check_file_name(kind: FileKind, name: &str) -> Result<(), Invalid> {
    limits::check_name(&kind.to_string(), name)
}

/// Checks the size of a secret or config.
///
/// # Errors
/// When the content is too large.
pub fn check_content(kind: FileKind, data: &[u8]) -> Result<(), Invalid> {
    if data.len() > kind.max_size() {
        let reason =
            format!("has {} bytes; a {kind} may have at most {} KiB", data.len(), kind.max_size() >> 10);
        return Err(Invalid::new("data", reason));
    }
    Ok(())
}

pub(super) fn convert_file_spec(kind: FileKind, message: v1::FileSpec) -> Result<FileSpec, Invalid> {
    check_labels(&message.labels)?;
    // An external secret or config exists already, and is only referred to.
    match (&message.data, message.external) {
        (Some(data), false) => check_content(kind, data)?,
        (None, false) => return Err(Invalid::new("data", "is missing")),
        (Some(_), true) => return Err(Invalid::new("data", "cannot be combined with external")),
        (None, true) => {}
    }
    Ok(FileSpec {
        labels: message.labels,
        external: message.external,
        // The leader sets the version.
        version: String::new(),
        size: message.data.as_ref().map_or(0, |data| data.len() as u64),
        data: message.data.map(|data| data.to_vec().into()),
    })
}

impl From<&FileSpec> for v1::FileSpec {
    fn from(file: &FileSpec) -> Self {
        v1::FileSpec {
            labels: file.labels.clone(),
            external: file.external,
            data: file.data.as_ref().map(|data| data.bytes().to_vec().into()),
        }
    }
}

/// Converts and checks the secrets and configs of a container.
pub(super) fn convert_file_uses(messages: Vec<v1::FileUse>) -> Result<Vec<FileUse>, Invalid> {
    limits::check_count("files", messages.len())?;
    let checked = messages.into_iter().map(|message| {
        let kind: FileKind = parse_keyword("kind", &message.kind)?;
        limits::check_name("source", &message.source)?;
        limits::check_text("version", &message.version)?;
        limits::check_text("target", &message.target)?;
        let is_path = message.target.starts_with('/') && message.target.split('/').all(|part| part != "..");
        // A secret with this special target is not mounted. It holds the encrypted values of the service's
        // environment variables.
        let is_environment = kind == FileKind::Secret && message.target == ENVIRONMENT_TARGET;
        if !is_path && !is_environment {
            let reason = format!("{:?} must be an absolute path without ..", message.target);
            return Err(Invalid::new("target", reason));
        }
        if message.mode > MAX_MODE {
            return Err(Invalid::new("mode", format!("{:o} is greater than {MAX_MODE:o}", message.mode)));
        }
        Ok(FileUse {
            kind,
            source: message.source,
            version: message.version,
            target: message.target,
            uid: message.uid,
            gid: message.gid,
            mode: message.mode,
        })
    });
    checked.collect::<Result<_, Invalid>>().map_err(|error| error.within("files"))
}

impl From<&FileUse> for v1::FileUse {
    fn from(file: &FileUse) -> Self {
        v1::FileUse {
            kind: file.kind.keyword().to_owned(),
            source: file.source.clone(),
            version: file.version.clone(),
            target: file.target.clone(),
            uid: file.uid,
            gid: file.gid,
            mode: file.mode,
        }
    }
}
