//! Computes digests of the sources that are uploaded only once. With them, the cluster refuses a change of
//! such a source, which would not arrive.

use super::write_heuristics::is_server_file;
use crate::{Error, Result};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};
use wharf_proto::{
    project::{digest_chunk, is_git_directory},
    v1::{OfferedMount, StackSpec, mount, offered_mount::Content},
};

/// Number of bytes that are read at each end of a file. Each plan computes the digest, and a source may have
/// many gigabytes of models or films.
const END_BYTES: u64 = 512 << 10;

/// Adds the digests of `sources` to their offers. A source that cannot be read gets none, and neither does a
/// writable one with a database, whose local changes nobody wants to deploy.
///
/// # Errors
/// If the runtime is shutting down.
pub async fn add_data_digests(spec: &mut StackSpec, sources: &[String]) -> Result<()> {
    for source in sources {
        let Some(data) = locate_data(spec, source) else { continue };
        let computed = tokio::task::spawn_blocking(move || compute_digest(data)).await;
        let computed = computed.map_err(|error| Error::failed(format!("cannot read {source}: {error}")))?;
        let Ok(Some(digest)) = computed else { continue };
        let offers = spec.project.iter_mut().flat_map(|project| &mut project.mounts);
        for offer in offers.filter(|offer| offer.source == *source) {
            offer.digest.clone_from(&digest);
        }
    }
    Ok(())
}

/// Source on this machine.
struct LocalData {
    root: PathBuf,
    /// Paths that are uploaded only once.
    parts: Vec<PathBuf>,
    is_writable: bool,
}

fn locate_data(spec: &StackSpec, source: &str) -> Option<LocalData> {
    // The paths of a relocated project are made up, and must not be read on this machine.
    let project = spec.project.as_ref().filter(|project| !project.is_relocated)?;
    let is_data = |offer: &&OfferedMount| offer.source == source && offer.content() == Content::Data;
    let offer = project.mounts.iter().find(is_data)?;
    let find_mount = |offer: &OfferedMount| {
        let container = spec.services.get(&offer.service)?.template.as_ref()?.container.as_ref()?;
        container.mounts.iter().find(|mount| mount.target == offer.target)
    };
    let mount = find_mount(offer)?;
    let is_writable =
        project.mounts.iter().filter(is_data).filter_map(find_mount).any(|mount| !mount.read_only);
    let Some(mount::Kind::Bind(bind)) = &mount.kind else { return None };
    let root = Path::new(&bind.source).canonicalize().ok()?;
    // The other files of a partial tree arrive with each apply.
    let parts = match offer.path.as_ref().and_then(|path| project.partial_trees.get(path)) {
        Some(partial) => partial.data.iter().map(|path| root.join(path)).collect(),
        None => vec![root.clone()],
    };
    Some(LocalData { root, parts, is_writable })
}

/// Returns a digest of the names, sizes and contents in `parts`. Times do not count, because each checkout
/// has new ones.
fn compute_digest(LocalData { root, parts, is_writable }: LocalData) -> io::Result<Option<String>> {
    let mut waiting = BTreeSet::from_iter(parts);
    let mut digest = String::new();
    while let Some(location) = waiting.pop_first() {
        let metadata = fs::symlink_metadata(&location)?;
        let content = if metadata.is_dir() {
            for inner in fs::read_dir(&location)? {
                let inner = inner?;
                if is_writable && inner.file_name().to_str().is_some_and(is_server_file) {
                    return Ok(None);
                }
                if !inner.file_name().to_str().is_some_and(is_git_directory) {
                    waiting.insert(inner.path());
                }
            }
            "directory".to_owned()
        } else if metadata.is_symlink() {
            format!("link {}", digest_chunk(fs::read_link(&location)?.as_os_str().as_bytes()))
        } else if metadata.is_file() {
            format!("file {} {}", metadata.len(), digest_chunk(&read_ends(&location, metadata.len())?))
        } else {
            continue;
        };
        let name = digest_chunk(location.strip_prefix(&root).unwrap_or(&location).as_os_str().as_bytes());
        digest = digest_chunk(format!("{digest} {name} {content}").as_bytes());
    }
    Ok(Some(digest))
}

/// Returns the beginning and the end of a file, which is all of a small one.
fn read_ends(path: &Path, size: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    file.by_ref().take(END_BYTES).read_to_end(&mut bytes)?;
    file.seek(SeekFrom::Start(size.saturating_sub(END_BYTES).max(END_BYTES)))?;
    file.take(END_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}
