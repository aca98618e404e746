//! Paths in containers and build contexts, which have no links to follow.

/// Resolves `path` from a directory, and removes `.`, `..` and superfluous slashes. The result is relative to
/// the root, which it cannot leave. From `/app`, `../etc/./hosts` gives `etc/hosts`, and so does
/// `../../etc/hosts`.
pub fn resolve_in_root(directory: &str, path: &str) -> String {
    let start = if path.starts_with('/') { "" } else { directory };
    let mut parts = Vec::new();
    for part in start.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
