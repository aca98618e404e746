//! Expands short device forms such as `/dev/ttyUSB0:/dev/serial:rw` to the long form.

use crate::report::{Pos, Report};
use crate::tree::{Node, Value};

/// Hint for malformed short forms.
const FORM_HINT: &str = "write path[:target][:permissions], such as /dev/ttyUSB0:/dev/serial:rw";

/// Expands the short forms in a list of devices. Invalid items are reported and removed.
pub(crate) fn expand_short_forms(node: &mut Node, path: &str, report: &mut Report) {
    let Value::List(items) = &mut node.value else { return };
    items.retain_mut(|item| {
        let Some(text) = item.as_text() else { return true };
        match parse_short_form(text, item.pos) {
            Some(long) => {
                *item = long;
                true
            }
            None => {
                report.error_hint(item.pos, format!("{path}: {text:?} is not a valid device"), FORM_HINT);
                false
            }
        }
    });
}

fn parse_short_form(text: &str, pos: Pos) -> Option<Node> {
    let are_permissions = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, access) = match parts.as_slice() {
        [source] => (*source, *source, "rwm"),
        [source, access] if are_permissions(access) => (*source, *source, *access),
        [source, target] => (*source, *target, "rwm"),
        [source, target, access] => (*source, *target, *access),
        _ => return None,
    };
    if source.is_empty() || target.is_empty() || access.is_empty() {
        return None;
    }
    let text_node = |text: &str| Node::text(pos, text);
    Some(Node::object(
        pos,
        [("source", text_node(source)), ("target", text_node(target)), ("permissions", text_node(access))],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms_are_expanded() {
        let long = |text: &str| {
            let node = parse_short_form(text, Pos::UNKNOWN)?;
            let map = node.as_map()?;
            let get_text =
                |key: &str| map.get(key).and_then(|entry| entry.value.as_text()).unwrap_or_default();
            Some(format!("{} {} {}", get_text("source"), get_text("target"), get_text("permissions")))
        };
        for (text, expected) in [
            ("/dev/snd", "/dev/snd /dev/snd rwm"),
            ("/dev/a:/dev/b", "/dev/a /dev/b rwm"),
            ("/dev/a:r", "/dev/a /dev/a r"),
            ("/dev/a:/dev/b:rw", "/dev/a /dev/b rw"),
        ] {
            assert_eq!(long(text).as_deref(), Some(expected), "{text}");
        }
        for wrong in ["", ":/dev/b", "/dev/a:", "/dev/a:/dev/b:", "a:b:c:d"] {
            assert_eq!(long(wrong), None, "{wrong}");
        }
    }
}
