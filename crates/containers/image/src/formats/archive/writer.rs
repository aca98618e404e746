//! Writes files with their attributes to a tar archive, such as a layer of an image or a copy of a volume.
//!
//! What does not fit into a tar header is written as PAX records, which precede the entry: extended
//! attributes, exact times, unusual names, and the description of a sparse file.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use tar::{Builder, EntryType, Header};

use super::sparse;
use crate::rootfs::file_copy::{FileHandle, IdMaps};

/// Modification times in the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Times {
    /// Start of 1970 for all files.
    Epoch,
    /// The file's own time, but at most this limit, in seconds since 1970. `None` means no limit.
    NotAfter(Option<i64>),
}

impl Times {
    /// Returns the time that a file gets in the archive.
    pub(crate) fn choose_time(self, metadata: &Metadata) -> i64 {
        match self {
            Times::Epoch => 0,
            Times::NotAfter(latest) => latest.map_or(metadata.mtime(), |latest| latest.min(metadata.mtime())),
        }
    }
}

/// Writer of a tar archive with the files of a directory tree.
pub(crate) struct TreeWriter<W: Write> {
    builder: Builder<W>,
    /// User and group ID for all files in the archive. If absent, files keep their owners.
    owner: Option<(u32, u32)>,
    /// Translates owners to the container's IDs, unless `owner` is set.
    id_maps: IdMaps,
    times: Times,
    /// Preserve all attributes, times to the nanosecond, and holes.
    preserve_all: bool,
    /// First path of each file with several hard links, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> TreeWriter<W> {
    /// Writes to `out`. All files get the owner `owner`, if set.
    pub(crate) fn new(out: W, owner: Option<(u32, u32)>, times: Times) -> Self {
        let id_maps = IdMaps::default();
        TreeWriter {
            builder: Builder::new(out),
            owner,
            id_maps,
            times,
            preserve_all: false,
            links: HashMap::new(),
        }
    }

    /// Translates the owners of files to their IDs in a container.
    pub(crate) fn with_id_maps(mut self, id_maps: IdMaps) -> Self {
        self.id_maps = id_maps;
        self
    }

    /// Preserves every attribute, times to the nanosecond, and holes.
    pub(crate) fn preserve_all(mut self) -> Self {
        self.preserve_all = true;
        self
    }

    /// Writes the end of the archive.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.builder.finish()
    }

    /// Adds an empty file owned by root, such as a whiteout, which marks a deleted file in a layer.
    pub(crate) fn add_empty_file(&mut self, name: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0);
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        let (name, name_record) = encode_header_name(name);
        self.add_pax_records(name_record.as_slice())?;
        self.builder.append_data(&mut header, name, io::empty())
    }

    /// Returns a header with the file's owner, mode and time.
    fn create_header(&self, metadata: &Metadata) -> Header {
        let mut header = Header::new_gnu();
        let (uid, gid) =
            self.owner.unwrap_or_else(|| self.id_maps.to_container((metadata.uid(), metadata.gid())));
        header.set_uid(uid.into());
        header.set_gid(gid.into());
        header.set_mode(metadata.mode() & 0o7777);
        // A header cannot contain times before 1970.
        header.set_mtime(self.times.choose_time(metadata).max(0) as u64);
        header.set_size(0);
        header
    }

    fn add_symlink(&mut self, name: &Path, target: &Path, metadata: &Metadata) -> io::Result<()> {
        let (name, name_record) = encode_header_name(name);
        let records: Vec<Record> = self.pax_mtime(metadata).into_iter().chain(name_record).collect();
        self.add_pax_records(&records)?;
        let mut header = self.create_header(metadata);
        header.set_entry_type(EntryType::Symlink);
        self.builder.append_link(&mut header, name, target)
    }

    /// Adds an open file. It stays the same file even if another process replaces its path.
    pub(crate) fn add_open_file(&mut self, file: &FileHandle, name: &Path) -> io::Result<()> {
        if file.metadata().is_symlink() {
            return self.add_symlink(name, &file.read_link()?, file.metadata());
        }
        self.add(&file.path(), name, file.metadata())
    }

    /// Adds the file at `path` as `name`, without the content of a directory. A further hard link to a file
    /// is stored as a link to the first one. Sockets are skipped, because a copy cannot be connected to.
    pub(crate) fn add(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        let kind = metadata.file_type();
        if kind.is_socket() {
            return Ok(());
        }
        if kind.is_symlink() {
            return self.add_symlink(name, &path.read_link()?, metadata);
        }
        let (header_name, name_record) = encode_header_name(name);
        let mut header = self.create_header(metadata);
        if kind.is_file() && metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            if let Some(first_name) = self.links.get(&inode).cloned() {
                self.add_pax_records(name_record.as_slice())?;
                header.set_entry_type(EntryType::Link);
                return self.builder.append_link(&mut header, header_name, first_name);
            }
            self.links.insert(inode, name.to_owned());
        }

        let mut records = self.pax_attributes(path)?;
        records.extend(self.pax_mtime(metadata));
        records.extend(name_record);
        // A file with holes is stored as a map of its data segments, followed by only that data.
        if kind.is_file()
            && self.preserve_all
            && let Some(segments) = sparse::find_data_segments(path, metadata)?
        {
            records.extend(sparse::build_pax_records(name, metadata.len()));
            self.add_pax_records(&records)?;
            header.set_entry_type(EntryType::Regular);
            let (size, data) = sparse::encode_content(path, segments)?;
            header.set_size(size);
            return self.builder.append_data(&mut header, header_name, data);
        }

        self.add_pax_records(&records)?;
        if kind.is_file() {
            header.set_entry_type(EntryType::Regular);
            header.set_size(metadata.len());
            let file =
                ExactLengthReader { file: File::open(path)?.take(metadata.len()), remaining: metadata.len() };
            // The builder alone would make a system call for each 8 KiB.
            let file = io::BufReader::with_capacity(metadata.len().min(64 << 10) as usize, file);
            return self.builder.append_data(&mut header, header_name, file);
        }
        set_type_without_data(&mut header, metadata)?;
        self.builder.append_data(&mut header, header_name, io::empty())
    }

    /// Returns the file's extended attributes as PAX records.
    fn pax_attributes(&self, path: &Path) -> io::Result<Vec<Record>> {
        let attributes =
            if self.preserve_all { read_all_attributes(path)? } else { read_image_attributes(path)? };
        Ok(attributes.into_iter().map(|(name, value)| (format!("SCHILY.xattr.{name}"), value)).collect())
    }

    /// Returns a PAX record with the modification time in nanoseconds, if `preserve_all` is set. A header has
    /// only whole seconds.
    fn pax_mtime(&self, metadata: &Metadata) -> Option<Record> {
        self.preserve_all
            .then(|| ("mtime".to_owned(), format_time(metadata.mtime(), metadata.mtime_nsec()).into_bytes()))
    }

    /// Writes PAX records for the next entry.
    fn add_pax_records(&mut self, records: &[Record]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let records = records.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        self.builder.append_pax_extensions(records)
    }
}

/// Sets the entry type for a directory, a FIFO or a device, and the numbers of a device.
fn set_type_without_data(header: &mut Header, metadata: &Metadata) -> io::Result<()> {
    let kind = metadata.file_type();
    if kind.is_dir() {
        header.set_entry_type(EntryType::Directory);
        return Ok(());
    }
    header.set_entry_type(if kind.is_char_device() {
        EntryType::Char
    } else if kind.is_block_device() {
        EntryType::Block
    } else {
        EntryType::Fifo
    });
    if !kind.is_fifo() {
        header.set_device_major(rustix::fs::major(metadata.rdev() as _))?;
        header.set_device_minor(rustix::fs::minor(metadata.rdev() as _))?;
    }
    Ok(())
}

/// Key and value of a PAX record.
type Record = (String, Vec<u8>);

/// Returns the name to put into the header, and a PAX record with the real name if the header cannot hold it.
/// That is the case for names such as `/a` and `./a`, which the `tar` crate rejects or shortens. The name `.`
/// needs no record.
fn encode_header_name(name: &Path) -> (&Path, Option<Record>) {
    let is_current_directory = name.starts_with(".") && name.components().count() == 1;
    if is_current_directory || !(name.starts_with("/") || name.starts_with(".")) {
        return (name, None);
    }
    // Readers ignore the name in the header if there is a record, so any valid name will do.
    (Path::new("file"), Some(("path".to_owned(), name.as_os_str().as_bytes().to_vec())))
}

/// Formats seconds with a fraction. The kernel counts nanoseconds forward from the whole second below, so -2
/// seconds and 750,000,000 nanoseconds are `-1.25`.
fn format_time(seconds: i64, nanos: i64) -> String {
    if seconds < 0 && nanos > 0 {
        format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanos)
    } else {
        format!("{seconds}.{nanos:09}")
    }
}

/// Returns the extended attributes that belong to an image, sorted. Symbolic links are followed.
pub(crate) fn read_image_attributes(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    read_attributes(path, is_image_attribute)
}

/// Returns the attributes of `read_image_attributes`, and also all `user.` and `trusted.` attributes, sorted.
/// These include overlayfs's own attributes. Exact copies, such as copies of volumes, can keep them, because
/// no layer is created from such a copy. Symbolic links are followed.
pub(crate) fn read_all_attributes(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    read_attributes(path, |name| {
        is_image_attribute(name) || name.starts_with(b"user.") || name.starts_with(b"trusted.")
    })
}

/// Returns the extended attributes that programs have stored, such as Samba's `security.NTACL`, sorted. The
/// labels of the node's security modules and the properties of its file system are left out, because another
/// node has its own.
pub(crate) fn read_stored_attributes(path: &Path) -> io::Result<Vec<(OsString, Vec<u8>)>> {
    const NODE_SECURITY_LABELS: [&[u8]; 4] = [b"apparmor", b"evm", b"ima", b"selinux"];
    read_raw_attributes(path, |name| match name.strip_prefix(b"security.") {
        Some(module) => !NODE_SECURITY_LABELS.contains(&module) && !module.starts_with(b"SMACK64"),
        None => is_image_attribute(name) || name.starts_with(b"user.") || name.starts_with(b"trusted."),
    })
}

/// Reads the attributes whose names are UTF-8, as archives require.
fn read_attributes(path: &Path, is_included: impl Fn(&[u8]) -> bool) -> io::Result<Vec<(String, Vec<u8>)>> {
    let attributes = read_raw_attributes(path, is_included)?.into_iter();
    Ok(attributes.filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect())
}

fn read_raw_attributes(
    path: &Path,
    is_included: impl Fn(&[u8]) -> bool,
) -> io::Result<Vec<(OsString, Vec<u8>)>> {
    let mut attributes = Vec::new();
    let names = match xattr::list_deref(path) {
        Ok(names) => names,
        // Some file systems do not support extended attributes.
        Err(error) if error.raw_os_error() == Some(libc::ENOTSUP) => return Ok(attributes),
        Err(error) => return Err(error),
    };
    for name in names {
        if !is_included(name.as_bytes()) {
            continue;
        }
        if let Some(value) = xattr::get_deref(path, &name)? {
            attributes.push((name, value));
        }
    }
    attributes.sort();
    Ok(attributes)
}

/// Attribute with the access control list that new files in a directory inherit. It is set after the
/// directory's files were unpacked, so that they have only the lists that the archive contains.
pub(crate) const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// Returns whether an extended attribute belongs to an image. Overlayfs's own attributes must never come from
/// an archive, because they change how overlayfs merges layers.
pub(crate) fn is_image_attribute(name: &[u8]) -> bool {
    (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
        || matches!(name, b"security.capability" | b"system.posix_acl_access" | b"system.posix_acl_default")
}

/// Reads a file and fails if it is shorter than its header says, which would corrupt all following entries.
struct ExactLengthReader {
    file: io::Take<File>,
    remaining: u64,
}

impl Read for ExactLengthReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read(buf)?;
        self.remaining -= n as u64;
        if n == 0 && self.remaining > 0 && !buf.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file became shorter while it was read",
            ));
        }
        Ok(n)
    }
}
