//! Reads the end of the proxy's access log.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use wharf_routes::control::{LOG_FILES, MAX_LOG_BYTES, PROBLEM_FIELD};

/// Largest size of the result in bytes.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// Returns the last `count` lines, oldest first, or fewer if they exceed `MAX_RESULT_BYTES`. Each line is a
/// JSON object.
pub(super) fn read_tail(directory: &Path, count: usize, only_problems: bool) -> Vec<u8> {
    // The lines are collected backwards, from the current file and then from the rotated one.
    let mut lines = Vec::new();
    let mut size = 0;
    for name in LOG_FILES {
        if lines.len() >= count {
            break;
        }
        let text = read_file(&directory.join(name)).unwrap_or_default();
        // A line without `}` and a line break at its end is incomplete.
        let is_selected =
            |line: &&str| line.ends_with("}\n") && (!only_problems || line.contains(PROBLEM_FIELD));
        let missing = count - lines.len();
        for line in text.split_inclusive('\n').rev().filter(is_selected).take(missing) {
            size += line.len();
            if size > MAX_RESULT_BYTES {
                break;
            }
            lines.push(line.to_owned());
        }
    }
    lines.into_iter().rev().flat_map(String::into_bytes).collect()
}

/// Reads a log file without trusting it. The directory belongs to the proxy, which faces the internet, so the
/// file may be a symbolic link, a pipe, or huge. Hence the flags and the size limit.
fn read_file(path: &Path) -> Option<String> {
    let file =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(2 * MAX_LOG_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
