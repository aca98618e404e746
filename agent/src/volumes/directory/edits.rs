//! Remembers the *edits* of a project that conflict with what containers have written, before they are
//! delivered.
//!
//! An apply asks the node first, and stops at such an edit. The user then chooses a side, and the merge of
//! the next apply follows that choice. A choice holds only for the content for which it was made.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use wharf_proto::project::CONTENT_NAME;

use super::{Content, DataRoot};

/// Name of the file in `_data`. It is stored on the disks of nodes, so it stays the same in all versions.
const EDITS_NAME: &str = "edits.json";

/// Version of a file that the user has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Side {
    Container,
    Project,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Edit {
    /// The project's version.
    content: Content,
    choice: Option<Side>,
}

/// Content of `edits.json`: the edits, by their path in `_data`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Edits(BTreeMap<String, Edit>);

impl Edits {
    /// Returns the paths in `content` about which nobody has decided.
    pub(super) fn list_undecided(&self) -> impl Iterator<Item = String> + '_ {
        let undecided = self.0.iter().filter(|(_, edit)| edit.choice.is_none());
        undecided.filter_map(|(path, _)| {
            Some(Path::new(path).strip_prefix(CONTENT_NAME).ok()?.to_str()?.to_owned())
        })
    }

    pub(super) fn find_choice(&self, path: &str, content: &Content) -> Option<Side> {
        self.0.get(path).filter(|edit| edit.content == *content)?.choice
    }

    /// Replaces the edits below `mount_root` by `conflicts`, which keep their choices. Returns the new
    /// entries.
    pub(super) fn replace_below(&mut self, mount_root: &str, conflicts: BTreeMap<String, Content>) -> Edits {
        let found = conflicts.into_iter().map(|(path, content)| {
            let choice = self.find_choice(&path, &content);
            (path, Edit { content, choice })
        });
        let found = Edits(found.collect());
        self.0.retain(|path, _| !Path::new(path).starts_with(mount_root));
        self.0.extend(found.0.clone());
        found
    }

    /// Decides all open edits.
    pub(super) fn choose(&mut self, side: Side) {
        for edit in self.0.values_mut() {
            edit.choice.get_or_insert(side);
        }
    }

    /// Forgets an edit that a merge has delivered, so that no later merge replaces new writes because of it.
    /// A choice of the container's version destroys nothing, and also holds if the files return after a
    /// rollback.
    pub(super) fn note_delivery(&mut self, path: &str, content: &Content) {
        if self
            .0
            .get(path)
            .is_some_and(|edit| edit.content == *content && edit.choice != Some(Side::Container))
        {
            self.0.remove(path);
        }
    }
}

impl DataRoot {
    pub(super) fn read_edits(&self) -> io::Result<Edits> {
        self.read_json(EDITS_NAME)
    }

    /// Applies `change` to the edits, and stores them if they differ.
    pub(super) fn change_edits<T>(&self, change: impl FnOnce(&mut Edits) -> T) -> io::Result<T> {
        let before = self.read_edits()?;
        let mut edits = before.clone();
        let result = change(&mut edits);
        if edits != before {
            self.write_json(EDITS_NAME, &edits)?;
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;
    use crate::volumes::directory::{RECORD_NAME, Record};

    #[test]
    fn the_records_of_levels_8_and_9_keep_the_delivered_file_and_the_choice() {
        let locate = |name: &str| format!("data/volumes/shop_dir.files/_data/{name}");
        for node in [8, 9].map(StoredNode::unpack) {
            let record = node.read_json::<Record>(&locate(RECORD_NAME)).remove(0);
            assert!(matches!(record["content/settings"].content, Content::File { size: 8, .. }));
        }
        let edits = StoredNode::unpack(9).read_json::<Edits>(&locate(EDITS_NAME)).remove(0);
        assert_eq!(edits.0["content/settings"].choice, Some(Side::Container));
    }
}
