//! Creates the files of a layer's archive in a directory, in the format of overlayfs. Every operation is
//! relative to the descriptor of a directory that was opened below the root, so no entry can lead out of it.
//!
//! A *whiteout* marks a file of the layers below as deleted, and an *opaque* directory hides their directory
//! of the same name. `whiteout.rs` creates both, and `attributes.rs` sets owners, modes and times.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, fchmod, fchown, fstat, ftruncate,
    futimens, linkat, makedev, mkdirat, mknodat, open, openat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::filesystem::entries::{file_type, stat_entry};
use crate::filesystem::fs_error::{Context, FsError};
use crate::filesystem::remove::remove_tree;
use crate::filesystem::root_path::open_in_root;
use crate::formats::archive::{ArchiveReader, Entry, EntryKind};
use crate::rootfs::overlay;
use crate::rootfs::unpack::attributes::{
    Attribute, build_timestamps, read_extended_attributes, set_extended_attributes,
};
use crate::rootfs::unpack::name::{EntryName, join_name, split_name};
use crate::rootfs::unpack::{LowerLayers, UnpackError, whiteout};
use crate::storage::disk_reserve::DiskReserve;

const BUFFER_SIZE: usize = 128 * 1024;

/// Directory of a layer that is being unpacked.
pub(super) struct LayerDirectory<'a> {
    pub(super) path: &'a Path,
    pub(super) root: Rc<OwnedFd>,
    pub(super) below: &'a LowerLayers<'a>,
    /// Roots of the layers below, opened when they are first needed.
    lower_roots: OnceCell<Vec<OwnedFd>>,
    /// Path and descriptor of the last entry's directory. They are kept because the next entry is usually in
    /// the same directory.
    last_directory: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// Times of directories. They are set at the end, because creating a file changes its directory's time.
    pub(super) times: BTreeMap<Vec<u8>, Timespec>,
    /// Extended attributes of directories, by path, that are set at the end. There are two kinds:
    ///
    /// * default access control lists, because new files would inherit them
    /// * attributes inherited from the layers below, because the directory's own entry may follow and replace
    ///   them
    pub(super) late_attributes: BTreeMap<Vec<u8>, Vec<Attribute>>,
    /// Total length of everything that was inserted into `times` and `late_attributes`. `attributes.rs`
    /// limits it.
    pub(super) remembered_bytes: u64,
    /// The archive has an entry for the root itself, which sets its attributes.
    has_root_entry: bool,
    /// True if this layer hides everything in the layers below.
    pub(super) root_is_opaque: bool,
    buffer: Vec<u8>,
    /// Makes writes fail before the disk is completely full.
    disk_reserve: DiskReserve,
}

/// Result of a step of unpacking.
pub(super) type UnpackResult<T> = Result<T, UnpackError>;

impl<'a> LayerDirectory<'a> {
    pub(super) fn open(path: &'a Path, below: &'a LowerLayers<'a>) -> UnpackResult<Self> {
        Ok(LayerDirectory {
            path,
            root: Rc::new(open_root(path)?),
            below,
            lower_roots: OnceCell::new(),
            last_directory: None,
            times: BTreeMap::new(),
            late_attributes: BTreeMap::new(),
            remembered_bytes: 0,
            has_root_entry: false,
            root_is_opaque: false,
            buffer: vec![0; BUFFER_SIZE],
            disk_reserve: DiskReserve::default(),
        })
    }

    /// Returns the roots of the layers below, topmost first. Waits until these layers are unpacked.
    pub(super) fn lower_roots(&self) -> UnpackResult<&[OwnedFd]> {
        if let Some(roots) = self.lower_roots.get() {
            return Ok(roots);
        }
        let directories = if self.below.exist { (self.below.wait_for_directories)()? } else { Vec::new() };
        let opened = directories.iter().map(|path| open_root(path)).collect::<Result<_, _>>()?;
        Ok(self.lower_roots.get_or_init(|| opened))
    }

    /// Creates the file of an archive entry.
    pub(super) fn apply<R: Read>(
        &mut self,
        entry: &Entry,
        archive: &mut ArchiveReader<R>,
    ) -> UnpackResult<()> {
        let name = split_name(&entry.path).map_err(|reason| UnpackError::entry(&entry.path, reason))?;
        // The entry stands for the root directory itself, such as `./`.
        let Some(name) = name else {
            if entry.kind == EntryKind::Directory {
                self.has_root_entry = true;
                return self.set_directory_attributes(&[], entry);
            }
            return Err(UnpackError::entry(&entry.path, "the entry would replace the root"));
        };
        if let Some(hidden) = name.file_name.strip_prefix(whiteout::PREFIX) {
            return self.apply_whiteout(entry, &name, hidden);
        }
        let parent = self.open_or_create_directory(&name.directory, &entry.path)?;
        let replaced_whiteout = self.remove_existing(entry, &parent, &name)?;
        match entry.kind {
            EntryKind::Directory => self.create_directory(entry, &parent, &name, replaced_whiteout),
            EntryKind::File => self.create_file(entry, &parent, &name, archive),
            EntryKind::HardLink => self.create_hard_link(entry, &parent, &name),
            EntryKind::Symlink => {
                if entry.link.is_empty() || entry.link.contains(&0) {
                    return Err(UnpackError::entry(&entry.path, "a symbolic link without a target"));
                }
                symlinkat(&*entry.link, &*parent, &*name.file_name).map_err(|e| self.error(entry, e))?;
                self.set_node_attributes(entry, &parent, &name)
            }
            EntryKind::CharDevice | EntryKind::BlockDevice if overlay::is_in_user_namespace() => {
                // Device nodes cannot be created in a user namespace. Containers there could not open them
                // anyway.
                tracing::debug!(path = %entry.path.escape_ascii(), "skipping a device node, which requires root");
                Ok(())
            }
            EntryKind::CharDevice | EntryKind::BlockDevice | EntryKind::Fifo => {
                self.create_special_file(entry, &parent, &name)
            }
        }
    }

    /// Creates a device node or a pipe.
    fn create_special_file(&self, entry: &Entry, parent: &OwnedFd, name: &EntryName) -> UnpackResult<()> {
        let (major, minor) = entry.device;
        let (kind, device) = match entry.kind {
            EntryKind::CharDevice => (FileType::CharacterDevice, makedev(major, minor)),
            EntryKind::BlockDevice => (FileType::BlockDevice, makedev(major, minor)),
            _ => (FileType::Fifo, 0),
        };
        mknodat(parent, &*name.file_name, kind, Mode::from_raw_mode(0o600), device)
            .map_err(|e| self.error(entry, e))?;
        self.set_node_attributes(entry, parent, name)
    }

    /// Sets the remaining extended attributes and the times of directories. If the archive has no entry for
    /// the root, the root gets the attributes that it has in the layers below.
    pub(super) fn finish(mut self) -> UnpackResult<()> {
        if !self.has_root_entry {
            self.inherit_attributes(&[], /* entry */ None)?;
        }
        if self.root_is_opaque {
            // Overlayfs ignores the opaque attribute of the root, so the entries below are hidden one by one.
            self.hide_lower_roots(self.lower_roots()?)
                .map_err(|e| entry_error(self.path, whiteout::OPAQUE, e))?;
        }
        for (path, attributes) in std::mem::take(&mut self.late_attributes) {
            self.change_directory(&path, "set extended attributes in", |directory| {
                set_extended_attributes(directory, &attributes)
            })?;
        }
        for (path, time) in std::mem::take(&mut self.times) {
            let times = Timestamps { last_access: time, last_modification: time };
            self.change_directory(&path, "set times in", |directory| futimens(directory, &times))?;
        }
        Ok(())
    }

    /// Changes a directory after the last entry. `action` describes the change in errors.
    fn change_directory(
        &self,
        path: &[u8],
        action: &'static str,
        change: impl FnOnce(&OwnedFd) -> Result<(), Errno>,
    ) -> UnpackResult<()> {
        match self.open_directory(path, OFlags::RDONLY).and_then(|directory| change(&directory)) {
            // A later entry has replaced the directory.
            Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            Err(e) => Err(FsError::new(action, self.path, e.into()).into()),
        }
    }

    fn create_directory(
        &mut self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &EntryName,
        replaced_whiteout: bool,
    ) -> UnpackResult<()> {
        let path = join_name(&name.directory, &name.file_name);
        match mkdirat(parent, &*name.file_name, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(e) => return Err(self.error(entry, e)),
        }
        self.set_directory_attributes(&path, entry)?;
        // An earlier entry has deleted this name, and this entry creates it anew. The contents of the layers
        // below must stay hidden, so the new directory becomes opaque.
        if replaced_whiteout { self.make_opaque(&path, entry) } else { Ok(()) }
    }

    fn create_file<R: Read>(
        &mut self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &EntryName,
        archive: &mut ArchiveReader<R>,
    ) -> UnpackResult<()> {
        let file = create_new(parent, &name.file_name).map_err(|e| self.error(entry, e))?;
        let mut written_until = 0;
        let mut buffer = std::mem::take(&mut self.buffer);
        let disk_reserve = &mut self.disk_reserve;
        let copied = archive.copy_data(&entry.segments, &mut buffer, |offset, bytes| {
            written_until = offset + bytes.len() as u64;
            disk_reserve.check(&file, bytes.len())?;
            file.write_all_at(bytes, offset)
        });
        self.buffer = buffer;
        copied?.context("write to", self.path)?;
        // The file may end with a hole, for which the archive contains no data.
        if written_until < entry.size {
            ftruncate(&file, entry.size).map_err(|e| self.error(entry, e))?;
        }
        self.set_attributes(entry, &file)?;
        futimens(&file, &build_timestamps(entry)).map_err(|e| self.error(entry, e))
    }

    /// Creates a hard link to a file of this layer. If the target is only in a layer below, it is copied
    /// instead.
    fn create_hard_link(&mut self, entry: &Entry, parent: &OwnedFd, name: &EntryName) -> UnpackResult<()> {
        let invalid = |reason: &str| UnpackError::entry(&entry.path, format!("hard link: {reason}"));
        let target = split_name(&entry.link).map_err(invalid)?;
        let target = target.ok_or_else(|| invalid("the target is the root"))?;
        let linked = match self.open_directory(&target.directory, OFlags::PATH) {
            Ok(directory) => {
                linkat(&directory, &*target.file_name, parent, &*name.file_name, AtFlags::empty())
            }
            Err(e) => Err(e),
        };
        match linked {
            Ok(()) => Ok(()),
            Err(Errno::NOENT) => {
                let path = join_name(&target.directory, &target.file_name);
                let source = self.lower_roots()?.iter().find_map(|lower| open_lower_file(lower, &path));
                let source = source.ok_or_else(|| invalid("the target is not in the image"))?;
                self.copy_up(entry, &source, parent, name)
            }
            Err(Errno::PERM) => Err(invalid("the target is a directory")),
            Err(e) => Err(self.error(entry, e)),
        }
    }

    /// Copies `source`, a file of a lower layer, to the name of the hard link `entry`, with its attributes.
    fn copy_up(&self, entry: &Entry, source: &File, parent: &OwnedFd, name: &EntryName) -> UnpackResult<()> {
        let failed = |e| self.error(entry, e);
        let stat = fstat(source).map_err(failed)?;
        let mut copy = create_new(parent, &name.file_name).map_err(failed)?;
        let mut reader = source;
        io::copy(&mut reader, &mut copy).context("write to", self.path)?;
        fchown(&copy, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid))).map_err(failed)?;
        fchmod(&copy, Mode::from_raw_mode(stat.st_mode & 0o7777)).map_err(failed)?;
        let attributes = read_extended_attributes(source).map_err(failed)?;
        set_extended_attributes(&copy, &attributes).map_err(failed)?;
        let modified = Timespec { tv_sec: stat.st_mtime as _, tv_nsec: stat.st_mtime_nsec as _ };
        futimens(&copy, &Timestamps { last_access: modified, last_modification: modified }).map_err(failed)
    }

    /// Removes what an earlier entry has created under this entry's name, unless both are directories.
    /// Returns true if the removed file was a whiteout that hid something: a character device with the number
    /// 0, in a layer that has layers below it.
    fn remove_existing(&mut self, entry: &Entry, parent: &OwnedFd, name: &EntryName) -> UnpackResult<bool> {
        let Some(stat) = stat_entry(parent, &name.file_name).map_err(|e| self.error(entry, e))? else {
            return Ok(false);
        };
        let is_directory = file_type(&stat) == FileType::Directory;
        if is_directory && entry.kind == EntryKind::Directory {
            return Ok(false);
        }
        // The cached directory becomes invalid if the removed file is that directory, or lies on its path.
        self.last_directory = None;
        if is_directory {
            // This path refers to the open parent directory.
            let path = Path::new("/proc/self/fd").join(parent.as_raw_fd().to_string());
            let path = path.join(OsStr::from_bytes(&name.file_name));
            remove_tree(&path).context("remove a directory in", self.path)?;
            return Ok(false);
        }
        unlinkat(parent, &*name.file_name, AtFlags::empty()).map_err(|e| self.error(entry, e))?;
        Ok(self.below.exist && file_type(&stat) == FileType::CharacterDevice && stat.st_rdev == 0)
    }

    /// Opens the directory at `path`. Creates it and its parents if needed. Links are followed as if the root
    /// were `/`. `entry` is the name of the entry that is being unpacked, for error messages.
    pub(super) fn open_or_create_directory(
        &mut self,
        path: &[u8],
        entry: &[u8],
    ) -> UnpackResult<Rc<OwnedFd>> {
        if path.is_empty() {
            return Ok(self.root.clone());
        }
        if let Some((last, directory)) = &self.last_directory
            && last == path
        {
            return Ok(directory.clone());
        }
        // Go up until a directory exists: `a/b/c`, `a/b`, `a`, and last the root. `path[..end]` is then the
        // existing part of the path.
        let mut end = path.len();
        let mut directory = loop {
            if end == 0 {
                break self.root.clone();
            }
            match self.open_directory(&path[..end], OFlags::PATH) {
                Ok(directory) => break Rc::new(directory),
                Err(Errno::NOENT) => end = path[..end].iter().rposition(|b| *b == b'/').unwrap_or(0),
                Err(e) => return Err(self.parent_error(entry, e)),
            }
        };
        // Go down again, and create one missing component, `path[start..end]`, at a time.
        while end < path.len() {
            let start = if end == 0 { 0 } else { end + 1 };
            end = path[start..].iter().position(|b| *b == b'/').map_or(path.len(), |n| start + n);
            mkdirat(&*directory, &path[start..end], Mode::from_raw_mode(0o755))
                .map_err(|e| self.parent_error(entry, e))?;
            self.inherit_attributes(&path[..end], Some(entry))?;
            let created = self.open_directory(&path[..end], OFlags::PATH);
            directory = Rc::new(created.map_err(|e| self.parent_error(entry, e))?);
        }
        self.last_directory = Some((path.to_vec(), directory.clone()));
        Ok(directory)
    }

    fn parent_error(&self, entry: &[u8], e: Errno) -> UnpackError {
        match e {
            // The path could not be opened, but `mkdirat` finds its name in use. So it is a dangling link.
            Errno::EXIST => {
                UnpackError::entry(entry, "the parent is a symbolic link without an existing target")
            }
            Errno::NOTDIR => UnpackError::entry(entry, "the parent is not a directory"),
            Errno::LOOP => UnpackError::entry(entry, "the parent is a loop of symbolic links"),
            e => entry_error(self.path, entry, e),
        }
    }

    pub(super) fn open_directory(&self, path: &[u8], access: OFlags) -> Result<OwnedFd, Errno> {
        open_in_root(&self.root, path, access | OFlags::DIRECTORY)
    }

    pub(super) fn error(&self, entry: &Entry, e: Errno) -> UnpackError {
        entry_error(self.path, &entry.path, e)
    }
}

/// Opens the root directory of a layer.
fn open_root(path: &Path) -> Result<OwnedFd, FsError> {
    open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).context("open", path)
}

fn create_new(parent: &OwnedFd, name: &[u8]) -> Result<File, Errno> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::from_raw_mode(0o600)).map(File::from)
}

fn open_lower_file(lower: &OwnedFd, path: &[u8]) -> Option<File> {
    // Check the type before opening the file for reading, because opening a device can have side effects.
    let found = open_in_root(lower, path, OFlags::PATH | OFlags::NOFOLLOW).ok()?;
    if file_type(&fstat(&found).ok()?) != FileType::RegularFile {
        return None;
    }
    open_in_root(lower, path, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK).ok().map(File::from)
}

/// Converts a system error. Failures of the disk are reported for the root directory, all others for the
/// entry.
pub(super) fn entry_error(root: &Path, entry: &[u8], e: Errno) -> UnpackError {
    match e {
        Errno::NOSPC | Errno::DQUOT | Errno::IO | Errno::ROFS => {
            FsError::new("unpack to", root, e.into()).into()
        }
        e => UnpackError::entry(entry, io::Error::from(e).to_string()),
    }
}
