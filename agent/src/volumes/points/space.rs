//! The disk space that a point needs, and that it leaves.

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use wharf_image::rootfs::file_copy::CopyError;
use wharf_proto::v1::{EstimatePoint, PointEstimate};
use wharf_units::format_bytes;

use super::PointError;
use super::content::count_bytes;
use super::copies::Copies;
use super::live::Live;
use super::store::Store;
use crate::tasks::task::to_timestamp;
use crate::volumes::mirror::Version;
use crate::volumes::room::{make_room, measure_disk, measure_expendable};

/// Largest space that a point keeps for its return, apart from that for its number of files.
const MAX_RETURN_RESERVE: u64 = 32 << 20;
/// Space that a return needs for each file, in its manifests.
const RETURN_BYTES_PER_FILE: u64 = 512;

/// Returns the bytes that copies may take without anything giving way.
pub(super) fn measure_room(volumes: &Path) -> io::Result<u64> {
    let (free, reserve) = measure_disk(volumes)?;
    Ok(free.saturating_sub(reserve))
}

/// Returns the space that a point with this number of files keeps for its return.
pub(super) fn choose_return_reserve(volumes: &Path, files: usize) -> io::Result<u64> {
    let (_, reserve) = measure_disk(volumes)?;
    Ok((reserve / 2).min(MAX_RETURN_RESERVE) + files as u64 * RETURN_BYTES_PER_FILE)
}

/// Makes room for copies of `bytes`, and for `spare` bytes beside the disk's reserve.
pub(super) fn claim_room(volumes: &Path, bytes: u64, spare: u64) -> io::Result<()> {
    let Err(error) = make_room(volumes, bytes.saturating_add(spare)) else { return Ok(()) };
    let (free, reserve) = measure_disk(volumes)?;
    let reserve = reserve.saturating_add(spare);
    match bytes.saturating_add(reserve).saturating_sub(free) {
        0 => Err(error),
        missing => {
            let missing = missing.saturating_sub(measure_expendable(volumes)).max(1);
            Err(io::Error::other(PointError::NoRoom { missing, needed: bytes, reserve }))
        }
    }
}

/// Sizes of the live files.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) files: usize,
    pub(super) bytes: u64,
    /// Size of those that have to be copied.
    pub(super) needed_bytes: u64,
}

/// Measures the files, and opens none. `is_kept` says whether a file needs no new copy.
pub(super) fn survey(live: &Live, is_kept: &mut dyn FnMut(&Metadata) -> bool) -> io::Result<Survey> {
    let mut survey = Survey::default();
    live.list_files(&mut |file, _| {
        survey.files += 1;
        survey.bytes += count_bytes(file);
        if !live.can_clone && !is_kept(file) {
            survey.needed_bytes += count_bytes(file);
        }
    })?;
    Ok(survey)
}

/// Returns what a point would cost with all files on the node. Reads no content.
pub(crate) fn estimate(store: &Store, live: &Live, request: &EstimatePoint) -> io::Result<PointEstimate> {
    if request.size_limit > 0
        && let Some(omission) = find_omission(live, request)?
    {
        return Ok(PointEstimate { omission, ..PointEstimate::default() });
    }
    let now = to_timestamp(SystemTime::now()).0;
    let copies = Copies::load(store)?;
    let Survey { bytes, needed_bytes, .. } =
        survey(live, &mut |file| copies.find(Version::of(file)).is_some() || copies.may_have(file))?;
    let room = measure_room(&store.volumes)?;
    let shared_bytes = if request.has_repository && needed_bytes > room / 2 { needed_bytes } else { 0 };
    Ok(PointEstimate { bytes, needed_bytes, shared_bytes, now, room: Some(room), omission: String::new() })
}

/// Returns why the data is left out. Looks at no more files than the limits allow.
fn find_omission(live: &Live, limits: &EstimatePoint) -> io::Result<Option<String>> {
    let (mut bytes, mut files) = (0_u64, 0_u64);
    let mut excess = None;
    let walked = live.walk(&mut |handle, _, has_content| {
        files += 1;
        if has_content {
            File::open(handle.path())?;
            bytes = bytes.saturating_add(count_bytes(handle.metadata()));
        }
        if bytes > limits.size_limit {
            excess = Some(format!("it has more than {}", format_bytes(limits.size_limit)));
        } else if limits.file_limit > 0 && files > limits.file_limit {
            excess = Some(format!("it has more than {} files", limits.file_limit));
        }
        // Only an error ends the walk.
        if excess.is_some() { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    });
    match walked {
        Err(error) if excess.is_none() => describe_read_error(live, error).map(Some),
        _ => Ok(excess),
    }
}

/// Fails with `error`, unless it concerns a file of the data.
fn describe_read_error(live: &Live, error: io::Error) -> io::Result<String> {
    let is_of_data = error.kind() == io::ErrorKind::PermissionDenied
        || error.get_ref().and_then(|inner| inner.downcast_ref::<CopyError>()).is_some();
    if is_of_data && !live.cancelled.is_cancelled() {
        Ok(format!("it cannot be read: {error}"))
    } else {
        Err(error)
    }
}
