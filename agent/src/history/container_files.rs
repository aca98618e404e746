//! Measures the files that containers have written outside of their volumes, and finds the directory that has
//! most of them. The measurement runs in the background, because it can take minutes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_model::ids::TaskId;
use wharf_proto::history::{MAX_DIRECTORY_BYTES, MAX_LARGEST_CONTAINERS};
use wharf_proto::v1::ContainerFiles;

use crate::worker::Worker;

/// Longest time for which a report waits for a new measurement.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A measurement is followed by a pause of this many times its duration, to leave the disk to the containers.
const PAUSE_FACTOR: u32 = 10;
/// Size below which a container is not worth naming.
const MIN_BYTES: u64 = 1 << 20;
/// Greatest depth of the directory that is named. It limits the memory of a measurement.
const MAX_DEPTH: usize = 5;

/// Last known sizes of the largest containers.
#[derive(Default)]
pub(super) struct LargestContainers {
    known: Vec<ContainerFiles>,
    is_outdated: bool,
    /// Measurement in progress. Its result includes the earliest start of the next one.
    measuring: Option<JoinHandle<(Vec<ContainerFiles>, Instant)>>,
    next_start: Option<Instant>,
}

impl LargestContainers {
    /// Returns the largest containers. They are measured again if the free space `has_changed`, or if one of
    /// them is gone, whose files a restart may have taken over.
    pub(super) async fn find(&mut self, worker: &Worker, has_changed: bool) -> Vec<ContainerFiles> {
        let is_gone = |files: &ContainerFiles| worker.assignment(TaskId(files.task)).is_none();
        self.is_outdated |= has_changed || self.known.iter().any(is_gone);
        self.known.retain(|files| !is_gone(files));
        let may_start = self.measuring.is_none() && self.next_start.is_none_or(|next| next <= Instant::now());
        // After an error, the next report tries again.
        if self.is_outdated
            && may_start
            && let Ok(directories) = worker.images().list_own_files().await
        {
            self.is_outdated = false;
            self.measuring = Some(spawn_blocking(move || {
                let start = Instant::now();
                (find_largest(&directories), Instant::now() + start.elapsed() * PAUSE_FACTOR)
            }));
        }
        if let Some(measuring) = &mut self.measuring
            && let Ok(result) = timeout(TIMEOUT, measuring).await
        {
            self.measuring = None;
            if let Ok((largest, next_start)) = result {
                self.known = largest;
                self.next_start = Some(next_start);
            }
        }
        self.known.clone()
    }

    /// Drops the sizes, which are not kept up to date while the disks have enough space.
    pub(super) fn forget(&mut self) {
        self.known.clear();
    }
}

fn find_largest(directories: &[(TaskId, PathBuf)]) -> Vec<ContainerFiles> {
    let measured = directories.iter().filter_map(|(task, directory)| measure(*task, directory));
    let mut largest = Vec::from_iter(measured.filter(|files| files.bytes >= MIN_BYTES));
    largest.sort_by_key(|files| Reverse(files.bytes));
    largest.truncate(MAX_LARGEST_CONTAINERS);
    largest
}

/// Measures the files in `root`, without following links. Returns `None` if they are gone.
fn measure(task: TaskId, root: &Path) -> Option<ContainerFiles> {
    let start = FileHandle::open_local(root, /* follow */ false).ok()?;
    let mut total = 0;
    // Bytes in and below each directory, by its path from the root.
    let mut sizes = BTreeMap::<Vec<u8>, u64>::new();
    // What was counted before an error, such as a tree that is too deep, still takes space.
    let _ = visit_tree(start, &mut |file, path| {
        // `blocks` counts units of 512 bytes on every file system.
        let bytes = file.metadata().blocks().saturating_mul(512);
        total += bytes;
        let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(end, _)| end);
        for end in slashes.take(MAX_DEPTH).take_while(|end| *end < MAX_DIRECTORY_BYTES) {
            *sizes.entry(path[..end].to_vec()).or_default() += bytes;
        }
        Ok(())
    });
    // The directories with more than half of the bytes contain each other, so the deepest comes last.
    let large = sizes.into_iter().filter(|(_, bytes)| *bytes > total / 2);
    let deepest = large.filter_map(|(path, _)| String::from_utf8(path).ok()).next_back();
    Some(ContainerFiles {
        task: task.0,
        bytes: total,
        directory: format!("/{}", deepest.unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_directory_with_most_of_the_bytes_is_named() {
        let root = tempfile::tempdir().unwrap();
        let add = |path: &str, mib: usize| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, vec![7; mib << 20]).unwrap();
            find_largest(&[(TaskId(1), root.path().to_owned())]).pop().map(|files| files.directory)
        };
        assert_eq!(add("etc/empty", 0), None);
        assert_eq!(add("var/cache/app/a/file", 2).as_deref(), Some("/var/cache/app/a"));
        add("var/cache/app/b/file", 2);
        assert_eq!(add("var/cache/app/c/file", 2).as_deref(), Some("/var/cache/app"));
        assert_eq!(add("core", 8).as_deref(), Some("/"));
    }
}
