//! Stops the writing of images before their disk is completely full. The agent's database and containers'
//! logs often share this disk, and must stay writable when an image is too large.

use std::fs::File;
use std::io;

use rustix::fs::fstatvfs;

/// Number of bytes written between two checks of the disk.
const CHECK_INTERVAL: u64 = 256 << 10;
/// Space to keep free, in bytes. On disks below 5 GiB, a twentieth of the disk is kept free instead.
const MAX_RESERVE: u64 = 256 << 20;

/// Counts written bytes and checks the free space at intervals.
#[derive(Debug, Default)]
pub(crate) struct DiskReserve {
    /// Number of bytes written since the last check. `None` before the first check.
    unchecked_bytes: Option<u64>,
}

impl DiskReserve {
    /// Checks the free space before `len` bytes are written to `file`. Fails like a full disk if less than
    /// the reserve is left.
    pub(crate) fn check(&mut self, file: &File, len: usize) -> io::Result<()> {
        // The disk is checked at the first write, and then after every `CHECK_INTERVAL` bytes.
        if let Some(unchecked_bytes) = &mut self.unchecked_bytes {
            *unchecked_bytes += len as u64;
            if *unchecked_bytes < CHECK_INTERVAL {
                return Ok(());
            }
        }
        self.unchecked_bytes = Some(0);
        let disk = fstatvfs(file)?;
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Some file systems report no size; there, the write itself fails when the disk is full.
        if total > 0 && free < (total / 20).min(MAX_RESERVE) {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }
}
