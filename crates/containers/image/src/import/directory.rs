//! Archives a directory reproducibly: the result depends only on the directory's content.

use std::io::Write;
use std::path::Path;

use walkdir::WalkDir;

use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::archive::writer::{Times, TreeWriter};

/// Archives everything in `root`, sorted by name. `owner` holds the user and group ID that own all files;
/// none preserves the owners.
pub(crate) fn archive(
    root: &Path,
    owner: Option<(u32, u32)>,
    times: Times,
    out: &mut impl Write,
) -> Result<(), FsError> {
    let mut writer = TreeWriter::new(out, owner, times);
    // `WalkDir` also accepts a file as its root, but an image needs a directory.
    std::fs::read_dir(root).context("read", root)?;
    for entry in WalkDir::new(root).follow_root_links(true).sort_by_file_name() {
        let entry = entry.map_err(|e| {
            let path = e.path().unwrap_or(root).to_owned();
            FsError::new("read", &path, e.into())
        })?;
        let path = entry.path();
        let name = path.strip_prefix(root).unwrap_or(path);
        let name = if name.as_os_str().is_empty() { Path::new("./") } else { name };
        // The root may be a link to a directory, and is followed. All other links are archived as links.
        let metadata = if entry.depth() == 0 { path.metadata() } else { path.symlink_metadata() };
        let metadata = metadata.context("inspect", path)?;
        writer.add(path, name, &metadata).context("archive", path)?;
    }
    writer.finish().context("archive", root)
}
