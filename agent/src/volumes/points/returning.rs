//! The steps with which data returns to a point. Each one is idempotent, also after a kill.
//!
//! A return first *sets the present data aside* as a point of its own. It then rewrites the files that
//! differ. Its undo is a rewrite with that other point.
//!
//! A failed migration may have filled the disk, so a return can do without space. A file that goes gets
//! only a *vacancy* in the store: a number without a file. The rewrite moves the file there. On a full disk,
//! it also moves the point's copies into the data. That leaves vacancies, which the undo fills likewise.

mod clearing;

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use tonic::codegen::Bytes;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::StoredPoint;
use wharf_units::text::quote_word;

use super::PointError;
use super::comparison::{Found, compare, find_intact, list_needed};
use super::content::{
    Known, copy_file, count_bytes, describe_content, find_reliable_version, is_idle, read_blocks, update_copy,
};
use super::draft::create_header;
use super::live::{Live, open_below, to_path};
use super::manifest::{Content, Entry, Manifest};
use super::rewrite::{Rewrite, Source};
use super::roles::Role;
use super::store::{Pool, REPLACED_FILE, REWRITING_FILE, Store};
use crate::volumes::mirror::blocks::BlockHashes;
use crate::volumes::mirror::extras::make_holes;
use crate::volumes::room::{check_free_space, check_not_filled, make_room, measure_disk};

/// Number of files that an error names.
const MAX_NAMED_FILES: usize = 5;
/// Space that a return leaves free. It may use the rest of the reserve, because it ends an outage.
const MARGIN: u64 = 4 << 20;

/// Held while files are written, because the directory of one volume can lie within that of another.
static REWRITING: Mutex<()> = Mutex::new(());

/// Files of a point that neither the store nor the live data has.
#[derive(Default)]
pub(crate) struct Lack {
    pub(crate) paths: Vec<Bytes>,
    /// The paths that their contents have in the backup.
    pub(crate) saved_paths: Vec<Bytes>,
    /// Their size, with holes.
    pub(crate) bytes: u64,
    /// Id of the point's backup; may be empty.
    pub(crate) backup: String,
}

impl Lack {
    fn of(point: &Manifest) -> Self {
        Lack { backup: point.header.summary.backup.clone(), ..Lack::default() }
    }

    fn add(&mut self, entry: &Entry, content: &Content) {
        self.paths.push(entry.path.clone());
        self.saved_paths.push(locate_saved(&entry.path, content).clone());
        self.bytes = self.bytes.saturating_add(content.size);
    }

    fn name_files(&self) -> String {
        let named = self.paths.iter().take(MAX_NAMED_FILES);
        let mut names = Vec::from_iter(named.map(|path| format!("{:?}", String::from_utf8_lossy(path))));
        if self.paths.len() > MAX_NAMED_FILES {
            names.push(format!("{} more", self.paths.len() - MAX_NAMED_FILES));
        }
        names.join(", ")
    }

    /// Fails if there are such files, and names the way to copy `source`, which is `VOLUME:PATH`.
    pub(crate) fn check_copy(&self, source: &str) -> io::Result<()> {
        if self.paths.is_empty() {
            return Ok(());
        }
        let remedy = match self.backup.as_str() {
            "" => "it has no backup".to_owned(),
            id => format!(
                "its backup is from shortly before it; to copy from that: wharf cp --backup {id} {} .",
                quote_word(source)
            ),
        };
        Err(io::Error::other(format!(
            "the restore point has no copy of files that have changed since ({}), and {remedy}",
            self.name_files()
        )))
    }

    /// Fails if there are such files.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.paths.is_empty() {
            return Ok(());
        }
        let backup = match self.backup.as_str() {
            "" => "it has no backup".to_owned(),
            id => format!("its backup {id} has not supplied them"),
        };
        Err(io::Error::other(PointError::Incomplete(format!(
            "the restore point has no copy of files that have changed since ({}), and {backup}: put their \
             earlier versions back, and try again",
            self.name_files()
        ))))
    }
}

/// Returns the path at which the point's backup has a content. Feature level 9 has only hoped for it.
fn locate_saved<'a>(path: &'a Bytes, content: &'a Content) -> &'a Bytes {
    if content.backup_path.is_empty() { path } else { &content.backup_path }
}

/// Returns the entries at and below `path`, and its parents. A hard link to another file becomes that file.
pub(super) fn select_entries(entries: &[Entry], path: &Path) -> Vec<Entry> {
    let by_path: HashMap<&Bytes, &Entry> = entries.iter().map(|entry| (&entry.path, entry)).collect();
    let is_selected = |own: &[u8]| to_path(own).starts_with(path) || path.starts_with(to_path(own));
    let find_first = |entry: &Entry| {
        let first = &entry.file_type.same_as;
        let first = if is_selected(first) { None } else { by_path.get(first).copied() };
        Entry { path: entry.path.clone(), ..first.unwrap_or(entry).clone() }
    };
    entries.iter().filter(|entry| is_selected(&entry.path)).map(find_first).collect()
}

/// Fails unless a disk can take `bytes` more, once the `reserved` bytes are free.
fn check_room(directory: &Path, bytes: u64, reserved: u64) -> io::Result<()> {
    let free = measure_disk(directory)?.0.saturating_add(reserved);
    if bytes == 0 || bytes.saturating_add(MARGIN) <= free {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the return needs {} MiB of disk space, and {} MiB are free: free some space",
        bytes.saturating_add(MARGIN) >> 20,
        free >> 20
    )))
}

/// Return of some data to the point `point`.
pub(crate) struct Return<'a> {
    pub(crate) store: &'a Store,
    pub(crate) live: &'a Live,
    pub(crate) point: &'a str,
}

impl Return<'_> {
    /// Verifies the point and makes room, while programs may run. Returns the files that have no source.
    pub(crate) fn prepare(&self) -> io::Result<Lack> {
        let Return { store, live, .. } = *self;
        let _returning = store.locks.returning.lock();
        store.claim(self.point)?;
        let point = store.read(self.point)?;
        let mut known = Known::load(store)?;
        let present = store.list_numbers()?;
        let stored = point.contents().filter(|content| !content.is_link && present.contains(&content.file));
        let stored: HashSet<&Bytes> = stored.map(|content| &content.hash).collect();
        let mut going_hashes = HashSet::new();
        // Going files that are copied into the store, and those that leave their space to others.
        let (mut copied_bytes, mut freed_bytes) = (0, 0);
        let staying = compare(live, &point, &mut known, &mut |found, known| {
            // The hash is needed to set the file aside, and may show that it was only renamed.
            if found.has_content && !found.stays && !live.can_clone {
                let hash = known.hash(found.handle, &live.cancelled)?;
                let bytes = count_bytes(found.handle.metadata());
                if stored.contains(&hash) {
                    freed_bytes += bytes;
                } else if !live.can_move {
                    (copied_bytes, freed_bytes) = (copied_bytes + bytes, freed_bytes + bytes);
                }
                going_hashes.insert(hash);
            }
            Ok(())
        })?;
        let mut lack = Lack::of(&point);
        let mut unmovable = store.list_pinned(self.point)?;
        let mut written_bytes = 0;
        for (entry, content) in list_needed(&point, &staying) {
            let is_intact = find_intact(store, content, &mut known, &live.cancelled)?.is_some();
            let was_renamed = going_hashes.contains(&content.hash);
            if !is_intact && !was_renamed {
                lack.add(entry, content);
            }
            // The data that is set aside needs a renamed file, too.
            let is_moved =
                !content.backup_path.is_empty() || (!was_renamed && unmovable.insert(content.file));
            if !(live.can_move && is_moved) {
                written_bytes += content.bytes;
            }
        }
        if lack.paths.is_empty() && !live.can_clone {
            let grown_bytes = written_bytes.saturating_sub(if live.keeps_deleted { 0 } else { freed_bytes });
            if live.directory().metadata()?.dev() == store.volumes.metadata()?.dev() {
                self.make_room(copied_bytes.max((copied_bytes + written_bytes).saturating_sub(freed_bytes)))?;
            } else {
                check_room(&live.root(), grown_bytes, /* reserved */ 0)?;
                self.make_room(copied_bytes)?;
            }
        }
        // On a full disk, the next step computes the hashes again.
        let _ = known.save(store);
        Ok(lack)
    }

    /// Makes room on the disk of the store.
    pub(crate) fn make_room(&self, bytes: u64) -> io::Result<()> {
        let volumes = &self.store.volumes;
        make_room(volumes, bytes)
            .or_else(|_| check_room(volumes, bytes, self.store.measure_reserve(self.point)))
    }

    /// Adds the lacking files to the point, if they have the right content below `prefix` in `directory`.
    /// That is on the disk of the store, and has untrusted files from a backup.
    pub(crate) fn supply(&self, lack: &Lack, directory: &Path, prefix: &Path) -> io::Result<()> {
        let Return { store, live, .. } = *self;
        let _returning = store.locks.returning.lock();
        let Manifest { header, mut entries } = store.read(self.point)?;
        let mut pool = Pool::open(store)?;
        let directory = File::open(directory)?;
        let lacking: HashSet<&Bytes> = lack.paths.iter().collect();
        let mut supplied: HashMap<Bytes, u64> = HashMap::new();
        for Entry { path, content, .. } in &mut entries {
            let Some(content) = content.as_mut().filter(|_| lacking.contains(&*path)) else { continue };
            let backup_path = locate_saved(path, content).clone();
            let saved = prefix.join(to_path(&backup_path));
            if let Some(handle) = open_below(&directory, &saved)
                && Known::default().has_content(&handle, content, &live.cancelled)?
            {
                if content.is_sparse() {
                    let file = File::options().read(true).write(true).open(handle.path())?;
                    make_holes(&read_blocks(&file, content.size, &live.cancelled))?;
                }
                supplied.insert(backup_path.clone(), pool.take(&directory, &saved)?);
            }
            if let Some(file) = supplied.get(&backup_path).copied() {
                *content = Content { file, is_link: false, is_copy: true, backup_path, ..content.clone() };
            }
        }
        store.write(&Manifest::new(header, entries))
    }

    /// Returns the point `previous`, if this return has set the data aside already.
    pub(crate) fn find_previous(&self, previous: &str) -> io::Result<Option<StoredPoint>> {
        let header = self.store.find_header(previous)?;
        Ok(header.filter(|header| header.set_aside_for == self.point).map(|header| header.summary))
    }

    /// Keeps the present data as the point `previous`. No program may use it.
    pub(crate) fn set_aside(&self, previous: &str) -> io::Result<StoredPoint> {
        if previous == self.point {
            return Err(io::Error::other("the present data needs another name than the point that returns"));
        }
        let _returning = self.store.locks.returning.lock();
        match self.find_previous(previous)? {
            Some(summary) => Ok(summary),
            None => {
                self.store.reserve(self.point, /* bytes */ 0)?;
                self.keep_present_data(previous)
            }
        }
    }

    /// Returns whether the data has a file that `point` lacks, or has in another version.
    fn has_changed_since(&self, point: &Manifest) -> io::Result<bool> {
        let mut has_changed = false;
        compare(self.live, point, &mut Known::load(self.store)?, &mut |found, _| {
            let is_same = found.wanted.is_some_and(|wanted| wanted.attributes == found.entry.attributes);
            has_changed |= !(found.stays && is_same);
            Ok(())
        })?;
        Ok(has_changed)
    }

    fn keep_present_data(&self, previous: &str) -> io::Result<StoredPoint> {
        let Return { store, live, .. } = *self;
        let point = store.read(self.point)?;
        let by_hash = point.contents().map(|content| ((&content.hash, content.is_sparse()), content));
        let by_hash: HashMap<(&Bytes, bool), &Content> = by_hash.collect();
        let mut pool = Pool::open(store)?;
        let mut entries = Vec::new();
        let mut known = Known::load(store)?;
        compare(live, &point, &mut known, &mut |found, known| {
            let content =
                found.has_content.then(|| self.keep_file(&found, &by_hash, &mut pool, known)).transpose()?;
            entries.push(Entry { content, ..found.entry });
            Ok(())
        })?;
        // The files that stay are those of the returning point, so its backup has them.
        let mut header = create_header(live, previous, &point.header.summary.backup);
        self.point.clone_into(&mut header.set_aside_for);
        let manifest = Manifest::new(header, entries);
        pool.write(&manifest)?;
        Ok(manifest.header.summarize())
    }

    /// `by_hash` has the contents of the returning point.
    fn keep_file(
        &self,
        found: &Found<'_>,
        by_hash: &HashMap<(&Bytes, bool), &Content>,
        pool: &mut Pool,
        known: &mut Known,
    ) -> io::Result<Content> {
        let (live, metadata) = (self.live, found.handle.metadata());
        let mut content = Content { is_copy: true, ..describe_content(metadata) };
        if content.size == 0 {
            return Ok(content);
        }
        let file = File::open(found.handle.path())?;
        let original = find_reliable_version(&file, metadata);
        if found.stays
            && let Some(wanted) = found.wanted.and_then(|wanted| wanted.content.as_ref())
        {
            let number = if pool.hold(wanted.file) { wanted.file } else { 0 };
            let same =
                Content { original, file: number, is_copy: wanted.is_copy && number != 0, ..wanted.clone() };
            // Without room, an incomplete point still returns, and leaves another such point.
            if same.is_kept()
                || (!live.can_clone && check_free_space(&self.store.volumes, same.bytes).is_err())
            {
                return Ok(same);
            }
        } else if !live.can_clone {
            (content.hash, content.original) = (known.hash(found.handle, &live.cancelled)?, original);
            if let Some(equal) = by_hash.get(&(&content.hash, content.is_sparse())) {
                if !equal.is_link && pool.hold(equal.file) {
                    return Ok(Content { original, ..(*equal).clone() });
                }
                content.backup_path = equal.backup_path.clone();
            }
            if live.can_move && is_idle(&file) {
                return Ok(Content { file: pool.hold_new(), ..content });
            }
        }
        Ok(Content { original, ..copy_file(pool, found.handle, live.can_clone, &live.cancelled)? })
    }

    /// Gives the data the files of the point, after [`Return::set_aside`].
    pub(crate) fn replace(&self, previous: &str) -> io::Result<()> {
        let _returning = self.store.locks.returning.lock();
        if self.store.has_mark(REPLACED_FILE, previous)? && !self.store.has_mark(REWRITING_FILE, previous)? {
            return Ok(());
        }
        if self.find_previous(previous)?.is_none() {
            return Err(io::Error::other("the present data has not been set aside"));
        }
        // Programs of the host are not stopped.
        if !self.store.has_begun_return(previous)? && self.has_changed_since(&self.store.read(previous)?)? {
            self.keep_present_data(previous)?;
        }
        self.replace_files(previous)
    }

    /// Takes both steps at once, or continues the second one.
    pub(super) fn set_aside_and_replace(&self, previous: &str) -> io::Result<()> {
        let _returning = self.store.locks.returning.lock();
        if !self.store.has_begun_return(previous)? {
            self.keep_present_data(previous)?;
        }
        self.replace_files(previous)
    }

    fn replace_files(&self, previous: &str) -> io::Result<()> {
        let directory = &self.store.directory;
        let _rewriting = REWRITING.lock();
        let (point, spare) = (self.store.read(self.point)?, self.store.read(previous)?);
        let has_begun = self.store.has_begun_return(previous)?;
        let mut rewrite = self.plan(&point, &spare.entries)?;
        if !has_begun {
            self.check_vacancies(&spare, &rewrite)?;
        }
        rewrite.spare_unknown_files(&point.entries, &spare.entries)?;
        self.rewrite(&point, &rewrite, previous)?;
        fs::rename(directory.join(REWRITING_FILE), directory.join(REPLACED_FILE))?;
        File::open(directory)?.sync_all()
    }

    /// Gives the data the files of `previous` again, if [`Return::replace`] has begun. The caller then
    /// removes that point.
    pub(crate) fn undo(&self, previous: &str) -> io::Result<()> {
        let directory = &self.store.directory;
        let _returning = self.store.locks.returning.lock();
        let _rewriting = REWRITING.lock();
        if self.store.has_begun_return(previous)? {
            let point = self.store.read(previous)?;
            // The undo must work even if the other point is damaged.
            let returning = self.store.read(self.point).ok().map(|returning| returning.entries);
            let mut rewrite = self.plan(&point, returning.as_deref().unwrap_or_default())?;
            if let Some(returning) = &returning {
                rewrite.spare_unknown_files(&point.entries, returning)?;
            }
            self.rewrite(&point, &rewrite, previous)?;
            if_exists(fs::remove_file(directory.join(REPLACED_FILE)))?;
            fs::remove_file(directory.join(REWRITING_FILE))?;
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Fails unless the rewrite leaves the store with all files of the data that is set aside.
    fn check_vacancies(&self, spare: &Manifest, rewrite: &Rewrite) -> io::Result<()> {
        let present = self.store.list_numbers()?;
        let filled: HashSet<&Path> = rewrite.stashed.iter().map(|(_, target)| target.as_path()).collect();
        let is_lost = |content: &Content| {
            content.file != 0
                && !present.contains(&content.file)
                && !filled.contains(self.store.locate_file(content.file).as_path())
        };
        match spare.entries.iter().find(|entry| entry.content.as_ref().is_some_and(is_lost)) {
            Some(entry) => Err(io::Error::other(format!(
                "a program is writing to {} during the return: stop it, and try again",
                to_path(&entry.path).display()
            ))),
            None => Ok(()),
        }
    }

    /// Finds the changes that give the data the files of `point`. `other` is the other point of the return.
    /// It has further sources, and vacancies for the files that go.
    fn plan(&self, point: &Manifest, other: &[Entry]) -> io::Result<Rewrite> {
        let Return { store, live, .. } = *self;
        let mut known = Known::load(store)?;
        let present = store.list_numbers()?;
        // The contents of the other point come last, so their vacancies are filled first.
        let all = point.contents().chain(other.iter().filter_map(|entry| entry.content.as_ref()));
        let all = Vec::from_iter(all.filter(|content| content.file != 0 && !content.hash.is_empty()));
        let mut vacancies: HashMap<&Bytes, Vec<u64>> = HashMap::new();
        let mut seen = HashSet::new();
        for content in
            all.iter().filter(|content| !present.contains(&content.file) && seen.insert(content.file))
        {
            vacancies.entry(&content.hash).or_default().push(content.file);
        }
        let mut rewrite = Rewrite { can_move: live.can_move && !live.can_clone, ..Rewrite::default() };
        // Numbers of the stashed files, by their hashes.
        let mut arriving: HashMap<Bytes, u64> = HashMap::new();
        let mut freed_bytes = 0;
        let staying = compare(live, point, &mut known, &mut |found, known| {
            let (Entry { path, file_type, attributes, .. }, metadata) =
                (found.entry, found.handle.metadata());
            if found.stays {
                if found.wanted.is_some_and(|wanted| wanted.attributes == attributes) {
                    rewrite.unchanged.insert(path);
                }
                return Ok(());
            }
            if !file_type.same_as.is_empty() {
                rewrite.going_links.push(path.clone());
            }
            if found.has_content {
                let hash = if vacancies.is_empty() {
                    Bytes::new()
                } else {
                    known.hash(found.handle, &live.cancelled)?
                };
                match vacancies.get_mut(&hash).and_then(Vec::pop) {
                    Some(number) => {
                        rewrite.stashed.push((path.clone(), store.locate_file(number)));
                        arriving.insert(hash, number);
                    }
                    None => freed_bytes += count_bytes(metadata),
                }
            }
            rewrite.going.push(path);
            Ok(())
        })?;
        let spare = all.iter().filter(|content| present.contains(&content.file));
        let spare: HashMap<&Bytes, &Content> = spare.map(|content| (&content.hash, *content)).collect();
        let mut lack = Lack::of(point);
        let mut sources = Vec::new();
        for (entry, content) in list_needed(point, &staying) {
            let mut find = |content: &Content| -> io::Result<_> {
                let file = find_intact(store, content, &mut known, &live.cancelled)?;
                Ok(file.map(|file| (content.file, file.nlink() == 1)))
            };
            let mut source = find(content)?.or_else(|| Some((*arriving.get(&content.hash)?, true)));
            if source.is_none()
                && let Some(equal) = spare.get(&content.hash)
            {
                source = find(equal)?;
            }
            match source {
                Some((number, has_one_link)) => sources.push((entry, content, number, has_one_link)),
                None => lack.add(entry, content),
            }
        }
        lack.check()?;
        let written_bytes: u64 = sources.iter().map(|(_, content, ..)| content.bytes).sum();
        // The point of a restore goes with it.
        let is_temporary = Role::of(&point.header.summary.name) == Some(Role::Loaded);
        let prefers_moves = rewrite.can_move
            && (is_temporary
                || make_room(&store.volumes, written_bytes.saturating_sub(freed_bytes)).is_err());
        let mut unmovable =
            if prefers_moves { store.list_pinned(&point.header.summary.name)? } else { HashSet::new() };
        // Of several entries with one source, only the last can take it.
        for (entry, _, number, has_one_link) in sources.into_iter().rev() {
            let is_moved = prefers_moves && unmovable.insert(number) && has_one_link;
            let path = store.locate_file(number);
            rewrite
                .sources
                .insert(entry.path.clone(), if is_moved { Source::Move(path) } else { Source::Copy(path) });
        }
        Ok(Rewrite { staying, ..rewrite })
    }

    fn rewrite(&self, point: &Manifest, rewrite: &Rewrite, previous: &str) -> io::Result<()> {
        let mark = self.store.directory.join(REWRITING_FILE);
        write_atomically(&mark, previous.as_bytes(), 0o600, Durability::Full)?;
        let live = self.live;
        if let Err(error) = rewrite.apply(&point.entries, &live.root(), &live.cancelled) {
            if error.kind() == io::ErrorKind::StorageFull {
                let needed = list_needed(point, &rewrite.staying).into_iter();
                let missing =
                    needed.filter(|(entry, _)| open_below(live.directory(), to_path(&entry.path)).is_none());
                check_not_filled(&live.root(), missing.map(|(_, content)| content.bytes).sum())?;
            }
            return Err(error);
        }
        Ok(rustix::fs::syncfs(live.directory())?)
    }

    /// Copies `path` of the point, with its parents, to the new directory `target` on the disk of the store.
    /// The copy is useless if it lacks any files.
    pub(crate) fn extract(&self, path: &Path, target: &Path) -> io::Result<Lack> {
        let Return { store, live, .. } = *self;
        let point = store.read(self.point)?;
        let entries = select_entries(&point.entries, path);
        let contents = entries.iter().filter_map(|entry| entry.content.as_ref());
        make_room(&store.volumes, contents.map(|content| content.bytes).sum())?;
        // The files are checked after they were copied, because those without a copy are read in the live
        // data.
        let mut rewrite = Rewrite::default();
        Rewrite::default().apply(&entries, target, &live.cancelled)?;
        let copies = File::open(target)?;
        let mut lack = Lack::of(&point);
        for entry in &entries {
            rewrite.staying.insert(entry.path.clone());
            let Some(content) = entry.content.as_ref().filter(|content| content.size > 0) else { continue };
            let path = to_path(&entry.path);
            let kept = FileHandle::open_local(&store.locate_file(content.file), /* follow */ false).ok();
            let source = kept.or_else(|| open_below(live.directory(), path));
            let Some((source, copy)) = source.zip(open_below(&copies, path)) else {
                lack.add(entry, content);
                continue;
            };
            let (file, copy) = (File::open(source.path())?, File::options().write(true).open(copy.path())?);
            let reader = read_blocks(&file, source.metadata().len(), &live.cancelled);
            let (hash, _) = update_copy(&reader, &copy, &mut BlockHashes::new())?;
            let is_reflink = content.hash.is_empty() && store.locate_file(content.file).exists();
            if hash != content.hash && !is_reflink {
                lack.add(entry, content);
            }
        }
        // Writing has changed the times, and has cleared set-id bits.
        rewrite.apply(&entries, target, &live.cancelled)?;
        Ok(lack)
    }
}
