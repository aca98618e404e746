//! Compares the live directory with a point, and finds the sources of the files that differ.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;

use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::FileHandle;

use super::content::Known;
use super::live::Live;
use super::manifest::{Content, Entry, Manifest};
use super::store::Store;

/// File of the live directory.
pub(super) struct Found<'a> {
    pub(super) handle: &'a FileHandle,
    /// It has no content.
    pub(super) entry: Entry,
    /// True for the first path of a regular file.
    pub(super) has_content: bool,
    /// The point's entry at the same path.
    pub(super) wanted: Option<&'a Entry>,
    /// True if that has the same type and content, so that at most the attributes differ.
    pub(super) stays: bool,
}

/// Calls `visit` for each live file. Returns the paths of those that stay.
pub(super) fn compare(
    live: &Live,
    point: &Manifest,
    known: &mut Known,
    visit: &mut dyn FnMut(Found<'_>, &mut Known) -> io::Result<()>,
) -> io::Result<HashSet<Bytes>> {
    let is_directory = point.entries.first().is_some_and(|root| root.path.is_empty());
    if point.header.location != live.location || is_directory == live.is_single_file() {
        return Err(io::Error::other(format!(
            "the restore point is from {:?}, but the path is now {:?}, or another kind of file: restore its \
             links and mounts",
            point.header.location, live.location
        )));
    }
    let by_path: HashMap<&Bytes, &Entry> = point.entries.iter().map(|entry| (&entry.path, entry)).collect();
    let mut staying: HashSet<Bytes> = HashSet::new();
    live.walk(&mut |handle, entry, has_content| {
        let wanted = by_path.get(&entry.path).copied();
        let first_link = &entry.file_type.same_as;
        let stays = match wanted.filter(|wanted| wanted.file_type == entry.file_type) {
            None => false,
            Some(Entry { content: Some(content), .. }) => {
                known.has_content(handle, content, &live.cancelled)?
            }
            Some(_) => first_link.is_empty() || staying.contains(first_link),
        };
        if stays {
            staying.insert(entry.path.clone());
        }
        visit(Found { handle, entry, has_content, wanted, stays }, known)
    })?;
    Ok(staying)
}

/// Returns the store's file of a content, unless it has none or a program has written to it.
pub(super) fn open_intact(
    store: &Store,
    content: &Content,
    known: &mut Known,
    cancelled: &CancellationToken,
) -> io::Result<Option<FileHandle>> {
    let path = store.locate_file(content.file);
    let Some(file) = if_exists(FileHandle::open_local(&path, /* follow */ false))? else { return Ok(None) };
    let is_intact = if content.is_link {
        known.has_content(&file, content, cancelled)?
    } else {
        is_whole_copy(file.metadata(), content)
    };
    Ok(is_intact.then_some(file))
}

/// Returns the metadata of the file that [`open_intact`] would return. A copy costs one `statx`.
pub(super) fn find_intact(
    store: &Store,
    content: &Content,
    known: &mut Known,
    cancelled: &CancellationToken,
) -> io::Result<Option<Metadata>> {
    if content.is_link {
        return Ok(open_intact(store, content, known, cancelled)?.map(|link| link.metadata().clone()));
    }
    let found = if_exists(store.locate_file(content.file).symlink_metadata())?;
    Ok(found.filter(|file| is_whole_copy(file, content)))
}

fn is_whole_copy(file: &Metadata, content: &Content) -> bool {
    file.is_file() && file.len() == content.size
}

/// Returns the entries with data that the live directory lacks, and their contents.
pub(super) fn list_needed<'a>(
    point: &'a Manifest,
    staying: &HashSet<Bytes>,
) -> Vec<(&'a Entry, &'a Content)> {
    let differing = point.entries.iter().filter(|entry| !staying.contains(&entry.path));
    let with_content = differing.filter_map(|entry| Some((entry, entry.content.as_ref()?)));
    with_content.filter(|(_, content)| content.size > 0).collect()
}
