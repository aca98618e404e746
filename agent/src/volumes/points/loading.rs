//! Loads the data of a restore as a point, while the services still run.

use std::io;

use tonic::codegen::Bytes;
use wharf_proto::project::CONTENT_NAME;
use wharf_proto::v1::{FileAttributes, FileType};

use super::content::{copy_file, describe_content, hash_file, read_blocks};
use super::draft::{Draft, Keeping, create_header};
use super::live::{Live, WHOLE_VOLUME, to_path};
use super::manifest::{Content, Entry, Header, Manifest};
use super::returning::Return;
use super::roles::Role;
use super::store::{Pool, Store};
use crate::tasks::task::now;

/// Point for a restore that has no name yet. Dropping it removes the point, which blocks.
pub(crate) struct Loaded {
    store: Store,
    pub(super) point: String,
}

impl Loaded {
    fn begin(store: &Store) -> Self {
        let point = Role::Loading.name_point(&format!("{:x}", fastrand::u128(..)));
        Loaded { store: store.clone(), point }
    }

    /// Loads a point of the store, which copies no file. See `Live::is_in_place`.
    pub(crate) fn share(store: &Store, point: &str, is_in_place: bool) -> io::Result<Self> {
        let loaded = Loaded::begin(store);
        let Manifest { mut header, entries } = change_layout(store.read(point)?, is_in_place)?;
        header.summary.name.clone_from(&loaded.point);
        header.summary.created = now().0;
        // A restore refuses a volume with mounts in it, and does not care what it once had.
        let header = Header { location: WHOLE_VOLUME.to_owned(), set_aside_for: String::new(), ..header };
        let manifest = Manifest::new(header, entries);
        let mut pool = Pool::open(store)?;
        pool.hold_all(manifest.contents().map(|content| content.file));
        // Fails if the point was removed before its files were held.
        if !store.has_point(point)? {
            return Err(io::Error::other("the snapshot was removed meanwhile"));
        }
        pool.write(&manifest)?;
        Ok(loaded)
    }

    /// Loads a directory that stays as it is.
    pub(crate) fn copy(store: &Store, source: Live) -> io::Result<Self> {
        let loaded = Loaded::begin(store);
        let mut draft = Draft::begin(store.clone(), source, Keeping::OnNode)?;
        draft.run_round(/* is_last */ true)?;
        draft.keep(&loaded.point)?;
        Ok(loaded)
    }

    /// Loads a temporary directory by moving its files. The caller then deletes it, with their further links.
    pub(crate) fn take(store: &Store, source: &Live) -> io::Result<Self> {
        let loaded = Loaded::begin(store);
        let mut pool = Pool::open(store)?;
        let mut entries = Vec::new();
        source.walk(&mut |handle, mut entry, has_content| {
            let content = Content { is_copy: true, ..describe_content(handle.metadata()) };
            if has_content && content.size == 0 {
                entry.content = Some(content);
            } else if has_content {
                entry.content = Some(match pool.take(source.directory(), to_path(&entry.path)) {
                    Ok(file) => {
                        // With the hash, a live file that is equal stays in place.
                        let opened = std::fs::File::open(handle.path())?;
                        let hash = hash_file(&read_blocks(&opened, content.size, &source.cancelled))?;
                        Content { hash, file, ..content }
                    }
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                        copy_file(&mut pool, handle, source.can_clone, &source.cancelled)?
                    }
                    Err(error) => return Err(error),
                });
            }
            entries.push(entry);
            Ok(())
        })?;
        pool.write(&Manifest::new(create_header(source, &loaded.point, ""), entries))?;
        Ok(loaded)
    }

    /// Hashes the live files and makes room for the return, so that neither adds to the outage.
    pub(crate) fn prepare(&self, live: &Live) -> io::Result<()> {
        Return { store: &self.store, live, point: &self.point }.prepare()?.check()
    }

    /// Removes the points that the jobs of an earlier agent have left.
    pub(crate) fn remove_abandoned(volumes: &std::path::Path) -> io::Result<()> {
        for store in Store::list_all(volumes)? {
            for point in store.list_names()?.iter().filter(|point| Role::of(point) == Some(Role::Loading)) {
                store.remove_manifest(point)?;
            }
        }
        Ok(())
    }
}

impl Drop for Loaded {
    fn drop(&mut self) {
        if self.store.has_point(&self.point).unwrap_or(true)
            && let Err(error) = self.store.discard(&self.point)
        {
            tracing::warn!(point = self.point, %error, "cannot remove the data of a restore; the next agent retries");
        }
    }
}

/// Converts a point between the two forms of a project's directory: in place, or uploaded with its files in
/// `content`. Snapshots outlive such a change.
pub(super) fn change_layout(point: Manifest, is_in_place: bool) -> io::Result<Manifest> {
    let Manifest { header, entries } = point;
    if header.is_in_place == is_in_place {
        return Ok(Manifest { header, entries });
    }
    let convert = |path: &Bytes| -> Option<Bytes> {
        if is_in_place {
            let inner = to_path(path).strip_prefix(CONTENT_NAME).ok()?;
            Some(path.slice(path.len() - inner.as_os_str().len()..))
        } else if path.is_empty() {
            Some(Bytes::from_static(CONTENT_NAME.as_bytes()))
        } else {
            Some([CONTENT_NAME.as_bytes(), &path[..]].join(&b'/').into())
        }
    };
    let mut converted = Vec::new();
    if !is_in_place {
        let file_type = FileType { mode: libc::S_IFDIR, ..FileType::default() };
        let attributes = FileAttributes { mode: 0o755, ..FileAttributes::default() };
        converted.push(Entry { file_type, attributes, ..Entry::default() });
    }
    for mut entry in entries {
        let Some(path) = convert(&entry.path) else { continue };
        if !entry.file_type.same_as.is_empty() {
            entry.file_type.same_as = convert(&entry.file_type.same_as).ok_or_else(describe_wrong_layout)?;
        }
        converted.push(Entry { path, ..entry });
    }
    if converted.first().is_none_or(|root| root.file_type.mode != libc::S_IFDIR) {
        return Err(describe_wrong_layout());
    }
    Ok(Manifest::new(Header { is_in_place, ..header }, converted))
}

pub(crate) fn describe_wrong_layout() -> io::Error {
    io::Error::other("the restored data is not from a directory of a project")
}
