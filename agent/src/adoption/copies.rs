//! Copies volumes between Docker and Wharf in rounds. The state of a copy stays in memory between the steps,
//! so that the last round costs only the changes. A new agent starts again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_adopt::api::Volume;
use wharf_files::{if_exists, run_blocking};
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_units::format_bytes;

use super::replies::Replies;
use crate::volumes::mirror::{Replica, Scanner};
use crate::volumes::room::make_room_in;
use crate::worker::{AdoptedCopy, Worker};

/// Duration of a round that is short enough to be repeated while the sites are down.
const SHORT_ROUND: Duration = Duration::from_secs(2);
/// Time after the first round in which rounds are repeated until one is short. The scanner reads files again
/// for 30 seconds after their last change.
const SETTLING_TIME: Duration = Duration::from_secs(45);

/// Order to copy one volume.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Transfer {
    /// Name of the volume in Wharf.
    pub(super) name: String,
    pub(super) source: PathBuf,
    /// Directory for a copy that returns to Docker, whose content is replaced; `None` on the way in.
    pub(super) staging: Option<PathBuf>,
}

struct Mirror {
    transfer: Transfer,
    target: PathBuf,
    scanner: Scanner,
    replica: Replica,
    incoming: Option<AdoptedCopy>,
}

/// Unfinished copies, by the volume's name in Wharf.
pub(super) struct Copies {
    worker: Arc<Worker>,
    mirrors: Mutex<BTreeMap<String, Mirror>>,
}

impl Copies {
    pub(super) fn new(worker: Arc<Worker>) -> Self {
        Copies { worker, mirrors: Mutex::default() }
    }

    pub(super) fn has_begun(&self, name: &str) -> bool {
        self.mirrors.lock().contains_key(name)
    }

    /// Runs rounds until one is short, or no shorter one can be expected.
    pub(super) async fn converge(self: &Arc<Self>, transfers: &[Transfer], replies: &Replies) -> Result<()> {
        if transfers.is_empty() {
            return Ok(());
        }
        let mut first_end: Option<Instant> = None;
        loop {
            let start = Instant::now();
            let mut bytes = 0;
            for transfer in transfers {
                if !self.has_begun(&transfer.name) {
                    replies.note(format!("copying volume {}", transfer.name));
                }
                let (copies, order) = (self.clone(), transfer.clone());
                let copied = run_blocking(move || copies.run_round(&order)).await;
                bytes += copied.with_context(|| format!("cannot copy volume {}", transfer.name))?;
            }
            let duration = start.elapsed();
            replies.note(format!("copied {} in {:.1} s", format_bytes(bytes), duration.as_secs_f64()));
            if duration < SHORT_ROUND || first_end.get_or_insert_with(Instant::now).elapsed() > SETTLING_TIME
            {
                return Ok(());
            }
        }
    }

    /// Runs the last round, verifies the copy, and writes it to the disk. On the way in, returns the copy.
    pub(super) async fn finish(self: &Arc<Self>, transfer: &Transfer) -> Result<Option<AdoptedCopy>> {
        let (copies, order) = (self.clone(), transfer.clone());
        let finished = run_blocking(move || -> Result<_> {
            let Mirror { target, mut scanner, mut replica, incoming, .. } = copies.take(&order)?;
            let round = scanner.scan(&mut replica, /* is_last */ true)?;
            replica.finish(&round.digest)?;
            sync(&target)?;
            Ok(incoming)
        });
        finished.await.with_context(|| format!("cannot copy volume {}", transfer.name))
    }

    /// Forgets an unfinished copy, and deletes it if it was on its way in.
    pub(super) fn discard(&self, name: &str) {
        let mirror = self.mirrors.lock().remove(name);
        drop(tokio::task::spawn_blocking(move || drop(mirror)));
    }

    /// Returns the size of the changes. A copy whose round fails is discarded. Blocks.
    fn run_round(&self, transfer: &Transfer) -> Result<u64> {
        let mut mirror = self.take(transfer)?;
        let round = mirror.scanner.scan(&mut mirror.replica, /* is_last */ false)?;
        // Otherwise the last round would wait for all this data.
        sync(&mirror.target)?;
        self.mirrors.lock().insert(transfer.name.clone(), mirror);
        Ok(round.bytes)
    }

    /// Takes the copy out of the list, or begins it. Blocks.
    fn take(&self, transfer: &Transfer) -> Result<Mirror> {
        let known = self.mirrors.lock().remove(&transfer.name);
        if let Some(mirror) = known.filter(|mirror| mirror.transfer == *transfer && mirror.target.exists()) {
            return Ok(mirror);
        }
        let (target, incoming) = if let Some(staging) = &transfer.staging {
            if_exists(wharf_image::remove_tree(staging))?;
            (staging.clone(), None)
        } else {
            let incoming = self.worker.create_adopted_copy(&transfer.name)?;
            (incoming.data_dir(), Some(incoming))
        };
        let bytes = examine(&transfer.source)?.bytes;
        make_room_in(self.worker.volumes_dir(), &target, bytes)?;
        Ok(Mirror {
            transfer: transfer.clone(),
            scanner: Scanner::new(transfer.source.clone(), bytes, CancellationToken::new()),
            replica: Replica::create(target.clone())?,
            target,
            incoming,
        })
    }
}

fn sync(directory: &Path) -> Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

/// Facts about the files of a volume.
pub(super) struct Tree {
    /// Size on the disk.
    pub(super) bytes: u64,
    /// Latest modification, in seconds since the Unix epoch.
    pub(super) last_write: i64,
    /// Digest that changes with each write, because programs cannot set the ctime.
    pub(super) fingerprint: Bytes,
}

/// Reads the metadata of all files in a directory. Blocks.
pub(super) fn examine(directory: &Path) -> Result<Tree> {
    let failed = || format!("cannot read {}", directory.display());
    let (mut bytes, mut last_write, mut hasher) = (0_u64, 0_i64, blake3::Hasher::new());
    let start = FileHandle::open_local(directory, /* follow */ false).with_context(failed)?;
    let visited = visit_tree(start, &mut |file, path| {
        let metadata = file.metadata();
        bytes = bytes.saturating_add(metadata.blocks().saturating_mul(512));
        last_write = last_write.max(metadata.mtime());
        hasher.update(path).update(b"\0");
        hasher.update(&metadata.ino().to_le_bytes()).update(&metadata.len().to_le_bytes());
        hasher.update(&metadata.ctime().to_le_bytes()).update(&metadata.ctime_nsec().to_le_bytes());
        Ok(())
    });
    visited.with_context(failed)?;
    Ok(Tree { bytes, last_write, fingerprint: Bytes::copy_from_slice(hasher.finalize().as_bytes()) })
}

/// Returns a text that differs for a directory that was created in the place of another. Blocks.
pub(super) fn identify(directory: &Path) -> Result<String> {
    let metadata = fs::metadata(directory)?;
    // File systems use the number of a deleted inode again.
    let created = metadata.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    Ok(format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}

/// Returns the directory with the data of one of Docker's volumes. Fails if the data is somewhere else.
/// Blocks.
pub(super) fn locate_data(volume: &Volume) -> Result<PathBuf> {
    let name = &volume.name;
    ensure!(
        volume.is_directory(),
        "volume {name} belongs to a plugin or to a mounted file system, so it is not copied"
    );
    let path = &volume.mountpoint;
    fs::canonicalize(path).with_context(|| format!("cannot find the data of volume {name} in {path}"))
}
