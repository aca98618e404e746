//! Finds the conflicts of a merge in advance, so that an apply can stop before it replaces any task.

use std::collections::BTreeMap;
use std::io;

use wharf_files::if_exists;
use wharf_proto::project::join_paths;
use wharf_proto::v1::{ProjectListing, project_entry::Kind};

use super::{Delivery, DirectoryCopy, DiskEntry, Edits, Merge, Outcome, describe};

impl DirectoryCopy {
    /// Returns the paths in `content` at which a merge of `listing` into `subpath` would ignore the project's
    /// version, and about which the user has not decided. [`DirectoryCopy::resolve_conflicts`] then decides
    /// them. No file that containers see is changed.
    ///
    /// # Errors
    /// If the disk cannot be read or written.
    pub fn check_delivery(&self, subpath: &str, listing: &ProjectListing) -> io::Result<Vec<String>> {
        let Some(root) = if_exists(self.open_root())? else { return Ok(Vec::new()) };
        let delivery = Delivery {
            subpath,
            listing: Some(listing),
            lineage: "",
            writer: None,
            mount_points: &[],
            mounted_paths: &[],
            // The comparison needs only the digests.
            read_chunk: &|_| Err(io::ErrorKind::Unsupported.into()),
        };
        let merge = Merge { base: root.read_record()?, edits: Edits::default(), root, delivery: &delivery };
        let mount_root = Self::locate_content(subpath);
        let mut conflicts = BTreeMap::new();
        for entry in listing.entries.iter().filter(|entry| entry.kind() != Kind::Directory) {
            let (path, content) = (join_paths(&mount_root, &entry.path), describe(entry));
            if merge.base.get(&path).is_some_and(|old| old.content == content) {
                continue;
            }
            // If the project turns a file into a directory or back, the merge first removes what is in the
            // way.
            let is_conflict = match merge.decide(&path, entry, merge.has_written_companion(&path)?)? {
                Outcome::Conflict(DiskEntry::Nothing) => true,
                Outcome::Conflict(DiskEntry::Entry(file)) => !file.metadata().is_dir(),
                _ => false,
            };
            if is_conflict {
                conflicts.insert(path, content);
            }
        }
        let found = merge.root.change_edits(|edits| edits.replace_below(&mount_root, conflicts))?;
        Ok(found.list_undecided().collect())
    }
}
