//! Carries the changes of one root filesystem over to another root filesystem of the same image. Either can
//! be an overlay or a plain copy, so this works on the files as containers see them.
//!
//! The changes are saved as two files: a list of paths to remove, and an archive. A changed file is in both,
//! so that it can be replaced by a file of another type.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use wharf_files::if_exists;

use super::{Change, ChangeKind};
use crate::formats::archive::writer::{Times, TreeWriter};
use crate::remove_tree;
use crate::rootfs::file_copy::{IdMaps, NameMapping, Ownership, Root, unpack};

/// Archive with the new and changed files.
const ARCHIVE: &str = "files.tar";
/// File that lists the paths to delete before the archive is unpacked: those that were deleted or changed.
/// Each path is followed by a NUL. A path that ends with a slash is a changed directory, which is kept if it
/// is a directory in the image, too.
const REMOVED: &str = "removed-files";

/// Saves the `changes` of `rootfs` in `directory`. No process may write to it meanwhile. `ids` maps the
/// owners in `rootfs` to those that are saved. Blocks.
///
/// # Errors
/// If a file cannot be read or written.
pub fn save_changed_files(
    rootfs: &Path,
    ids: &IdMaps,
    changes: &[Change],
    directory: &Path,
) -> io::Result<()> {
    let root = Root::open_directory(rootfs)?;
    let mut removed = Vec::new();
    let mut archive = BufWriter::new(File::create(directory.join(ARCHIVE))?);
    let mut writer = TreeWriter::new(&mut archive, /* owner */ None, Times::NotAfter(None))
        .with_id_maps(ids.clone())
        .preserve_all();
    for Change { kind, path } in changes {
        let name = path.as_os_str().as_bytes();
        let follow_link = false;
        let file = if *kind == ChangeKind::Deleted { None } else { Some(root.open_file(name, follow_link)?) };
        // Deleted and changed files exist in the image, so they go on the list.
        if *kind != ChangeKind::Added {
            let is_directory = file.as_ref().is_some_and(|file| file.metadata().is_dir());
            removed.extend_from_slice(name);
            if is_directory {
                removed.push(b'/');
            }
            removed.push(0);
        }
        if let Some(file) = file {
            writer.add_open_file(&file, path)?;
        }
    }
    writer.finish()?;
    archive.flush()?;
    fs::write(directory.join(REMOVED), removed)
}

/// Applies what [`save_changed_files`] has saved to an unchanged root filesystem. No path leads out of it.
/// Blocks.
///
/// # Errors
/// If a file cannot be read or written.
pub fn load_changed_files(directory: &Path, rootfs: &Path, ids: &IdMaps) -> io::Result<()> {
    let root = Root::open_directory(rootfs)?.with_id_maps(ids.clone());
    for entry in fs::read(directory.join(REMOVED))?.split(|byte| *byte == 0) {
        let path = Path::new(OsStr::from_bytes(entry));
        // This skips the empty entry after the last NUL.
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
        // The root refuses a parent path with links in it. The file is then reached through the parent's
        // descriptor, so it cannot lie outside the root.
        let follow_link = true;
        // A parent may be new, or an earlier entry may have removed it.
        let Some(open_parent) = if_exists(root.open_file(parent.as_os_str().as_bytes(), follow_link))? else {
            continue;
        };
        let safe_path = open_parent.path().join(name);
        let Some(existing) = if_exists(safe_path.symlink_metadata())? else { continue };
        let stays_directory = entry.ends_with(b"/");
        if !existing.is_dir() {
            fs::remove_file(safe_path)?;
        } else if !stays_directory {
            remove_tree(&safe_path)?;
        }
    }
    let archive = BufReader::new(File::open(directory.join(ARCHIVE))?);
    // The empty directory and the empty prefix mean that the names in the archive are relative to the root.
    unpack(archive, &root, b"", &NameMapping::AddPrefix(Vec::new()), Ownership::Exact)
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::super::changes::Comparison;
    use super::*;
    use std::process::Command;

    #[test]
    fn the_other_root_gets_the_same_files() {
        let top = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let output = Command::new("sh").args(["-ec", script]).current_dir(&top).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        shell(
            "mkdir -p saved outside image/kept image/gone/below image/to-file image/to-link; cd image
             touch kept/same kept/changed kept/gone to-file/a to-link/a to-directory ../outside/a; ln -s ../outside was-link
             cd ..; cp -a image old; cp -a image new; cd old
             rm -r gone kept/gone to-file to-link to-directory was-link; mkdir to-directory was-link
             echo 1 >kept/changed; echo 2 >to-file; ln to-file hard; echo 3 >was-link/a; ln -s ../outside to-link",
        );
        let [image, old, new, saved] = ["image", "old", "new", "saved"].map(|name| top.path().join(name));
        let comparison = Comparison { is_copy: true, ids: &IdMaps::default(), excluded: &Default::default() };
        save_changed_files(&old, comparison.ids, &comparison.list_changes(&old, &[image]).unwrap(), &saved)
            .unwrap();
        load_changed_files(&saved, &new, comparison.ids).unwrap();
        let list = |name: &str| {
            shell(&format!("cd {name}; find . ! -type d -printf '%p %y %s %n %T@ %l\\n' -o -print | sort"))
        };
        assert_eq!(list("new"), list("old"));
        assert_eq!(shell("wc -c <outside/a").trim(), "0");
    }
}
