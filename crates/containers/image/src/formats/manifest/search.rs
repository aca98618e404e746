//! Finds the image for one platform in an index. An index lists the manifests of an image for several
//! platforms, and can refer to further indexes.

use crate::formats::manifest::{Descriptor, Document, Index, MAX_DOCUMENT_SIZE};
use crate::formats::platform::Platform;
use crate::storage::content::ContentStore;

/// Maximum number of entries that are tried, in case a registry nests indexes without end.
const MAX_ENTRIES: usize = 32;

/// Depth-first search for the image of one platform. It does no I/O. The caller takes an entry from
/// `next_entry` and reads its document. If that is another index, the caller passes it to `add_index`.
pub(crate) struct ImageSearch<'a> {
    platform: &'a Platform,
    /// Stack of the entries that may match. The best one is on top.
    entries: Vec<Descriptor>,
    /// Platforms in all indexes so far, for error messages.
    available: Vec<Platform>,
    /// Number of entries that were requested by the caller.
    tried: usize,
    /// Platform of the last of them.
    listed: Option<Platform>,
}

impl<'a> ImageSearch<'a> {
    pub(crate) fn new(platform: &'a Platform) -> Self {
        ImageSearch { platform, entries: Vec::new(), available: Vec::new(), tried: 0, listed: None }
    }

    /// Adds the matching entries of an index. These entries are tried before the entries of earlier indexes.
    pub(crate) fn add_index(&mut self, index: &Index) {
        self.available.extend(index.platforms());
        self.entries.extend(index.matching_entries(self.platform).into_iter().rev().cloned());
    }

    /// Returns the next entry to read, or `None` if there is none or `MAX_ENTRIES` were returned.
    pub(crate) fn next_entry(&mut self) -> Option<Descriptor> {
        self.tried += 1;
        let entry = self.entries.pop();
        self.listed = entry.as_ref().and_then(|entry| entry.platform.clone());
        if self.tried <= MAX_ENTRIES { entry } else { None }
    }

    /// Returns the platform that the last entry names.
    pub(crate) fn listed_platform(&self) -> Option<&Platform> {
        self.listed.as_ref()
    }

    /// Returns the platforms in the indexes, sorted.
    pub(crate) fn available_platforms(mut self) -> Vec<Platform> {
        self.available.sort();
        self.available.dedup();
        self.available
    }
}

/// Searches a content store for the image of one platform, starting with `top`: a manifest or an index.
///
/// `select` is called for `top`, and then for the matching entries of indexes, the best first. The first
/// `Some` that it returns is the result. Documents that are missing or invalid are skipped.
///
/// # Errors
/// If `select` accepts no document. The error lists the platforms in the indexes.
pub(crate) fn search_content_store<T>(
    content: &ContentStore,
    top: &Descriptor,
    platform: &Platform,
    select: impl Fn(&Descriptor, &Document) -> Option<T>,
) -> Result<T, Vec<Platform>> {
    let mut search = ImageSearch::new(platform);
    let mut next = Some(top.clone());
    while let Some(entry) = next {
        let bytes = content.read(&entry.digest, MAX_DOCUMENT_SIZE).ok();
        let document = bytes.and_then(|bytes| Document::parse(&bytes, Some(&entry.media_type)).ok());
        if let Some(found) = document.as_ref().and_then(|document| select(&entry, document)) {
            return Ok(found);
        }
        if let Some(Document::Index(index)) = document {
            search.add_index(&index);
        }
        next = search.next_entry();
    }
    Err(search.available_platforms())
}
