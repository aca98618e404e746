//! Reduces the memory usage of the shim. It matters because a node has one shim per container.

use std::fs;
use std::io;

/// Unmaps pages of programs and libraries that were only needed to create the container. The kernel maps them
/// again from the page cache when they are accessed.
pub(crate) fn release_file_pages() -> io::Result<()> {
    for (start, end) in find_unmodified_file_mappings(&fs::read_to_string("/proc/self/smaps")?) {
        // SAFETY: the range is a read-only file mapping of this process that was never written to. Its pages
        // have the same content when they are mapped again.
        let result = unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
        nix::Error::result(result)?;
    }
    Ok(())
}

/// Returns the ranges of read-only file mappings that were never written to. In `smaps`, each mapping begins
/// with a line `START-END PERMISSIONS OFFSET DEVICE INODE PATH`. Lines such as `Anonymous: 0 kB` follow, with
/// the size of the pages that differ from the file.
fn find_unmodified_file_mappings(smaps: &str) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    // Range of the mapping that the current lines describe, if it is a read-only mapping of a file.
    let mut candidate = None;
    for line in smaps.lines() {
        match line.split_once(char::is_whitespace) {
            Some(("Anonymous:", size)) if size.trim() == "0 kB" => {
                if let Some(range) = candidate.take() {
                    found.push(range);
                }
            }
            // Only the first line of a mapping has a `-` in its first word.
            Some((range, rest)) if range.contains('-') => candidate = parse_read_only(range, rest),
            _ => {}
        }
    }
    found
}

/// Parses the first line of a mapping. Returns its range if it is a read-only mapping of a file.
fn parse_read_only(range: &str, rest: &str) -> Option<(usize, usize)> {
    let mut fields = rest.split_ascii_whitespace();
    let permissions = fields.next()?;
    // Skips the offset, the device and the inode.
    let path = fields.nth(3)?;
    let (start, end) = range.split_once('-')?;
    let address = |text| usize::from_str_radix(text, 16).ok();
    (matches!(permissions, "r-xp" | "r--p") && path.starts_with('/'))
        .then_some((address(start)?, address(end)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unmodified_file_mappings_are_released() {
        let mapping = |head: &str, anonymous: &str| {
            format!("{head}\nSize: 4 kB\nAnonymous:      {anonymous} kB\nVmFlags: rd mr\n")
        };
        let smaps = [
            mapping("1000-2000 r--p 00000000 fe:00 77 /bin/x", "0"),
            mapping("2000-5000 r-xp 00001000 fe:00 77      /bin/x (deleted)", "0"),
            mapping("5000-6000 r--p 00004000 fe:00 77 /bin/x", "4"),
            mapping("6000-7000 rw-p 00005000 fe:00 77 /bin/x", "0"),
            mapping("7000-8000 r-xp 00000000 00:00 0  [vdso]", "0"),
            mapping("8000-9000 r--p 00000000 00:00 0", "0"),
        ];
        assert_eq!(find_unmodified_file_mappings(&smaps.concat()), [(0x1000, 0x2000), (0x2000, 0x5000)]);
    }

    #[test]
    fn the_program_continues_after_releasing_its_pages() {
        release_file_pages().unwrap();
        assert!(!find_unmodified_file_mappings(&fs::read_to_string("/proc/self/smaps").unwrap()).is_empty());
    }
}
