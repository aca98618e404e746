//! Names of anonymous volumes. As in Compose, each one belongs to a slot and is kept across restarts and
//! updates.

use super::compose;
use std::fmt::Write;

/// Returns the name of the anonymous volume that a service has at `target`, such as
/// `shop_db_var_lib-{{.Task.Slot}}` for `/var/lib`. The cluster expands the placeholder for the slot.
///
/// Returns `None` for a job. Each of its tasks starts with an empty volume without a name, which is deleted
/// with the task.
pub(super) fn volume_name(
    project: &compose::Project,
    service: &compose::Service,
    target: &str,
) -> Option<String> {
    let is_kept =
        matches!(service.deploy.mode, compose::DeployMode::Replicated | compose::DeployMode::Global);
    is_kept.then(|| format!("{}_{}_{}-{{{{.Task.Slot}}}}", project.name, service.name, encode_path(target)))
}

/// Encodes a path for use in a name: `/` becomes `_`, and characters other than letters, digits and `-`
/// become `.XX`. Different paths have different results.
fn encode_path(target: &str) -> String {
    let parts = target.split('/').filter(|part| !part.is_empty() && *part != ".");
    let mut text = String::new();
    for (number, part) in parts.enumerate() {
        if number > 0 {
            text.push('_');
        }
        for byte in part.bytes() {
            if byte.is_ascii_alphanumeric() || byte == b'-' {
                text.push(char::from(byte));
            } else {
                // Writing to a string cannot fail.
                let _ = write!(text, ".{byte:02x}");
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_paths_have_different_names() {
        for (target, expected) in [
            ("/data", "data"),
            ("//var/lib/./mysql/", "var_lib_mysql"),
            ("/a/b_c", "a_b.5fc"),
            ("/a.b", "a.2eb"),
        ] {
            assert_eq!(encode_path(target), expected);
        }
    }
}
