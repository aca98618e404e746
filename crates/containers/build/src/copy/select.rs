//! Finds the files that the sources of a `COPY` or `ADD` instruction refer to, and their targets: the paths
//! that they get below the destination.
//!
//! | source | target |
//! |---|---|
//! | directory `a/b` with the file `c` | `c`, because only the content of a directory is copied |
//! | file `a/b`, into a directory | `b` |
//! | file `a/b`, to a file name | empty, which means the destination itself |
//! | file `a/b` with `--parents` | `a/b` |
//! | file `a/./b/c` with `--parents` | `b/c`; the omitted part `a` is called the pivot |

use std::fs::File;
use std::io;

use anyhow::{Context, Result, bail};

use super::{HardLinks, TargetFile, TargetFiles};
use crate::context::MAX_FILES;
use crate::ignore::IgnorePatterns;
use crate::pattern;
use crate::tree::{Content, FileNode, FileTree, NodeKind};

/// Rules for selecting files.
pub(crate) struct Selection<'a> {
    /// Files to select from, such as the build context or the file system of another stage.
    pub tree: &'a FileTree<'a>,
    /// Patterns of files to omit, relative to each source.
    pub exclude: &'a IgnorePatterns,
    /// Keep the parent directories of the sources (`--parents`).
    pub keep_parents: bool,
    /// Set if the destination is a directory, because it ends in `/` or already exists.
    pub into_directory: bool,
    /// Unpack archives instead of copying them.
    pub unpack_archives: bool,
}

/// Adds the files that `source` refers to. A pattern need not match any file, but a path without wildcards
/// must exist.
pub(crate) fn add_source(
    selection: &Selection<'_>,
    source: &str,
    target_files: &mut TargetFiles,
) -> Result<()> {
    // With `--parents`, only the directories after `/./` are kept. The path before `/./` is called pivot.
    let (pivot, tail) = match source.split_once("/./") {
        Some((pivot, tail)) if selection.keep_parents => (normalise_path(pivot), tail),
        _ => (String::new(), source),
    };
    let source_path = join_path(&pivot, &normalise_path(tail));
    let paths = list_matching_paths(selection.tree, source, source_path)?;
    // Several matches cannot share one file name, so the destination is a directory then.
    let into_directory = selection.into_directory || paths.len() > 1;
    let mut links = HardLinks::default();
    for path in paths {
        // As in BuildKit, hard links between several matches of a pattern are preserved only with
        // `--parents`.
        if !selection.keep_parents {
            links = HardLinks::default();
        }
        let found = selection.tree.resolve(&path).with_context(|| source.to_owned())?;
        let (resolved_path, node) = found.with_context(|| describe_missing_source(source))?;
        let source_match = SourceMatch { selection, pivot: &pivot, path: &path };
        let added = if node.kind == NodeKind::Directory {
            source_match.add_directory(&resolved_path, node, &mut links, target_files)
        } else {
            source_match.add_file(node, into_directory, &mut links, target_files)
        };
        added.with_context(|| source.to_owned())?;
    }
    Ok(())
}

/// One path that a source matches.
struct SourceMatch<'a> {
    selection: &'a Selection<'a>,
    /// Beginning of `path` that `--parents` omits. Empty if there is none.
    pivot: &'a str,
    path: &'a str,
}

impl SourceMatch<'_> {
    /// Adds a matched directory with its content. `resolved_path` is its path without symbolic links.
    fn add_directory(
        &self,
        resolved_path: &str,
        node: FileNode,
        links: &mut HardLinks,
        target_files: &mut TargetFiles,
    ) -> io::Result<()> {
        let target = if self.selection.keep_parents {
            add_parents(self.selection, self.path, self.pivot, target_files)?;
            strip_pivot(self.path, self.pivot)
        } else {
            // The directory stands for the destination itself, so its target is empty.
            target_files.files.push(TargetFile {
                target: String::new(),
                node,
                is_source_root: true,
                link_to: None,
            });
            String::new()
        };
        let directory = SourceDirectory { selection: self.selection, path: resolved_path, target: &target };
        directory.add_content("", links, target_files)
    }

    /// Adds a match that is not a directory, as a file to copy or as an archive to unpack, unless it is
    /// excluded.
    fn add_file(
        &self,
        node: FileNode,
        into_directory: bool,
        links: &mut HardLinks,
        target_files: &mut TargetFiles,
    ) -> io::Result<()> {
        let file_name = self.path.rsplit('/').next().unwrap_or_default();
        if self.selection.exclude.excludes(file_name) {
            return Ok(());
        }
        if self.selection.unpack_archives
            && let NodeKind::File(content) = &node.kind
            && is_archive(content)?
        {
            target_files.archives.push(content.clone());
            return Ok(());
        }
        let target = if self.selection.keep_parents {
            add_parents(self.selection, self.path, self.pivot, target_files)?;
            strip_pivot(self.path, self.pivot)
        } else if into_directory {
            file_name.to_owned()
        } else {
            String::new()
        };
        target_files.files.push(links.new_file(target, node));
        Ok(())
    }
}

/// Expands the wildcards in `source_path`. `source` is the text in the Dockerfile, for errors.
fn list_matching_paths(tree: &FileTree<'_>, source: &str, source_path: String) -> Result<Vec<String>> {
    if !pattern::has_wildcards(&source_path) {
        return Ok(vec![source_path]);
    }
    let mut paths = Vec::new();
    expand_pattern(tree, "", &source_path, &mut paths).with_context(|| source.to_owned())?;
    // If all wildcards are escaped, as in `a\*`, the source is a plain name. Unlike a pattern, it must exist.
    if paths.is_empty() && !pattern::has_unescaped_wildcards(&source_path) {
        bail!(describe_missing_source(source));
    }
    Ok(paths)
}

fn describe_missing_source(source: &str) -> String {
    format!(
        "{source} does not exist; if it is in the context directory, check whether .dockerignore excludes it"
    )
}

/// Returns a path relative to the root, without `.`, `..` and empty components.
fn normalise_path(path: &str) -> String {
    wharf_units::resolve_in_root("", path)
}

fn join_path(directory: &str, name: &str) -> String {
    match (directory, name) {
        ("", name) => name.to_owned(),
        (directory, "") => directory.to_owned(),
        (directory, name) => format!("{directory}/{name}"),
    }
}

fn strip_pivot(path: &str, pivot: &str) -> String {
    path.strip_prefix(pivot).unwrap_or(path).trim_start_matches('/').to_owned()
}

/// Adds the directories between `pivot` (the part of the source before `/./`) and `path`, and `path` itself
/// if it is a directory.
fn add_parents(
    selection: &Selection<'_>,
    path: &str,
    pivot: &str,
    target_files: &mut TargetFiles,
) -> io::Result<()> {
    let relative = strip_pivot(path, pivot);
    let mut current = String::new();
    for part in relative.split('/') {
        current = join_path(&current, part);
        let found = selection.tree.resolve(&join_path(pivot, &current))?;
        if let Some((_, node)) = found
            && node.kind == NodeKind::Directory
            && !target_files.files.iter().any(|file| file.target == current)
        {
            let target = current.clone();
            target_files.files.push(TargetFile { target, node, is_source_root: false, link_to: None });
        }
    }
    Ok(())
}

/// Source directory whose content is copied.
struct SourceDirectory<'a> {
    selection: &'a Selection<'a>,
    /// Path without symbolic links.
    path: &'a str,
    /// Path relative to the destination. Empty for the destination itself.
    target: &'a str,
}

impl SourceDirectory<'_> {
    /// Adds the content of a directory. `directory` is its path relative to the source, and empty for the
    /// source itself.
    fn add_content(
        &self,
        directory: &str,
        links: &mut HardLinks,
        target_files: &mut TargetFiles,
    ) -> io::Result<()> {
        let Selection { tree, exclude, .. } = self.selection;
        for name in tree.child_names(&join_path(self.path, directory))? {
            let path = join_path(directory, &name);
            // `resolve_parents` does not follow a symbolic link in the last component, so a link is copied as
            // a link.
            let Some((_, node)) = tree.resolve_parents(&join_path(self.path, &path))? else { continue };
            let excluded = exclude.excludes(&path);
            let is_directory = node.kind == NodeKind::Directory;
            // An excluded directory is still searched if a pattern with `!` may include something below it
            // again.
            let is_skipped = excluded && !(is_directory && exclude.may_include_below(&path));
            if is_skipped {
                continue;
            }
            let index = target_files.files.len();
            if index > MAX_FILES {
                return Err(io::Error::other(format!("more than {MAX_FILES} files")));
            }
            target_files.files.push(links.new_file(join_path(self.target, &path), node));
            if is_directory {
                self.add_content(&path, links, target_files)?;
                // An excluded directory is copied only if it contains files that are not excluded.
                let has_content = target_files.files.len() > index + 1;
                if excluded && !has_content {
                    target_files.files.pop();
                }
            }
        }
        Ok(())
    }
}

/// Adds the paths below a directory that match a pattern to `found`, in sorted order. Each level of the
/// recursion handles the first component of the pattern, which is `**` (any number of directories), a literal
/// name, or a name with wildcards.
fn expand_pattern(
    tree: &FileTree<'_>,
    directory: &str,
    pattern: &str,
    found: &mut Vec<String>,
) -> io::Result<()> {
    let (part, rest) = pattern.split_once('/').map_or((pattern, None), |(part, rest)| (part, Some(rest)));
    if part == "**" {
        return expand_any_depth(tree, directory, pattern, rest, found);
    }
    let Some((resolved_path, FileNode { kind: NodeKind::Directory, .. })) = tree.resolve(directory)? else {
        return Ok(());
    };
    if !pattern::has_wildcards(part) {
        let path = join_path(directory, part);
        return match rest {
            Some(rest) => expand_pattern(tree, &path, rest, found),
            None => {
                if tree.resolve_parents(&path)?.is_some() {
                    found.push(path);
                }
                Ok(())
            }
        };
    }
    for name in tree.child_names(&resolved_path)? {
        if pattern::matches_path(part, &name) {
            let path = join_path(directory, &name);
            match rest {
                Some(rest) => expand_pattern(tree, &path, rest, found)?,
                None => found.push(path),
            }
        }
    }
    Ok(())
}

/// Handles a `pattern` that starts with `**` for `expand_pattern`. `rest` is the part after `**/`, if there
/// is one.
fn expand_any_depth(
    tree: &FileTree<'_>,
    directory: &str,
    pattern: &str,
    rest: Option<&str>,
    found: &mut Vec<String>,
) -> io::Result<()> {
    // `**` can stand for no directory at all.
    if let Some(rest) = rest {
        expand_pattern(tree, directory, rest, found)?;
    }
    // A link to a directory is not searched, because the directory can contain that link. So this uses
    // `resolve_parents`, which does not follow a link in the last component.
    let searched = tree.resolve_parents(directory)?;
    let Some((resolved_path, FileNode { kind: NodeKind::Directory, .. })) = searched else {
        return Ok(());
    };
    for name in tree.child_names(&resolved_path)? {
        let path = join_path(directory, &name);
        match rest {
            // `**` can also stand for this child and further directories, so the whole pattern applies again.
            Some(_) => expand_pattern(tree, &path, pattern, found)?,
            // A final `**` selects all children. Directories among them are copied with their content.
            None => found.push(path),
        }
    }
    found.sort();
    found.dedup();
    Ok(())
}

/// Returns whether a file is a tar archive, possibly compressed.
pub(crate) fn is_archive(content: &Content) -> io::Result<bool> {
    match content {
        Content::Text(_) => Ok(false),
        Content::File(path, _) => wharf_image::rootfs::unpack::is_archive(File::open(path)?),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the paths that the sources are copied to.
    fn select(tree: &FileTree<'_>, sources: &[&str], exclude: &str) -> Result<Vec<String>> {
        let exclude = IgnorePatterns::parse(exclude).unwrap();
        let selection = Selection {
            tree,
            exclude: &exclude,
            keep_parents: false,
            into_directory: true,
            unpack_archives: false,
        };
        let mut target_files = TargetFiles::default();
        for source in sources {
            add_source(&selection, source, &mut target_files)?;
        }
        Ok(target_files.files.into_iter().map(|file| file.target).collect())
    }

    #[test]
    fn patterns_without_matches_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["package.json", "pnpm-lock.yaml", "a*b"] {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let tree = FileTree::Directory(directory.path().to_owned());
        let sources = ["package.json", "yarn.lock*", "pnpm-lock.yaml*", "none/[a-z]?"];
        assert_eq!(select(&tree, &sources, "").unwrap(), ["package.json", "pnpm-lock.yaml"]);
        assert_eq!(select(&tree, &["*.json", "package.json"], "*.json").unwrap(), [""; 0]);
        // An escaped wildcard is part of the name, which must exist.
        assert_eq!(select(&tree, &["a\\*b"], "").unwrap(), ["a*b"]);
        for missing in ["none", "none\\*"] {
            assert!(
                select(&tree, &[missing], "").unwrap_err().to_string().contains("does not exist"),
                "{missing}"
            );
        }
    }
}
