//! Compose project in memory, as the cluster stores it: a list of files, their contents, and the arguments
//! with which the project was loaded. It can be edited, loaded again, or written to a directory.

mod download;

use super::{
    FileTree, Loader, TreeEntry, default_root,
    scan::{self, Chunks},
    tree,
};
use crate::{Error, ErrorKind};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};
use wharf_compose::{DEFAULT_FILE_NAMES, LoadInput};
use wharf_proto::v1::{self, ProjectEntry, ProjectLayout, ProjectListing, project_entry::Kind};

/// Mode of a file that is added to a project.
const NEW_FILE_MODE: u32 = 0o644;

/// Project as it was applied. Paths are relative to its root.
#[derive(Clone)]
pub struct StoredProject {
    /// Entries, sorted by path.
    listing: ProjectListing,
    /// Arguments with which the project was loaded, such as its root, its Compose files and its variables.
    layout: ProjectLayout,
    /// Contents of the files, in chunks by digest.
    chunks: Chunks,
}

impl StoredProject {
    /// Returns an empty project at [`default_root`], whose Compose file is still to be written.
    pub fn new(stack: &str) -> Self {
        Self::at(&default_root(stack))
    }

    pub(crate) fn at(root: &Path) -> Self {
        let layout = ProjectLayout {
            root: root.to_string_lossy().into_owned(),
            compose_files: vec![DEFAULT_FILE_NAMES[0].to_owned()],
            ..ProjectLayout::default()
        };
        StoredProject { listing: ProjectListing::from_entries([]), layout, chunks: Chunks::new() }
    }

    /// Returns the absolute path at which the project was.
    pub fn root(&self) -> &Path {
        Path::new(&self.layout.root)
    }

    /// Returns the Compose files, the main one first.
    pub fn compose_files(&self) -> &[String] {
        &self.layout.compose_files
    }

    /// Returns the directory at which the relative paths of the Compose files begin.
    pub fn directory(&self) -> &str {
        &self.layout.directory
    }

    /// Returns the variables of the client's environment that had an effect on the stack.
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.layout.variables
    }

    /// Returns the regular files with their sizes.
    pub fn files(&self) -> impl Iterator<Item = (&str, u64)> {
        let files = self.listing.entries.iter().filter(|entry| entry.kind() == Kind::File);
        files.map(|entry| (entry.path.as_str(), entry.size))
    }

    /// Returns the content of a file. Follows links within the project.
    ///
    /// # Errors
    /// If there is no such file.
    pub fn read_file(&self, path: &str) -> io::Result<Vec<u8>> {
        self.read(&self.resolve(Path::new(path))?, u64::MAX)
    }

    /// Replaces the content of a file, or adds a file to a directory.
    ///
    /// # Errors
    /// If the directory does not exist, or the path names no regular file.
    pub fn write_file(&mut self, path: &str, content: &[u8]) -> io::Result<()> {
        let path = Path::new(path);
        // A new file cannot be resolved itself, so only its directory is resolved.
        let found = match (self.resolve(path), path.parent(), path.file_name()) {
            (Err(error), Some(parent), Some(name)) if error.kind() == io::ErrorKind::NotFound => {
                self.resolve(parent)?.join(name)
            }
            (resolved, ..) => resolved?,
        };
        let path = found.to_string_lossy().into_owned();
        let position = self.find_position(&path);
        let entries = &mut self.listing.entries;
        match position {
            Ok(index) if entries[index].kind() == Kind::File => {
                entries[index] = scan::create_file(path, entries[index].mode, content, &mut self.chunks);
            }
            Ok(_) => return Err(io::Error::other("it is no regular file")),
            Err(index) => {
                entries.insert(index, scan::create_file(path, NEW_FILE_MODE, content, &mut self.chunks));
            }
        }
        Ok(())
    }

    /// Returns the arguments with which the project was loaded.
    pub fn input(&self, stack: &str) -> LoadInput {
        let locate =
            |paths: &[String]| -> Vec<PathBuf> { paths.iter().map(|path| self.root().join(path)).collect() };
        let directory: PathBuf = self.root().join(self.directory()).components().collect();
        LoadInput {
            files: locate(&self.layout.compose_files),
            project_name: Some(stack.to_owned()),
            project_dir: Some(directory.clone()),
            working_dir: directory,
            environment: self.layout.variables.clone(),
            env_files: Some(locate(&self.layout.env_files)).filter(|files| !files.is_empty()),
            profiles: self.layout.profiles.clone(),
        }
    }

    /// Returns a loader that reads only this project.
    pub fn loader(&self) -> Loader<'_> {
        Loader::confined(self, self.root())
    }

    /// Writes the project to a new directory.
    ///
    /// # Errors
    /// If the directory exists, or a file cannot be written.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        self.listing.write_to(directory, &mut |_, entry, path| {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(&self.assemble(entry))?;
            fs::set_permissions(path, Permissions::from_mode(entry.mode))
        })
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(tree::resolve(self, self.root(), &self.root().join(path))?.path)
    }

    /// Returns the index of the entry with this path, or as an error the index at which it would be inserted.
    fn find_position(&self, path: &str) -> Result<usize, usize> {
        self.listing.entries.binary_search_by(|entry| entry.path.as_str().cmp(path))
    }

    fn find_entry(&self, path: &Path) -> io::Result<&ProjectEntry> {
        let index = path.to_str().and_then(|path| self.find_position(path).ok());
        index.map(|index| &self.listing.entries[index]).ok_or_else(|| {
            let message =
                "the project has no such file; write its content into the Compose file, or use: wharf apply";
            io::Error::new(io::ErrorKind::NotFound, message)
        })
    }

    /// Returns the content of a file, joined from its chunks.
    fn assemble(&self, entry: &ProjectEntry) -> Vec<u8> {
        let chunks = entry.chunks.iter().filter_map(|digest| self.chunks.get(digest));
        chunks.map(|chunk| &chunk[..]).collect::<Vec<_>>().concat()
    }
}

impl FileTree for StoredProject {
    fn describe(&self, path: &Path) -> io::Result<TreeEntry> {
        let entry = self.find_entry(path)?;
        Ok(match entry.kind() {
            Kind::File => TreeEntry::File { mode: entry.mode, size: entry.size },
            Kind::Directory => TreeEntry::Directory { mode: entry.mode },
            Kind::Link => TreeEntry::Link(entry.link.clone().into()),
        })
    }

    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        let directory = &self.find_entry(path)?.path;
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        // The entries are sorted, so all paths with the prefix are adjacent. Direct children have no further
        // slash.
        let (Ok(start) | Err(start)) = self.find_position(&prefix);
        let inner = self.listing.entries[start..].iter().map_while(|entry| entry.path.strip_prefix(&prefix));
        Ok(inner.filter(|name| !name.is_empty() && !name.contains('/')).map(OsString::from).collect())
    }

    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let entry = self.find_entry(path)?;
        if entry.kind() != Kind::File {
            return Err(io::Error::other("it is no regular file"));
        }
        tree::read_up_to(self.assemble(entry).as_slice(), limit)
    }
}

impl TryFrom<v1::Project> for StoredProject {
    type Error = Error;

    fn try_from(project: v1::Project) -> Result<Self, Error> {
        let mut listing = project.listing.unwrap_or_default();
        listing.check().map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        let has_chunk = |(digest, size): (&str, usize)| {
            project.chunks.get(digest).is_some_and(|chunk| chunk.len() == size)
        };
        let is_complete = listing.chunks().all(has_chunk);
        match listing.layout.take() {
            Some(layout) if is_complete && layout.root.starts_with('/') => {
                Ok(StoredProject { listing, layout, chunks: project.chunks })
            }
            _ => Err(Error::new(ErrorKind::Invalid, "project: is incomplete")),
        }
    }
}

impl From<StoredProject> for v1::Project {
    fn from(project: StoredProject) -> Self {
        let listing = ProjectListing { layout: Some(project.layout), ..project.listing };
        v1::Project {
            listing: Some(listing),
            chunks: project.chunks,
            // The project does not come from the directory that its root names.
            is_relocated: true,
            ..v1::Project::default()
        }
    }
}
