//! Size of the file of a *store*, the btrfs with the data of replicated volumes. All functions block.
//!
//! ```text
//! 0                        end        end + headroom                             size
//! | chunks of btrfs        | headroom | hole: the spare space of the node's disk |
//! |<---- reserved on the disk ------->|
//! ```
//!
//! The btrfs is as large as the node's disk allows, so containers see the space of a plain volume. A write to
//! the hole that found the disk full would make btrfs read-only. So the disk's space is reserved ahead of the
//! chunks, and the btrfs shrinks while others fill the disk. A full disk is then an ordinary error of the
//! container's write.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use wharf_files::parent;

use super::store::{FIRST_SIZE, count_spare_bytes, run};

/// Bounds of the space behind the last chunk that is reserved on the node's disk. It takes the writes until
/// the next adjustment, if others have filled the disk. The lower one has room for a new chunk of metadata.
const MIN_HEADROOM: u64 = 128 << 20;
const MAX_HEADROOM: u64 = 512 << 20;
/// The size is a multiple of this number.
const STEP: u64 = 16 << 20;
/// Largest hole. A file on ext4 has at most 16 TiB.
const MAX_HOLE: u64 = 4 << 40;
/// Largest range of one `fallocate`. XFS wants free space even for a range that is allocated already.
const PIECE: u64 = 128 << 20;
/// Loss of the file's blocks that shows a trim. The disk's own metadata for the file varies by less.
const MIN_TRIM: u64 = 1 << 20;
/// Unused space is returned to the disk when there has been this much of it for this time.
const MIN_SURPLUS: u64 = 1 << 30;
const SURPLUS_TIME: Duration = Duration::from_secs(60);

/// `struct btrfs_ioctl_dev_info_args` of `linux/btrfs.h`.
#[repr(C)]
struct DeviceInfo {
    id: u64,
    uuid: [u8; 16],
    /// Bytes of the device that btrfs has allocated to chunks.
    assigned: u64,
    size: u64,
    rest: [u8; 4056],
}

/// `struct btrfs_ioctl_search_args` of `linux/btrfs.h`. Each pair has a minimum and a maximum.
#[repr(C)]
struct TreeSearch {
    tree: u64,
    objects: [u64; 2],
    offsets: [u64; 2],
    transactions: [u64; 2],
    types: [u32; 2],
    count: u32,
    unused: [u32; 9],
    items: [u64; 499],
}

const DEV_INFO: libc::Ioctl = libc::_IOWR::<DeviceInfo>(0x94, 30);
const TREE_SEARCH: libc::Ioctl = libc::_IOWR::<TreeSearch>(0x94, 17);
/// Id of the only device of a store.
const DEVICE: u64 = 1;
const DEVICE_TREE: u64 = 4;
const DEVICE_EXTENT: u32 = 204;
/// Upper bound of the length of a chunk on one device.
const MAX_CHUNK: u64 = 10 << 30;

/// Present sizes of a store in bytes.
#[derive(Clone, Copy)]
struct Layout {
    /// Size of the btrfs.
    size: u64,
    /// End of its last chunk.
    end: u64,
    /// Space that the file takes on the node's disk.
    held: u64,
    /// Further space that it may take there.
    spare: u64,
}

impl Layout {
    fn read(image: &File, root: &Path) -> io::Result<Self> {
        let mut info = DeviceInfo { id: DEVICE, uuid: [0; 16], assigned: 0, size: 0, rest: [0; 4056] };
        let directory = File::open(root)?;
        // SAFETY: `info` has the layout that this command reads and writes.
        if unsafe { libc::ioctl(directory.as_raw_fd(), DEV_INFO, &raw mut info) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Layout {
            size: info.size,
            end: find_end(&directory, info.assigned)?,
            held: count_held_bytes(image)?,
            spare: count_spare_bytes(parent(root))?.min(MAX_HOLE),
        })
    }

    /// Returns the size up to which the node's disk can store every write.
    fn find_capacity(self) -> u64 {
        (self.held + self.spare) / STEP * STEP
    }

    /// Returns the length to reserve. The volumes cannot write more than their `size_limit` at once.
    fn choose_reservation(self, size_limit: Option<u64>) -> u64 {
        let headroom = size_limit.unwrap_or(MAX_HEADROOM).clamp(MIN_HEADROOM, MAX_HEADROOM);
        (self.end + headroom).next_multiple_of(STEP).max(FIRST_SIZE)
    }

    /// Returns a new size for the btrfs, unless the present size is close enough. The tolerance vanishes as
    /// the disk fills. No chunk is cut off, because btrfs would have to move it.
    fn choose_size(self) -> Option<u64> {
        let wanted = self.find_capacity().max(self.end).max(FIRST_SIZE);
        (wanted.abs_diff(self.size) > self.spare / 32).then_some(wanted)
    }
}

fn count_held_bytes(image: &File) -> io::Result<u64> {
    Ok(image.metadata()?.blocks() * 512)
}

/// Returns the end of the last chunk on the device. Deleted chunks leave gaps, so it can be far behind
/// `assigned`, the sum of their lengths.
fn find_end(root: &File, assigned: u64) -> io::Result<u64> {
    let mut end = assigned;
    let mut from = assigned.saturating_sub(MAX_CHUNK);
    loop {
        let mut search = TreeSearch {
            tree: DEVICE_TREE,
            objects: [DEVICE; 2],
            offsets: [from, u64::MAX],
            transactions: [0, u64::MAX],
            types: [DEVICE_EXTENT; 2],
            count: u32::MAX,
            unused: [0; 9],
            items: [0; 499],
        };
        // SAFETY: `search` has the layout that this command reads and writes.
        if unsafe { libc::ioctl(root.as_raw_fd(), TREE_SEARCH, &raw mut search) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // An item has ten words: a header with the offset, and a `btrfs_dev_extent` with the length.
        let Some(last) = search.items.chunks(10).take(search.count as usize).next_back() else {
            return Ok(end);
        };
        from = last[2] + u64::from_le(last[7]);
        end = end.max(from);
    }
}

/// Reservation of a mounted store on the node's disk.
#[derive(Default)]
pub(super) struct Space {
    /// Length of the beginning of the file that has no holes.
    reserved: u64,
    /// Most space that the file has taken since the reservation began at its start.
    held: u64,
    /// True if a trim may still be under way.
    is_trimmed: bool,
    /// Time since which the file has taken much more space than it needs.
    surplus_since: Option<Instant>,
}

impl Space {
    /// Fits the btrfs at `root` to the node's disk, and reserves the space that it is about to use.
    pub(super) fn adjust(
        &mut self,
        image: &Path,
        device: &Path,
        root: &Path,
        size_limit: Option<u64>,
    ) -> io::Result<()> {
        let image = File::options().write(true).open(image)?;
        let mut layout = Layout::read(&image, root)?;
        let needed = layout.choose_reservation(size_limit);
        if layout.held < needed + MIN_SURPLUS {
            self.surplus_since = None;
        } else if self.surplus_since.get_or_insert_with(Instant::now).elapsed() > SURPLUS_TIME {
            *self = Space::default();
            // Only a btrfs that durably ends before the cut is certain to have nothing behind it.
            resize(&image, device, root, needed)?;
            nix::unistd::syncfs(File::open(root)?)?;
            set_length(&image, device, needed)?;
            layout = Layout::read(&image, root)?;
        }
        // The reservation is urgent, and a resize can be slow or fail. A resize may cure its failure.
        let wanted = needed.min(layout.find_capacity());
        let reserved = self.repair(&image, layout.held, wanted.min(layout.size));
        let Some(size) = layout.choose_size() else { return reserved };
        resize(&image, device, root, size)?;
        self.reserve(&image, wanted.min(size))
    }

    /// Reserves `length` bytes, and from the start of the file if that has lost space. It now takes `held`.
    ///
    /// `fstrim` punches holes into the file, whatever the options of the mount are. A loop device can be told
    /// to refuse that, but would go on refusing it to its later users.
    fn repair(&mut self, image: &File, held: u64, length: u64) -> io::Result<()> {
        if !self.is_trimmed && held + MIN_TRIM >= self.held {
            return self.reserve(image, length);
        }
        (self.reserved, self.held, self.is_trimmed) = (0, 0, true);
        self.reserve(image, length)?;
        // A reservation can overtake the trim, and its gains then hide the holes behind it. So it is repeated
        // until it gains nothing.
        self.is_trimmed = self.held.abs_diff(held) > MIN_TRIM;
        Ok(())
    }

    fn reserve(&mut self, image: &File, length: u64) -> io::Result<()> {
        if self.reserved >= length {
            return Ok(());
        }
        while self.reserved < length {
            let piece = PIECE.min(length - self.reserved);
            fallocate(image, FallocateFlags::empty(), self.reserved, piece)?;
            self.reserved += piece;
            self.held = self.held.max(count_held_bytes(image)?);
        }
        image.sync_all()
    }
}

/// Sets the size of the btrfs. It could not be mounted after a crash if its file were shorter.
fn resize(image: &File, device: &Path, root: &Path, size: u64) -> io::Result<()> {
    set_length(image, device, size.max(image.metadata()?.len()))?;
    run("btrfs", &["filesystem", "resize", &size.to_string()], &[root]).map(drop)
}

fn set_length(image: &File, device: &Path, length: u64) -> io::Result<()> {
    image.set_len(length)?;
    image.sync_all()?;
    run("losetup", &["--set-capacity"], &[device]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_that_a_trim_leaves_behind_a_reservation_are_reserved_again() {
        const LENGTH: u64 = 16 << 20;
        let image = tempfile::tempfile().unwrap();
        let count = || count_held_bytes(&image).unwrap();
        let trim = |offset| {
            fallocate(&image, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, 4 << 20)
                .unwrap();
        };
        let mut space = Space::default();
        space.repair(&image, count(), LENGTH).unwrap();
        trim(0);
        space.repair(&image, count(), LENGTH).unwrap();
        // The trim goes on before the reservation has counted the blocks.
        trim(8 << 20);
        space.held = count();
        space.repair(&image, count(), LENGTH).unwrap();
        assert!(count() >= LENGTH, "the file takes {} bytes", count());
        space.repair(&image, count(), LENGTH).unwrap();
        assert!(!space.is_trimmed);
    }

    #[test]
    fn the_headroom_follows_the_size_limit_within_its_bounds() {
        let choose = |end: u64, limit: Option<u64>| {
            let layout = Layout { size: 1 << 30, end: end << 20, held: FIRST_SIZE, spare: 1 << 30 };
            layout.choose_reservation(limit.map(|limit| limit << 20)) >> 20
        };
        // The chunks of a store with 30 MiB of data on a disk of 1.3 GiB end at 277 MiB.
        assert_eq!(choose(277, Some(200)), 480);
        assert_eq!(choose(277, Some(4)), 416);
        assert_eq!([choose(277, Some(10_000)), choose(277, None)], [800, 800]);
        assert_eq!(choose(101, Some(4)), FIRST_SIZE >> 20, "btrfs cannot be smaller");
    }

    #[test]
    fn the_size_follows_the_disk_but_cuts_off_no_chunk() {
        const GIB: u64 = 1 << 30;
        let choose = |size, end, held, spare| Layout { size, end, held, spare }.choose_size();
        assert_eq!(choose(2 * GIB, GIB, 2 * GIB, 50 * GIB), Some(52 * GIB));
        assert_eq!(choose(52 * GIB, GIB, 2 * GIB, 49 * GIB), None);
        assert_eq!(choose(52 * GIB, GIB, 2 * GIB, 0), Some(2 * GIB));
        assert_eq!(choose(52 * GIB, 9 * GIB, 2 * GIB, GIB), Some(9 * GIB));
        assert_eq!(choose(2 * GIB, GIB, 2 * GIB, 0), None);
    }
}
