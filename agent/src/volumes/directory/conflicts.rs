//! Ends the conflicts that merges have left, with the version that a user has chosen.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};

use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_proto::project::{CONFLICTS_NAME, CONTENT_NAME, JOURNAL_ENDS, join_paths};

use super::{DataRoot, DirectoryCopy, edits::Side, merge::is_open_for_writing};

/// First bytes of an SQLite database.
const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

impl DirectoryCopy {
    /// Ends all conflicts. With `takes_project`, the project's versions replace those of the containers, and
    /// the files keep their owners. A file that the project has removed stays in both cases. After an
    /// interruption, the next call completes the work.
    ///
    /// Returns the paths in `content` whose edits have stopped an apply. The next merge follows the choice.
    ///
    /// # Errors
    /// If a program writes to one of the files, a directory has its name, or the disk cannot be written.
    pub fn resolve_conflicts(&self, takes_project: bool) -> io::Result<Vec<String>> {
        let Some(root) = if_exists(self.open_root())? else { return Ok(Vec::new()) };
        if takes_project {
            let paths = root.list_kept_versions()?;
            // A refusal comes before the first change, because the files may only work together.
            paths.iter().try_for_each(|path| root.check_replaceable(path))?;
            paths.iter().try_for_each(|path| root.take_kept_version(path))?;
        }
        if_exists(fs::remove_dir_all(&root.locate(CONFLICTS_NAME)?.path))?;
        root.0.sync_all()?;
        root.change_edits(|edits| {
            let undecided = Vec::from_iter(edits.list_undecided());
            edits.choose(if takes_project { Side::Project } else { Side::Container });
            undecided
        })
    }
}

impl DataRoot {
    /// Returns the paths in `_data` for which `conflicts` has a version of the project, sorted by name.
    fn list_kept_versions(&self) -> io::Result<Vec<String>> {
        let mut paths = Vec::new();
        let Some(kept) = if_exists(self.open(&join_paths(CONFLICTS_NAME, CONTENT_NAME)))? else {
            return Ok(paths);
        };
        let visited = visit_tree(kept, &mut |file, path| {
            // A project has only files and links, with names in UTF-8.
            if let Ok(path) = std::str::from_utf8(path)
                && (file.metadata().is_file() || file.metadata().is_symlink())
            {
                paths.push(DirectoryCopy::locate_content(path));
            }
            Ok(())
        });
        visited.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(paths)
    }

    pub(super) fn check_replaceable(&self, path: &str) -> io::Result<()> {
        let obstacle = match if_exists(self.open(path)) {
            Ok(Some(file)) if file.metadata().is_dir() => {
                "it is a directory now; rename or delete it first".to_owned()
            }
            Ok(Some(file)) if file.metadata().is_file() && is_open_for_writing(&file) => {
                "a program has it open for writing; stop its service first".to_owned()
            }
            Ok(_) => return Ok(()),
            Err(error) => {
                format!("{error}; rename the file or link that has the name of one of its directories")
            }
        };
        Err(io::Error::other(format!("cannot replace {path}: {obstacle}")))
    }

    pub(super) fn take_kept_version(&self, path: &str) -> io::Result<()> {
        let kept_path = join_paths(CONFLICTS_NAME, path);
        let kept = self.open(&kept_path)?;
        let present = if_exists(self.open(path))?;
        if let Some(present) = present.filter(|file| file.metadata().is_file() && kept.metadata().is_file()) {
            return self.overwrite(path, &present, &kept);
        }
        for (slash, _) in path.match_indices('/') {
            if if_exists(self.open(&path[..slash]))?.is_none() {
                self.create_directory(&path[..slash])?;
                self.inherit_owner(&path[..slash])?;
            }
        }
        let target = self.locate(path)?;
        fs::rename(&self.locate(&kept_path)?.path, &target.path)?;
        if kept.metadata().uid() == 0 {
            self.inherit_owner(path)?;
        }
        Ok(rustix::fs::fsync(&target.parent)?)
    }

    /// Writes in place, so that the file keeps its owner, and containers that mount just this file see it.
    fn overwrite(&self, path: &str, present: &FileHandle, kept: &FileHandle) -> io::Result<()> {
        let mut file = File::options().read(true).write(true).open(present.path())?;
        let mut header = [0; SQLITE_HEADER.len()];
        // SQLite would apply the journals of the replaced database to the new one. Journals of the project
        // have later names, so they arrive after this.
        if file.read_exact(&mut header).is_ok() && header == SQLITE_HEADER {
            for end in JOURNAL_ENDS {
                if_exists(fs::remove_file(&self.locate(&format!("{path}{end}"))?.path))?;
            }
        }
        file.rewind()?;
        let length = io::copy(&mut File::open(kept.path())?, &mut file)?;
        file.set_len(length)?;
        // Containers can change the kept file, so it must not bring a set-user-ID bit to another owner.
        file.set_permissions(Permissions::from_mode(kept.metadata().mode() & 0o777))?;
        // With the time of the project, the next merge sees an unwritten file.
        file.set_modified(kept.metadata().modified()?)?;
        file.sync_all()
    }

    /// Gives a path to the owner of its directory.
    fn inherit_owner(&self, path: &str) -> io::Result<()> {
        let location = self.locate(path)?;
        let parent = rustix::fs::fstat(&location.parent)?;
        lchown(&location.path, Some(parent.st_uid), Some(parent.st_gid))
    }
}
