//! Walks a directory tree while other processes may change it, and packs its files into a tar archive. The
//! walk opens each file relative to its open directory, and follows no links. Other modules use it too,
//! through `FileSink`.

use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{CopyError, FileHandle, IdMaps};
use crate::formats::archive::writer::{Times, TreeWriter};

/// Maximum depth of directories. Each level keeps a descriptor open.
const MAX_DEPTH: usize = 512;

/// Treatment of file systems that are mounted below the packed directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountedContent {
    /// Their files are packed, except for the files of virtual file systems such as proc.
    Included,
    /// Only the mount point is packed, as an empty directory or an empty file.
    Skipped,
}

/// Receiver of the files in a directory tree, such as an archive. Directories come before their contents.
pub(super) trait FileSink {
    /// Receives a file.
    fn add(&mut self, file: &FileHandle, name: &Path) -> io::Result<()>;

    /// Receives a regular file that is the mount point of a skipped mount.
    fn add_mount_point(&mut self, name: &Path) -> io::Result<()>;

    /// Returns whether the entry `file_name` of a directory is left out, without being opened.
    fn omits(&mut self, _directory: &FileHandle, _file_name: &OsStr, _name: &Path) -> bool {
        false
    }
}

impl<W: Write> FileSink for TreeWriter<W> {
    fn add(&mut self, file: &FileHandle, name: &Path) -> io::Result<()> {
        self.add_open_file(file, name)
    }

    fn add_mount_point(&mut self, name: &Path) -> io::Result<()> {
        self.add_empty_file(name)
    }
}

/// Directory whose entries are being visited.
struct OpenDirectory {
    directory: FileHandle,
    /// Name in the archive.
    name: PathBuf,
    /// File names of the entries that are not visited yet.
    remaining: std::vec::IntoIter<OsString>,
}

/// Writes `start` and everything below it to an archive, under the name `name`. Owners are translated to the
/// container's IDs. A file `a` in the directory `start` is named `a` if `name` is `./`, `./a` if it is `.`,
/// and `/a` if it is `/`.
///
/// # Errors
/// If a file cannot be read or the archive cannot be written.
pub fn pack(
    start: FileHandle,
    name: &Path,
    ids: &IdMaps,
    mounts: MountedContent,
    out: impl Write,
) -> Result<(), CopyError> {
    // With `None`, the files keep their owners and times.
    let mut writer = TreeWriter::new(out, /* owner */ None, Times::NotAfter(None)).with_id_maps(ids.clone());
    walk(start, name, mounts, &mut writer)?;
    writer.finish().map_err(|error| CopyError::Write(Arc::new(error)))
}

/// Writes `start` and everything below it to an archive, under the name `name`. Preserves all attributes,
/// times to the nanosecond, and holes, so that the copy is identical. Volumes are moved to other nodes like
/// this.
///
/// # Errors
/// If a file cannot be read or the archive cannot be written.
pub fn pack_exactly(start: FileHandle, name: &Path, out: impl Write) -> Result<(), CopyError> {
    // Files keep their own owners and times.
    let mut writer = TreeWriter::new(out, /* owner */ None, Times::NotAfter(None)).preserve_all();
    walk(start, name, MountedContent::Included, &mut writer)?;
    writer.finish().map_err(|error| CopyError::Write(Arc::new(error)))
}

/// Calls `visit` for `start` and everything below it, sorted by name. Paths are relative to `start`, whose
/// own is empty.
///
/// # Errors
/// If a directory cannot be read, or `visit` fails.
pub fn visit_tree(
    start: FileHandle,
    visit: &mut dyn FnMut(&FileHandle, &[u8]) -> io::Result<()>,
) -> Result<(), CopyError> {
    struct Visitor<'a>(&'a mut dyn FnMut(&FileHandle, &[u8]) -> io::Result<()>);

    impl FileSink for Visitor<'_> {
        fn add(&mut self, file: &FileHandle, name: &Path) -> io::Result<()> {
            (self.0)(file, name.as_os_str().as_bytes())
        }

        /// Is never called, because no mounts are skipped.
        fn add_mount_point(&mut self, _name: &Path) -> io::Result<()> {
            Ok(())
        }
    }

    walk(start, Path::new(""), MountedContent::Included, &mut Visitor(visit))
}

/// Like [`visit_tree`], without the regular files below `start` that `is_known` accepts. Each of these costs
/// a single system call.
///
/// # Errors
/// Like [`visit_tree`].
pub fn visit_tree_except(
    start: FileHandle,
    is_known: impl FnMut(&Metadata, &[u8]) -> bool,
    visit: impl FnMut(&FileHandle, &[u8]) -> io::Result<()>,
) -> Result<(), CopyError> {
    struct Visitor<K, V>(K, V);

    impl<K, V> FileSink for Visitor<K, V>
    where
        K: FnMut(&Metadata, &[u8]) -> bool,
        V: FnMut(&FileHandle, &[u8]) -> io::Result<()>,
    {
        fn add(&mut self, file: &FileHandle, name: &Path) -> io::Result<()> {
            (self.1)(file, name.as_os_str().as_bytes())
        }

        /// Is never called, because no mounts are skipped.
        fn add_mount_point(&mut self, _name: &Path) -> io::Result<()> {
            Ok(())
        }

        fn omits(&mut self, directory: &FileHandle, file_name: &OsStr, name: &Path) -> bool {
            let found = directory.path().join(file_name).symlink_metadata();
            found.is_ok_and(|found| found.is_file() && (self.0)(&found, name.as_os_str().as_bytes()))
        }
    }

    walk(start, Path::new(""), MountedContent::Included, &mut Visitor(is_known, visit))
}

/// Passes `start` and everything below it to `sink`, sorted by name.
pub(super) fn walk(
    start: FileHandle,
    name: &Path,
    mounts: MountedContent,
    sink: &mut impl FileSink,
) -> Result<(), CopyError> {
    // Files in other mounts than this one are skipped. With `None`, no mount is skipped.
    let own_mount = match mounts {
        MountedContent::Included => None,
        MountedContent::Skipped => Some(
            start.mount_id().map_err(|e| CopyError::file(name.as_os_str().as_bytes(), io::Error::from(e)))?,
        ),
    };
    // Stack of the directories from `start` down to the one that is being visited.
    let mut directories: Vec<OpenDirectory> = Vec::new();
    if let Some(top) = add_file(sink, start, name.to_owned(), own_mount)? {
        directories.push(top);
    }
    while let Some(current) = directories.last_mut() {
        let Some(file_name) = current.remaining.next() else {
            directories.pop();
            continue;
        };
        // Below `./`, an entry is named `a`, and below `.` it is named `./a`. The texts are compared, because
        // `Path` treats `./` and `.` as equal.
        let child_name = if current.name.as_os_str() == "./" {
            PathBuf::from(&file_name)
        } else {
            current.name.join(&file_name)
        };
        if sink.omits(&current.directory, &file_name, &child_name) {
            continue;
        }
        let child = match current.directory.open_child(&file_name) {
            Ok(child) => child,
            // The file was removed in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(CopyError::file(child_name.as_os_str().as_bytes(), error)),
        };
        let subdirectory = add_file(sink, child, child_name, own_mount)?;
        if let Some(subdirectory) = subdirectory {
            if directories.len() >= MAX_DEPTH {
                let reason = format!("directories are nested more than {MAX_DEPTH} levels deep");
                return Err(CopyError::file(subdirectory.name.as_os_str().as_bytes(), reason));
            }
            directories.push(subdirectory);
        }
    }
    Ok(())
}

/// Passes one file to `sink`. If the file is a directory whose entries must be visited, returns that
/// directory.
///
/// A file is *skipped* if it is in a virtual file system, or in another mount than `own_mount` (if given). A
/// skipped file is always a mount point, because the walk does not enter skipped directories. The sink gets:
///
/// * for a skipped directory: the directory, without its entries
/// * for a regular file in another mount: only its name, through `add_mount_point`
/// * for any other skipped file: nothing
fn add_file(
    sink: &mut impl FileSink,
    file: FileHandle,
    name: PathBuf,
    own_mount: Option<u64>,
) -> Result<Option<OpenDirectory>, CopyError> {
    let convert_error = |error: io::Error| match error.kind() {
        // Only writing to the archive fails like this.
        io::ErrorKind::BrokenPipe => CopyError::Write(Arc::new(error)),
        _ => CopyError::file(name.as_os_str().as_bytes(), error),
    };
    let is_other_mount = own_mount.is_some_and(|own_mount| file.mount_id() != Ok(own_mount));
    let is_skipped = file.is_virtual() || is_other_mount;
    if is_skipped && !file.metadata().is_dir() {
        if is_other_mount && file.metadata().is_file() {
            sink.add_mount_point(&name).map_err(convert_error)?;
        }
        return Ok(None);
    }
    sink.add(&file, &name).map_err(convert_error)?;
    if is_skipped || !file.metadata().is_dir() {
        return Ok(None);
    }
    let remaining = file.list_names().map_err(convert_error)?.into_iter();
    Ok(Some(OpenDirectory { directory: file, name, remaining }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn names_in_an_archive_begin_with_the_given_name() {
        let directory = tempfile::tempdir().unwrap();
        // This name does not fit into a header.
        let long = "n".repeat(150);
        fs::write(directory.path().join(&long), "x").unwrap();
        fs::hard_link(directory.path().join(&long), directory.path().join("z")).unwrap();
        for (name, start) in [("./", ""), (".", "./"), ("/", "/"), ("etc", "etc/")] {
            let file = FileHandle::open_local(directory.path(), false).unwrap();
            let mut bytes = Vec::new();
            pack(file, Path::new(name), &IdMaps::default(), MountedContent::Included, &mut bytes).unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let mut names = Vec::new();
            let mut links = Vec::new();
            for entry in tar::Archive::new(&bytes[..]).entries().unwrap() {
                let entry = entry.unwrap();
                names.push(text(&entry.path_bytes()));
                links.extend(entry.link_name_bytes().map(|link| text(&link)));
            }
            assert_eq!(names, [name.to_owned(), format!("{start}{long}"), format!("{start}z")]);
            assert_eq!(links, [format!("{start}{long}")]);
        }
    }
}
