//! Remembers which versions of the live files the latest confirmed backup has. A point needs no copy of a
//! file that still has such a version.

use std::collections::HashMap;
use std::fs::File;
use std::io;

use tonic::codegen::Bytes;

use super::content::find_reliable_version;
use super::live::Live;
use super::manifest::{Content, Entry, Header, Manifest};
use super::store::{RECEIPT_FILE, Store};
use crate::volumes::mirror::Version;

#[derive(Default)]
pub(crate) struct Receipt {
    /// Id of the backup.
    pub(super) backup: String,
    /// Paths in the backup. Any write is certain to change these versions.
    pub(super) paths: HashMap<Version, Bytes>,
}

impl Receipt {
    /// Begins the receipt of a backup that reads the live files, without a pause.
    pub(crate) fn begin(live: &Live) -> io::Result<Self> {
        let mut paths = HashMap::new();
        live.walk(&mut |handle, entry, has_content| {
            if has_content
                && let Some(version) = find_reliable_version(&File::open(handle.path())?, handle.metadata())
            {
                paths.insert(version, entry.path);
            }
            Ok(())
        })?;
        Ok(Receipt { paths, ..Receipt::default() })
    }

    /// After such a backup: keeps only the files that have neither changed nor moved meanwhile.
    pub(crate) fn finish(mut self, live: &Live) -> io::Result<Self> {
        let mut paths = HashMap::new();
        live.list_files(&mut |file, path| {
            paths.extend(self.paths.remove_entry(&Version::of(file)).filter(|(_, saved)| saved[..] == *path));
        })?;
        Ok(Receipt { paths, ..self })
    }

    /// Replaces the store's receipt.
    pub(crate) fn write(self, store: &Store, backup: &str) -> io::Result<()> {
        let describe = |(version, path): (Version, Bytes)| Entry {
            path,
            content: Some(Content { original: Some(version), ..Content::default() }),
            ..Entry::default()
        };
        let mut header = Header::default();
        backup.clone_into(&mut header.summary.backup);
        store.create()?;
        Manifest::new(header, self.paths.into_iter().map(describe).collect())
            .write(&store.directory.join(RECEIPT_FILE))
    }

    /// Returns `None` if there is no receipt, or it is damaged. The files are then copied.
    pub(super) fn read(store: &Store) -> Option<Self> {
        let Manifest { header, entries } = Manifest::read(&store.directory.join(RECEIPT_FILE)).ok()?;
        let paths = entries.into_iter().filter_map(|entry| Some((entry.content?.original?, entry.path)));
        Some(Receipt { backup: header.summary.backup, paths: paths.collect() })
    }
}
