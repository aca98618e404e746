//! Completes the points of feature level 9, which share files with the live data, mostly by hard links.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tokio_util::sync::CancellationToken;
use wharf_image::rootfs::file_copy::FileHandle;

use super::comparison::open_intact;
use super::content::{Known, copy_file, is_idle};
use super::copies::Copies;
use super::live::{open_below, to_path};
use super::manifest::{Content, Entry, Manifest};
use super::receipt::Receipt;
use super::space::measure_room;
use super::store::{Pool, Store};
use crate::volumes::mirror::Version;

/// Size up to which files are copied although the whole point does not fit. Programs refuse lock files and
/// settings that have a second link.
const SMALL_FILE: u64 = 1 << 20;

/// Gives the incomplete points of a node copies where there is room, and otherwise the latest backup.
pub(crate) fn complete_points(volumes: &Path) -> io::Result<()> {
    for store in Store::list_all(volumes)? {
        for point in store.list()?.iter().rev().filter(|point| point.is_incomplete) {
            if let Err(error) = complete(&store, &point.name) {
                tracing::warn!(point = point.name, %error, "cannot complete a restore point; it is retried later");
            }
        }
    }
    Ok(())
}

/// Finds files that still have the content of a point.
struct Sources<'a> {
    store: &'a Store,
    /// For data that allows no links. Each file is checked by its hash, so a wrong directory does no harm.
    live: Option<File>,
    known: Known,
}

impl Sources<'_> {
    fn open(&mut self, path: &[u8], content: &Content) -> io::Result<Option<FileHandle>> {
        let never = CancellationToken::new();
        if let Some(link) = open_intact(self.store, content, &mut self.known, &never)? {
            return Ok(Some(link));
        }
        match self.live.as_ref().and_then(|live| open_below(live, to_path(path))) {
            Some(file) if self.known.has_content(&file, content, &never)? => Ok(Some(file)),
            _ => Ok(None),
        }
    }
}

fn list_lacking(entries: &mut [Entry]) -> Vec<(&[u8], &mut Content)> {
    let all = entries.iter_mut().filter_map(|entry| Some((&entry.path[..], entry.content.as_mut()?)));
    let mut lacking = Vec::from_iter(all.filter(|(_, content)| !content.is_kept()));
    lacking.sort_by_key(|(_, content)| content.bytes);
    lacking
}

fn complete(store: &Store, name: &str) -> io::Result<()> {
    let before = store.read(name)?;
    let (mut header, mut entries) = (before.header.clone(), before.entries.clone());
    let volume = store.volumes.join(store.directory.file_name().unwrap_or_default()).join("_data");
    let path = Path::new(&header.location);
    let live = File::open(if path.is_absolute() { path } else { &volume }.join(".")).ok();
    let mut sources = Sources { store, live, known: Known::load(store)? };
    let (mut pool, copies) = (Pool::open(store)?, Copies::load(store)?);
    let lacking = list_lacking(&mut entries);
    let uncopied = lacking.iter().filter(|(_, content)| copies.find_equal(content).is_none());
    let needed: u64 = uncopied.map(|(_, content)| content.bytes).sum();
    let mut room = measure_room(&store.volumes)?;
    let fits = needed <= room;
    // A point has one backup, and its present one may be the only source of a file.
    let mut needs_own_backup = before.contents().any(|content| !content.backup_path.is_empty());
    for (path, content) in &lacking {
        needs_own_backup |= !header.summary.backup.is_empty() && sources.open(path, content)?.is_none();
    }
    let receipt = if needed <= room / 2 || needs_own_backup { None } else { Receipt::read(store) };
    for (path, content) in lacking {
        let kept = Content { is_link: false, is_copy: true, ..content.clone() };
        if let Some(copy) = copies.find_equal(content)
            && pool.hold(copy.file)
        {
            *content = Content { file: copy.file, ..kept };
            continue;
        }
        let Some(source) = sources.open(path, content)? else { continue };
        let (version, file) = (Version::of(source.metadata()), File::open(source.path())?);
        let link = store.locate_file(content.file).symlink_metadata();
        if link.is_ok_and(|link| Version::of(&link) == version && link.nlink() == 1) && is_idle(&file) {
            *content = kept;
        } else if let Some(receipt) = &receipt
            && let Some(path) = receipt.paths.get(&version)
        {
            header.summary.backup.clone_from(&receipt.backup);
            *content = Content { file: 0, is_copy: false, backup_path: path.clone(), ..kept };
        } else if content.bytes <= room && (fits || content.bytes <= SMALL_FILE) {
            room -= content.bytes;
            let copy = copy_file(&mut pool, &source, /* can_clone */ false, &CancellationToken::new())?;
            if copy.hash == content.hash {
                *content = Content { file: copy.file, ..kept };
            }
        }
    }
    sources.known.save(store)?;
    // Dropping the pool deletes the links that no point has any more.
    store.update(&before, &Manifest::new(header, entries))
}
