//! Chooses where the files of a copy go, by the same rules as `docker cp`. The functions in this module do
//! not access the file system.

use thiserror::Error;

/// Path given by a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyPath {
    /// Normalized path, without `.` and redundant slashes. It has `..` only at the start of a relative path.
    /// Absolute paths begin with a slash.
    pub path: Vec<u8>,
    /// The path ends with a slash: it means a directory, and a link to a directory is followed.
    pub has_trailing_slash: bool,
    /// The last part of the path is `.`, as in `/etc/.` and `/etc/./`: it means the contents of the
    /// directory.
    pub contents_only: bool,
}

impl CopyPath {
    /// Parses a path.
    #[must_use]
    pub fn new(text: &[u8]) -> Self {
        let absolute = text.starts_with(b"/");
        let mut parts: Vec<&[u8]> = Vec::new();
        for part in text.split(|b| *b == b'/') {
            match part {
                b"" | b"." => {}
                // `a/..` cancels out.
                b".." if parts.last().is_some_and(|last| *last != b"..") => {
                    parts.pop();
                }
                // `/..` is `/`. In a relative path, the next arm keeps a leading `..`.
                b".." if absolute => {}
                part => parts.push(part),
            }
        }
        let mut path = if absolute { b"/".to_vec() } else { Vec::new() };
        path.extend_from_slice(&parts.join(&b'/'));
        let last_part = text.split(|b| *b == b'/').rfind(|part| !part.is_empty());
        // A path without any name, such as `/`, can also only mean the contents.
        let contents_only = last_part == Some(b".") || parts.is_empty();
        CopyPath { path, has_trailing_slash: text.ends_with(b"/"), contents_only }
    }

    /// Returns the parent directory, with its final slash, and the file name: `/a/b` gives `/a/` and `b`.
    /// Returns `None` for `/`, `.` and `..`.
    #[must_use]
    pub fn split(&self) -> Option<(&[u8], &[u8])> {
        let name_start = self.path.iter().rposition(|b| *b == b'/').map_or(0, |slash| slash + 1);
        let (directory, name) = self.path.split_at(name_start);
        (!name.is_empty() && name != b"..").then_some((directory, name))
    }
}

/// Source of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySource {
    /// File name.
    pub name: Vec<u8>,
    /// Set if the source is a directory.
    pub is_directory: bool,
    /// Copy the contents of the directory, not the directory itself.
    pub contents_only: bool,
}

/// Type of the existing file at the target path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetKind {
    /// No file exists.
    Missing,
    /// A file that is not a directory.
    File,
    /// A directory.
    Directory,
}

/// Mapping from the names in an archive to paths below the target directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameMapping {
    /// Replaces the first component: with `new`, the name `old/a` becomes `new/a`.
    ReplaceFirst(Vec<u8>),
    /// Adds a directory before the name: with `new`, the name `a` becomes `new/a`. If the value is empty, the
    /// name stays unchanged.
    AddPrefix(Vec<u8>),
}

impl NameMapping {
    /// Maps a name in the archive.
    pub(super) fn apply(&self, path: &[u8]) -> Vec<u8> {
        let mut parts: Vec<&[u8]> =
            path.split(|b| *b == b'/').filter(|p| !matches!(*p, b"" | b".")).collect();
        match self {
            NameMapping::ReplaceFirst(name) => match parts.first_mut() {
                // A leading `..` is kept, so that `unpack` still rejects the name.
                Some(first) if *first != b".." => *first = name,
                _ => {}
            },
            NameMapping::AddPrefix(directory) if directory.is_empty() => {}
            NameMapping::AddPrefix(directory) => parts.insert(0, directory),
        }
        parts.join(&b'/')
    }
}

/// Errors for a target that cannot receive the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TargetError {
    /// A directory cannot replace a file.
    #[error("is a file and cannot be replaced by a directory")]
    DirectoryOverFile,
    /// The path ends with a slash, but is a file.
    #[error("is not a directory, but the path ends with a slash")]
    NotADirectory,
    /// The path ends with a slash, but does not exist.
    #[error("does not exist, but the path ends with a slash")]
    MissingDirectory,
}

/// Decides where the archive of `source` is unpacked. `name` is the last component of the target path, and
/// `has_trailing_slash` says whether that path ends with a slash.
///
/// Returns whether to unpack into the target itself (true) or into its parent (false), and the mapping for
/// the names in the archive. For a copy to `/dst`:
///
/// | source | `/dst` is a directory | `/dst` is missing or a file |
/// |---|---|---|
/// | `src` | becomes `/dst/src` | becomes `/dst` |
/// | `src/.` | its entries go into `/dst` | its entries go into a new `/dst` |
///
/// # Errors
/// If a directory would replace a file, or if the target path ends with a slash but will not be a directory.
pub fn resolve_target(
    source: &CopySource,
    target: TargetKind,
    has_trailing_slash: bool,
    name: &[u8],
) -> Result<(bool, NameMapping), TargetError> {
    match target {
        TargetKind::Directory if source.contents_only => Ok((true, NameMapping::AddPrefix(Vec::new()))),
        TargetKind::Directory => Ok((true, NameMapping::ReplaceFirst(source.name.clone()))),
        TargetKind::File if source.is_directory => Err(TargetError::DirectoryOverFile),
        TargetKind::File if has_trailing_slash => Err(TargetError::NotADirectory),
        TargetKind::Missing if has_trailing_slash && !source.is_directory => {
            Err(TargetError::MissingDirectory)
        }
        TargetKind::File | TargetKind::Missing if source.contents_only => {
            Ok((false, NameMapping::AddPrefix(name.to_vec())))
        }
        TargetKind::File | TargetKind::Missing => Ok((false, NameMapping::ReplaceFirst(name.to_vec()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> (String, bool, bool) {
        let parsed = CopyPath::new(text.as_bytes());
        (String::from_utf8(parsed.path).unwrap(), parsed.has_trailing_slash, parsed.contents_only)
    }

    #[test]
    fn parses_paths_like_docker() {
        assert_eq!(parse("/etc//nginx/./x/../"), ("/etc/nginx".into(), true, false));
        assert_eq!(parse("/etc/."), ("/etc".into(), false, true));
        assert_eq!(parse("/etc/./"), ("/etc".into(), true, true));
        assert_eq!(parse("etc/.//"), ("etc".into(), true, true));
        assert_eq!(parse("/etc//"), ("/etc".into(), true, false));
        assert_eq!(parse("/../../etc"), ("/etc".into(), false, false));
        assert_eq!(parse("../a/b"), ("../a/b".into(), false, false));
        assert_eq!(parse("."), (String::new(), false, true));
        assert_eq!(parse("/"), ("/".into(), true, true));
        assert_eq!(CopyPath::new(b"/etc/hosts").split(), Some((&b"/etc/"[..], &b"hosts"[..])));
        assert_eq!(CopyPath::new(b"hosts").split(), Some((&b""[..], &b"hosts"[..])));
        assert_eq!(CopyPath::new(b"/").split(), None);
        assert_eq!(CopyPath::new(b"a/../..").split(), None);
    }

    #[test]
    fn resolves_targets_like_docker() {
        let source =
            |is_directory, contents_only| CopySource { name: b"src".to_vec(), is_directory, contents_only };
        let resolve = |source: CopySource, target, has_trailing_slash| {
            super::resolve_target(&source, target, has_trailing_slash, b"dst")
        };
        let first = |name: &[u8]| NameMapping::ReplaceFirst(name.to_vec());
        let below = |name: &[u8]| NameMapping::AddPrefix(name.to_vec());
        let file = || source(false, false);
        assert_eq!(resolve(file(), TargetKind::Missing, false), Ok((false, first(b"dst"))));
        assert_eq!(resolve(file(), TargetKind::Missing, true), Err(TargetError::MissingDirectory));
        assert_eq!(resolve(file(), TargetKind::File, false), Ok((false, first(b"dst"))));
        assert_eq!(resolve(file(), TargetKind::File, true), Err(TargetError::NotADirectory));
        assert_eq!(resolve(file(), TargetKind::Directory, true), Ok((true, first(b"src"))));
        let directory = || source(true, false);
        assert_eq!(resolve(directory(), TargetKind::Missing, true), Ok((false, first(b"dst"))));
        assert_eq!(resolve(directory(), TargetKind::File, false), Err(TargetError::DirectoryOverFile));
        assert_eq!(resolve(directory(), TargetKind::Directory, false), Ok((true, first(b"src"))));
        let contents = || source(true, true);
        assert_eq!(resolve(contents(), TargetKind::Missing, false), Ok((false, below(b"dst"))));
        assert_eq!(resolve(contents(), TargetKind::Directory, false), Ok((true, below(b""))));
    }

    #[test]
    fn maps_only_the_beginning_of_names() {
        let first = NameMapping::ReplaceFirst(b"new".to_vec());
        assert_eq!(first.apply(b"./old/a/b"), b"new/a/b");
        assert_eq!(first.apply(b"old"), b"new");
        assert_eq!(first.apply(b"../x"), b"../x", "rejected when it is unpacked");
        assert_eq!(NameMapping::AddPrefix(b"new".to_vec()).apply(b"./"), b"new");
        assert_eq!(NameMapping::AddPrefix(b"new".to_vec()).apply(b"./a"), b"new/a");
        assert_eq!(NameMapping::AddPrefix(Vec::new()).apply(b"/a/./b"), b"a/b");
    }
}
