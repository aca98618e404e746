//! Directory with the entries of a draft under their names, except for the streamed files. A regular file is
//! a hard link to its copy in the store, whose own attributes mean nothing to a point.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tonic::codegen::Bytes;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileUpdate, NoArguments};

use super::find_streamed;
use crate::volumes::mirror::{Replica, UpdateSink};
use crate::volumes::points::Draft;
use crate::volumes::points::manifest::Entry;
use crate::volumes::points::rewrite::fill;

pub(super) struct Stage {
    replica: Replica,
    present: HashMap<Bytes, Arc<Entry>>,
}

impl Stage {
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        Ok(Stage { replica: Replica::create(path)?, present: HashMap::new() })
    }

    /// Follows the latest round of the draft, and touches only the entries that have changed.
    pub(super) fn update(&mut self, draft: &Draft) -> io::Result<()> {
        let mut previous = std::mem::take(&mut self.present);
        let mut renewed: HashSet<&Bytes> = HashSet::new();
        let mut linked = HashSet::new();
        for entry in &draft.entries {
            let Entry { path, file_type, attributes, content } = &**entry;
            let first = &file_type.same_as;
            if find_streamed(entry).is_some() || !(first.is_empty() || self.present.contains_key(first)) {
                continue;
            }
            let number = content.as_ref().map(|content| content.file).filter(|number| *number != 0);
            // Two files with the same copy must not become links to each other.
            let is_shared = number.is_some_and(|number| !linked.insert(number));
            let earlier = previous.remove(path).filter(|earlier| match content {
                // A round that reads a file may write to its copy, which changes the time.
                Some(_) => Arc::ptr_eq(earlier, entry) && !is_shared,
                None => earlier.file_type == *file_type && !renewed.contains(first),
            });
            if earlier.is_none() && !path.is_empty() {
                renewed.insert(path);
                match number.map(|number| draft.store().locate_file(number)) {
                    Some(copy) if !is_shared => {
                        self.send(path, Update::Remove(NoArguments {}))?;
                        self.replica.link(path, &copy)?;
                    }
                    copy => {
                        self.send(path, Update::Create(file_type.clone()))?;
                        if let Some(copy) = copy {
                            fill(&mut self.replica, path, &File::open(copy)?, &draft.live.cancelled)?;
                        }
                    }
                }
            }
            if first.is_empty() && earlier.is_none_or(|earlier| earlier.attributes != *attributes) {
                self.send(path, Update::Attributes(attributes.clone()))?;
            }
            self.present.insert(path.clone(), entry.clone());
        }
        previous.keys().try_for_each(|path| self.send(path, Update::Remove(NoArguments {})))
    }

    /// Sets the times of the directories.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.replica.set_directory_times()
    }

    fn send(&mut self, path: &Bytes, update: Update) -> io::Result<()> {
        self.replica.send(FileUpdate { path: path.clone(), update: Some(update) })
    }
}
