//! Searches the proxy's access log.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use wharf_proto::proxy_log::{LoggedRequest, RequestFilter};
use wharf_proto::v1::ReadProxyLogRequest;
use wharf_routes::control::{LOG_FILES, MAX_LOG_BYTES};

/// Size in bytes at which the next part of the result begins.
const PART_BYTES: usize = 2 << 20;

/// Returns the lines of the latest matching requests, oldest first, in at least one part. Each line is a JSON
/// object.
pub(super) fn search(directory: &Path, request: &ReadProxyLogRequest) -> Vec<Vec<u8>> {
    let files = LOG_FILES.map(|name| read_file(&directory.join(name)).unwrap_or_default());
    // A line without `}` and a line break at its end is incomplete.
    let lines = files.iter().rev().flat_map(|text| text.split_inclusive('\n'));
    let mut lines = Vec::from_iter(lines.filter(|line| line.ends_with("}\n")));
    // Requests are logged when they end, but each line begins with the time of the start.
    lines.sort_unstable();
    let filter = RequestFilter::new(request);
    let is_selected =
        |line: &&str| serde_json::from_str::<LoggedRequest>(line).is_ok_and(|logged| filter.selects(&logged));
    let selected = Vec::from_iter(lines.into_iter().rev().filter(is_selected).take(request.tail as usize));
    let mut parts = Vec::new();
    let mut part = Vec::new();
    for line in selected.into_iter().rev() {
        if part.len() >= PART_BYTES {
            parts.push(std::mem::take(&mut part));
        }
        part.extend_from_slice(line.as_bytes());
    }
    parts.push(part);
    parts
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn the_access_log_of_level_10_names_tasks() {
        let node = StoredNode::unpack(10);
        let is_found = |name: &str| {
            let request = ReadProxyLogRequest {
                tail: 1,
                names: vec![name.to_owned()],
                ..ReadProxyLogRequest::default()
            };
            !search(&node.find("data/proxy"), &request).concat().is_empty()
        };
        assert!(is_found("shop/web.1") && !is_found("shop/web.2"));
    }
}
