//! Pre-faults memory for a checkpoint or a restore while the container still runs, to shorten its pause.
//!
//! The host of a virtual machine supplies each page only at its first use, which takes longer than CRIU's own
//! work. So the agent touches as many pages as CRIU will need, and frees them just before. The kernel hands
//! out first the pages that were freed last, so CRIU gets pages that the host has supplied already.

use std::io;

use super::page_stream::page_size;

/// Number of bytes that are touched at a time. Each chunk is then marked with `MADV_FREE`, so that the kernel
/// can reclaim it instead of running out of memory.
const CHUNK_SIZE: usize = 16 << 20;

/// Pages that were used once. They are freed when this is dropped.
pub(super) struct WarmMemory {
    address: usize,
    length: usize,
}

impl WarmMemory {
    /// Maps at least this number of bytes, and writes to each page once. Blocks.
    pub(super) fn allocate(bytes: u64) -> io::Result<Self> {
        let length =
            usize::try_from(bytes.max(1)).ok().and_then(|bytes| bytes.checked_next_multiple_of(CHUNK_SIZE));
        let length = length.ok_or(io::ErrorKind::OutOfMemory)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), length, access, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let memory = WarmMemory { address: start as usize, length };
        // Huge pages are freed much faster. A failure is ignored, because small pages work, too.
        let _ = memory.advise(0, length, libc::MADV_HUGEPAGE);
        // Child processes that the agent starts meanwhile must not inherit the mapping.
        memory.advise(0, length, libc::MADV_DONTFORK)?;
        for chunk in (0..length).step_by(CHUNK_SIZE) {
            for page in (chunk..chunk + CHUNK_SIZE).step_by(page_size()) {
                // SAFETY: the byte is in the writable range that was mapped above.
                unsafe { start.cast::<u8>().add(page).write_volatile(1) };
            }
            memory.advise(chunk, CHUNK_SIZE, libc::MADV_FREE)?;
        }
        Ok(memory)
    }

    fn advise(&self, offset: usize, length: usize, advice: i32) -> io::Result<()> {
        // SAFETY: all callers name a part of this range, whose content nobody reads.
        let result = unsafe { libc::madvise((self.address + offset) as *mut libc::c_void, length, advice) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

impl Drop for WarmMemory {
    fn drop(&mut self) {
        // SAFETY: this is the range that `allocate` has got, and nothing refers to it.
        unsafe { libc::munmap(self.address as *mut libc::c_void, self.length) };
    }
}
