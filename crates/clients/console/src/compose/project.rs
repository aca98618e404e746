//! Reads and changes the files of a stored project for the editor. A stored project is the copy of the
//! Compose files and their related files that the cluster keeps from the last apply.

use std::{io, path::Path};

use ring::digest::{SHA256, digest};
use wharf_client::project::StoredProject;

/// Largest size of a text in bytes.
pub(crate) const MAX_FILE_BYTES: usize = 1 << 20;

/// Converts all line endings to LF, as a browser does in a text area.
pub(super) fn normalize(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Returns the content of a file, unless it is missing, too large or no text.
pub(crate) fn read_text(project: &StoredProject, path: &str) -> Option<String> {
    let content = project.read_file(path).ok()?;
    wharf_units::read_text(content.as_slice(), MAX_FILE_BYTES).ok().filter(|text| !text.contains('\0'))
}

/// Changes a file, and keeps its style of line endings. If the text is unchanged, the file keeps all its
/// bytes, so that no service that mounts it is replaced. An empty text creates no file.
pub(super) fn write_text(project: &mut StoredProject, path: &str, text: &str) -> io::Result<()> {
    let old_text = read_text(project, path).unwrap_or_default();
    let text = normalize(text);
    if normalize(&old_text) == text {
        return Ok(());
    }
    let has_crlf =
        project.read_file(path).is_ok_and(|content| content.windows(2).any(|pair| pair == b"\r\n"));
    project.write_file(path, if has_crlf { text.replace('\n', "\r\n") } else { text }.as_bytes())
}

/// Returns the path of the env file whose variables have precedence, relative to the project's root. This is
/// the last env file that the apply has named, or else `.env` in the project directory. It need not exist.
pub(crate) fn find_variables_file(project: &StoredProject, stack: &str) -> String {
    let named = project.input(stack).env_files.and_then(|mut files| files.pop());
    let path = named.and_then(|path| Some(path.strip_prefix(project.root()).ok()?.to_owned()));
    path.unwrap_or_else(|| Path::new(project.directory()).join(".env")).to_string_lossy().into_owned()
}

/// Returns a hash of what the editor shows: this file and the project's variables. A later comparison detects
/// that somebody else has changed them.
pub(crate) fn hash_shown(project: &StoredProject, stack: &str, path: &str) -> String {
    let files = [path, &find_variables_file(project, stack)].map(|path| read_text(project, path));
    hex::encode(digest(&SHA256, format!("{files:?} {:?}", project.variables()).as_bytes()))
}
