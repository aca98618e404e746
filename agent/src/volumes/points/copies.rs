//! Finds the copies that the points of a store have already, so that a file which has not changed exists once
//! for all of them.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;

use tonic::codegen::Bytes;

use super::manifest::{Content, Entry, Manifest};
use super::store::Store;
use crate::volumes::mirror::Version;

#[derive(Default)]
pub(super) struct Copies {
    by_original: HashMap<Version, Content>,
    /// The hash ignores holes, so the key also says whether the file has some.
    by_hash: HashMap<(Bytes, bool), Content>,
    /// Sizes and modification times. These survive a new owner, a new name and a return.
    stamps: HashSet<(u64, i64, i64)>,
}

impl Copies {
    pub(super) fn load(store: &Store) -> io::Result<Self> {
        let mut copies = Copies::default();
        let present = store.list_numbers()?;
        // The files of a point that cannot be read are copied again.
        for manifest in store.list_manifests()?.iter().filter_map(|path| Manifest::read(path).ok()) {
            for Entry { content, attributes, .. } in manifest.entries {
                let Some(content) = content else { continue };
                if content.is_link || !present.contains(&content.file) {
                    continue;
                }
                // The copy of the hash lets the memory of the manifest go.
                let hash = Bytes::copy_from_slice(&content.hash);
                let content = Content { hash, is_copy: true, backup_path: Bytes::new(), ..content };
                if let Some(version) = content.original {
                    copies.by_original.insert(version, content.clone());
                }
                if !content.hash.is_empty() {
                    copies.stamps.insert((content.size, attributes.seconds, attributes.nanoseconds));
                    copies.by_hash.insert((content.hash.clone(), content.is_sparse()), content);
                }
            }
        }
        Ok(copies)
    }

    /// Returns the copy that a file with this version is certain to equal.
    pub(super) fn find(&self, version: Version) -> Option<&Content> {
        self.by_original.get(&version)
    }

    /// Returns whether a file is likely to equal a copy, so that its hash is worth computing.
    pub(super) fn may_have(&self, file: &Metadata) -> bool {
        self.stamps.contains(&(file.len(), file.mtime(), file.mtime_nsec()))
    }

    pub(super) fn find_equal(&self, content: &Content) -> Option<&Content> {
        self.by_hash.get(&(content.hash.clone(), content.is_sparse()))
    }
}
