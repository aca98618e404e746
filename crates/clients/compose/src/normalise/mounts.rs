//! Expands short mount forms such as `./data:/data:ro` to the long form.

use super::{FileSettings, make_absolute};
use crate::report::{Pos, Report};
use crate::tree::{Node, Value};

/// Hint for malformed short forms.
const FORM_HINT: &str = "write [source:]target[:options], such as ./conf:/etc/app:ro or data:/var/lib/app";

const WINDOWS_HINT: &str = "use a directory of the nodes, such as /srv/data, or use a volume";

/// Expands the short forms in a list of mounts, and makes the paths of bind mounts absolute. Invalid short
/// forms are reported and removed.
pub(crate) fn expand_short_forms(
    node: &mut Node,
    path: &str,
    settings: &FileSettings<'_>,
    report: &mut Report,
) {
    let Value::List(items) = &mut node.value else { return };
    items.retain_mut(|item| {
        let Some(text) = item.as_text() else { return true };
        match parse_short_form(text, item.pos) {
            Ok((long, ignored)) => {
                for option in ignored {
                    let message = format!("the option {option:?} has no effect");
                    report.warn_about(
                        item.pos,
                        path,
                        &message,
                        Some(explain_ignored_option(&option).to_owned()),
                    );
                }
                *item = long;
                true
            }
            Err((message, hint)) => {
                report.error_hint(item.pos, format!("{path}: {message}"), hint);
                false
            }
        }
    });
    resolve_bind_sources(items, path, settings, report);
}

/// Makes the sources of bind mounts absolute, and rejects Windows paths. The mounts are in the long form.
fn resolve_bind_sources(items: &mut [Node], path: &str, settings: &FileSettings<'_>, report: &mut Report) {
    for (index, item) in items.iter_mut().enumerate() {
        let Some(map) = item.as_map_mut() else { continue };
        if map.get("type").and_then(|entry| entry.value.as_text()) != Some("bind") {
            continue;
        }
        let is_explicit_rw = map.get("read_only").and_then(|entry| entry.value.as_text()) == Some("false");
        let Some(source) = map.get_mut("source") else { continue };
        let path = format!("{path}[{index}].source");
        match source.value.as_text() {
            Some(text) if is_windows_path(text) => {
                let message = format!("{path}: {text:?} is a Windows path, but nodes run Linux");
                report.error_hint(source.value.pos, message, WINDOWS_HINT);
                // Later steps report no further errors about this path.
                report.suppress(source.value.pos);
            }
            text => {
                let is_relative = text.is_some_and(|text| !text.starts_with(['/', '~']));
                make_absolute(&mut source.value, &path, settings, report);
                // Relative sources belong to the project and can be uploaded, but later steps see only
                // absolute paths. So record which sources were relative, and whether any mount of the source
                // is explicitly writable.
                if is_relative && let Some(absolute) = source.value.as_text() {
                    *report.relative_mounts.entry(absolute.to_owned()).or_default() |= is_explicit_rw;
                }
            }
        }
    }
}

/// Explains why an option is ignored.
fn explain_ignored_option(option: &str) -> &'static str {
    match option {
        "z" | "Z" => "label the files on nodes that use SELinux",
        "cached" | "delegated" | "consistent" => "it applies only to Docker Desktop",
        _ => "supported options are ro, rw, nocopy, private, rprivate, shared, rshared, slave and rslave",
    }
}

/// Returns whether a path starts with a drive letter or is a Windows pipe.
fn is_windows_path(text: &str) -> bool {
    let mut chars = text.chars();
    let has_drive = chars.next().is_some_and(|c| c.is_ascii_alphabetic()) && chars.next() == Some(':');
    (has_drive && matches!(chars.next(), None | Some('\\' | '/'))) || text.starts_with(r"\\")
}

/// Returns whether a short form has a Windows path as its source. `parts` is `text`, split at colons.
///
/// In `c:/data:/data` and `c:\data:/data`, the first colon follows a drive letter. In `d:/data:ro`, `d` is a
/// volume name.
fn has_windows_source(text: &str, parts: &[&str]) -> bool {
    let is_drive = |part: &str| part.len() == 1 && part.starts_with(|c: char| c.is_ascii_alphabetic());
    let has_drive = match parts {
        [first, path, ..] if path.starts_with('\\') => is_drive(first),
        [first, path, target, ..] if path.starts_with('/') && target.starts_with('/') => is_drive(first),
        _ => false,
    };
    has_drive || text.starts_with(r"\\")
}

/// Expands `[source:]target[:options]` to a mapping. Also returns the ignored options. An error consists of a
/// message and a hint.
fn parse_short_form(text: &str, pos: Pos) -> Result<(Node, Vec<String>), (String, &'static str)> {
    let parts: Vec<&str> = text.split(':').collect();
    if has_windows_source(text, &parts) {
        return Err((format!("{text:?} starts with a Windows path, but nodes run Linux"), WINDOWS_HINT));
    }
    let (source, target, options) = match parts.as_slice() {
        [target] => (None, *target, ""),
        [source, target] => (Some(*source), *target, ""),
        [source, target, options] => (Some(*source), *target, *options),
        _ => return Err((format!("{text:?} has more than three parts"), FORM_HINT)),
    };
    let is_bind = source.is_some_and(|source| source.starts_with(['/', '.', '~']));
    if let Some(source) = source {
        if source.is_empty() {
            return Err((format!("{text:?} has no source before the colon"), FORM_HINT));
        }
        if !is_bind && source.contains('/') {
            return Err((
                format!("{source:?} is not a valid volume name"),
                "paths start with /, ./, ../ or ~/",
            ));
        }
    }
    let parsed_options = Options::parse(options, is_bind);
    let constant = |value: &'static str| Node::text(pos, value);
    let mut keys = vec![("type", constant(if is_bind { "bind" } else { "volume" }))];
    if let Some(source) = source {
        keys.push(("source", Node::text(pos, source)));
    }
    keys.push(("target", Node::text(pos, target)));
    if let Some(read_only) = parsed_options.read_only {
        keys.push(("read_only", constant(if read_only { "true" } else { "false" })));
    }
    if let Some(propagation) = parsed_options.propagation {
        keys.push(("bind", Node::object(pos, [("propagation", Node::text(pos, propagation))])));
    }
    if parsed_options.nocopy {
        keys.push(("volume", Node::object(pos, [("nocopy", constant("true"))])));
    }
    Ok((Node::object(pos, keys), parsed_options.ignored))
}

/// Options of a short form.
#[derive(Default)]
struct Options<'a> {
    /// `None` if neither `ro` nor `rw` is given.
    read_only: Option<bool>,
    nocopy: bool,
    propagation: Option<&'a str>,
    /// Options without effect.
    ignored: Vec<String>,
}

impl<'a> Options<'a> {
    fn parse(text: &'a str, is_bind: bool) -> Self {
        let mut options = Options::default();
        for option in text.split(',').filter(|option| !option.is_empty()) {
            match option {
                "ro" => options.read_only = Some(true),
                "rw" => options.read_only = Some(false),
                "nocopy" if !is_bind => options.nocopy = true,
                "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" if is_bind => {
                    options.propagation = Some(option);
                }
                _ => options.ignored.push(option.to_owned()),
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_expanded(text: &str) -> Result<String, String> {
        let (long, ignored) = parse_short_form(text, Pos::UNKNOWN).map_err(|(message, _)| message)?;
        let line: Vec<String> = long
            .as_map()
            .unwrap()
            .iter()
            .map(|(key, entry)| format!("{key}={}", entry.value.as_text().unwrap_or("{}")))
            .collect();
        let ignored = ignored.iter().map(|option| format!("({option})"));
        Ok(line.into_iter().chain(ignored).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn short_forms_are_expanded() {
        let cases = [
            ("/data", "type=volume target=/data"),
            ("db:/data", "type=volume source=db target=/data"),
            ("./a:/b:ro", "type=bind source=./a target=/b read_only=true"),
            ("~/a:/b", "type=bind source=~/a target=/b"),
            ("/a:/b:rw,rslave", "type=bind source=/a target=/b read_only=false bind={}"),
            ("db:/data:nocopy", "type=volume source=db target=/data volume={}"),
            ("./a:/b:cached", "type=bind source=./a target=/b (cached)"),
            ("/a:/b:ro,z", "type=bind source=/a target=/b read_only=true (z)"),
            ("./a:/b:nocopy", "type=bind source=./a target=/b (nocopy)"),
            ("db:/data:rshared,x", "type=volume source=db target=/data (rshared) (x)"),
            ("d:/data:ro", "type=volume source=d target=/data read_only=true"),
        ];
        for (text, expected) in cases {
            assert_eq!(format_expanded(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn malformed_short_forms_are_rejected() {
        let cases = [
            (":/b", "no source"),
            ("a/b:/c", "not a valid volume name"),
            ("a:/b:ro:x", "more than three parts"),
            (r"C:\Users\me\data:/data", "a Windows path"),
            ("c:/Users/me:/data:ro", "a Windows path"),
            (r"\\.\pipe\docker_engine:/x", "a Windows path"),
        ];
        for (text, part) in cases {
            let message = format_expanded(text).unwrap_err();
            assert!(message.contains(part), "{text}: {message}");
        }
    }
}
