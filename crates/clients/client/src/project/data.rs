//! Finds the *data* in a local directory that is too large or too fragile to be uploaded as a whole. Data is
//! databases and the files that Git ignores. The directory's other files are still uploaded, so that new code
//! arrives beside a large database.

use super::{
    tree::{FileTree, TreeEntry},
    write_heuristics::{is_server_file, is_sqlite_file},
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_proto::project::{MAX_MOUNT_ENTRIES, is_git_directory};

/// Returns the paths below `top` that Git ignores, and the databases. `root` is the absolute path of the
/// tree. The result contains `top` if all of it is data. Paths in `excluded` are not examined.
pub(super) fn list_data(
    tree: &dyn FileTree,
    root: &Path,
    top: &Path,
    excluded: &BTreeSet<PathBuf>,
) -> BTreeSet<PathBuf> {
    let mut data: BTreeSet<PathBuf> =
        list_ignored(&root.join(top)).iter().map(|path| top.join(path)).collect();
    let mut waiting = vec![top.to_owned()];
    let mut project_entries = 0;
    // The search stops at the limit of a mount, because more files than that cannot be uploaded anyway.
    while project_entries <= MAX_MOUNT_ENTRIES
        && let Some(path) = waiting.pop()
    {
        let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        if data.contains(&path) || excluded.contains(&path) || is_git_directory(name) {
            continue;
        }
        match tree.describe(&path) {
            Ok(TreeEntry::File { .. }) if is_sqlite_file(name) => {
                data.insert(path);
            }
            Ok(TreeEntry::Directory { .. }) => {
                let names = tree.list(&path).unwrap_or_default();
                // A file such as `PG_VERSION` shows that the whole directory belongs to a database server.
                if names.iter().filter_map(|name| name.to_str()).any(is_server_file) {
                    data.insert(path);
                } else {
                    waiting.extend(names.iter().map(|name| path.join(name)));
                    project_entries += 1;
                }
            }
            _ => project_entries += 1,
        }
    }
    data
}

/// Returns the paths in a directory that Git ignores. Returns none if the directory is not in a repository,
/// or Git is not installed.
fn list_ignored(directory: &Path) -> Vec<PathBuf> {
    let mut git = Command::new("git");
    // A repository's own configuration could otherwise make Git run any program as its fsmonitor.
    git.args(["-c", "core.fsmonitor=false", "-C"]).arg(directory);
    let find_ignored = ["ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"];
    let Ok(output) = git.args(find_ignored).output() else { return Vec::new() };
    let paths = output.stdout.split(|byte| *byte == 0).filter(|path| !path.is_empty());
    // Collecting the components removes the slash that Git appends to directories.
    paths.map(|path| Path::new(OsStr::from_bytes(path)).components().collect()).collect()
}
