//! Reads and writes the private files (mode 0600) of an identity: certificates, keys and client contexts.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use wharf_files::{Durability, if_exists, parent, remove_temporary_files, sync_parent, write_atomically};

/// Creates a directory of mode 0700 and its missing parents, durably.
///
/// # Errors
/// If a directory cannot be created or synced.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let is_missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // A new directory survives a crash only after its parent was synced. The outermost one comes first.
    missing.into_iter().rev().try_for_each(sync_parent)
}

/// Writes a file of mode 0600 atomically and durably, and creates its directory if needed.
///
/// # Errors
/// If the file cannot be written; an existing file is unchanged.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    create_private_directory(parent(path))?;
    // An interrupted write may have left a temporary file with a private key.
    remove_temporary_files(path)?;
    write_atomically(path, content, 0o600, Durability::Full)
}

/// Renames a file within its directory, durably.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Returns the file's text, or `None` if the file does not exist.
pub(crate) fn read_text(path: &Path) -> io::Result<Option<String>> {
    if_exists(File::open(path))?
        .map(|file| wharf_units::read_text(file, wharf_units::MAX_TEXT_BYTES))
        .transpose()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn written_files_are_private_and_remains_of_interrupted_writes_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/b/file");
        write_private(&path, b"one").unwrap();
        fs::write(path.with_file_name(".file.1-0.tmp"), b"incomplete").unwrap();
        write_private(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&directory.path().join("a"))), (0o600, 0o700));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
        create_private_directory(&directory.path().join("a/b")).unwrap();
    }
}
