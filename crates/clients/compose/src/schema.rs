//! Checks the keys of Compose files against the tables of known keys in `schema/tables.rs`. Unknown keys are
//! errors that suggest a similar key. Keys that are not supported are errors, or warnings if the service also
//! works without them.

mod pre_start;
mod route;
mod tables;

use crate::report::{Pos, Report};
use crate::tree::{Node, Value as NodeValue};

pub use tables::ROOT;
pub(crate) use tables::SERVICE;

/// Prefix of extension keys, which are allowed everywhere.
const EXTENSION: &str = "x-";

/// Prefix of Wharf's extension keys. Unknown keys with this prefix are errors, because they are probably
/// misspelt.
pub(crate) const WHARF_EXTENSION: &str = "x-wharf-";

/// Keys of one kind of mapping.
pub struct Shape {
    /// Supported keys, in alphabetical order.
    pub keys: &'static [Key],
    /// Other keys of the Compose specification.
    pub unsupported: &'static [Unsupported],
}

/// Supported key.
#[derive(Clone, Copy)]
pub struct Key {
    /// Name in the file.
    pub name: &'static str,
    /// Type of the value.
    pub kind: Kind,
    pub(crate) merge: Merge,
}

/// Key of the Compose specification that is not supported.
pub struct Unsupported {
    /// Name in the file.
    pub name: &'static str,
    /// Advice that names an alternative.
    pub hint: Option<&'static str>,
    /// Set if the service works without the key.
    pub is_ignored: bool,
}

/// Type of a key's value.
#[derive(Clone, Copy)]
pub enum Kind {
    /// Value without known keys.
    Value,
    /// Mapping or list with keys that the user chooses. Handled like `Value`; the name only documents the
    /// tables.
    Free,
    /// Mapping with known keys.
    Object(&'static Shape),
    /// Mapping from names to mappings with known keys.
    Named(&'static Shape),
    /// List of mappings with known keys, which can also contain short forms.
    List(&'static Shape),
    /// One mapping with known keys, or a list of them.
    ObjectOrList(&'static Shape),
}

/// Rule for merging the values of two files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merge {
    /// Use the later value.
    Replace,
    /// Merge mappings key by key.
    Deep,
    /// Append the later list.
    Append,
    /// Append the later list without duplicates.
    Unique,
    /// Merge `KEY=VALUE` lists and mappings by key.
    Keyed,
    /// Merge ports by address, target, published port and protocol.
    Ports,
    /// Merge mounts by target.
    Targets,
    /// Merge secrets and configs by target, or by source if they have no target.
    Files,
    /// Merge the options if the driver is the same.
    Logging,
}

pub(crate) const fn key(name: &'static str, kind: Kind, merge: Merge) -> Key {
    Key { name, kind, merge }
}

/// Merges two lists of keys that are in alphabetical order, at compile time. `N` must be the sum of their
/// lengths.
const fn merge_keys<'a, const N: usize>(mut left: &'a [Key], mut right: &'a [Key]) -> [Key; N] {
    // `left[0]` only initialises the array. The loop overwrites every element.
    let mut merged = [left[0]; N];
    let mut index = 0;
    while index < N {
        let is_left_next = right.is_empty()
            || (!left.is_empty() && precedes(left[0].name.as_bytes(), right[0].name.as_bytes()));
        let list = if is_left_next { &mut left } else { &mut right };
        merged[index] = list[0];
        // Drops the first key. Constants cannot use `&list[1..]`.
        *list = list.split_at(1).1;
        index += 1;
    }
    merged
}

/// Returns `left < right`. Constants cannot use this operator for texts.
const fn precedes(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) => *a < *b || (*a == *b && precedes(left, right)),
        _ => !right.is_empty(),
    }
}

const fn unsupported_with_hint(name: &'static str, hint: &'static str) -> Unsupported {
    Unsupported { name, hint: Some(hint), is_ignored: false }
}

/// Returns a key that is ignored with a warning.
const fn ignored(name: &'static str, hint: &'static str) -> Unsupported {
    Unsupported { name, hint: Some(hint), is_ignored: true }
}

impl Shape {
    /// Returns the supported key with this name.
    pub(crate) fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    fn is_known(&self, name: &str) -> bool {
        self.key(name).is_some() || self.unsupported.iter().any(|key| key.name == name)
    }
}

/// Checks the keys of a mapping and of all mappings below it. Removes the extension keys of other programs.
pub(crate) fn check_keys(node: &mut Node, shape: &'static Shape, path: &str, report: &mut Report) {
    let Some(map) = node.as_map_mut() else { return };
    map.retain(|name, _| !is_other_extension(name) || shape.key(name).is_some());
    for (name, entry) in map.iter_mut() {
        match shape.key(name) {
            Some(key) => check_value(&mut entry.value, key.kind, &join_path(path, name), report),
            // Unsupported keys with empty values are accepted, because `docker compose config` prints some
            // keys that are not set. The exception is Swarm's `block_volume`, which takes effect by its mere
            // presence.
            None if shape.is_known(name) && is_empty_value(&entry.value) && name != "block_volume" => {}
            None => report_unknown_key(name, entry.key_pos, shape, path, report),
        }
    }
    // Invalid keys are removed, so that later steps do not have to handle them.
    map.retain(|name, _| shape.key(name).is_some());
}

fn check_value(node: &mut Node, kind: Kind, path: &str, report: &mut Report) {
    match kind {
        Kind::Value | Kind::Free => {}
        Kind::Object(shape) => check_keys(node, shape, path, report),
        Kind::ObjectOrList(shape) if node.as_map_mut().is_some() => check_keys(node, shape, path, report),
        Kind::Named(shape) => {
            let Some(entries) = node.as_map_mut() else { return };
            for (name, entry) in entries {
                check_keys(&mut entry.value, shape, &join_path(path, name), report);
            }
        }
        Kind::List(shape) | Kind::ObjectOrList(shape) => match &mut node.value {
            NodeValue::List(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    check_keys(item, shape, &format!("{path}[{index}]"), report);
                }
            }
            NodeValue::Map(_) | NodeValue::Scalar(_) | NodeValue::Null => {}
        },
    }
}

fn is_empty_value(node: &Node) -> bool {
    match &node.value {
        NodeValue::Null => true,
        NodeValue::Scalar(scalar) => matches!(scalar.text.as_str(), "" | "false" | "0"),
        NodeValue::List(items) => items.is_empty(),
        NodeValue::Map(map) => map.is_empty(),
    }
}

fn is_other_extension(name: &str) -> bool {
    name.starts_with(EXTENSION) && !name.starts_with(WHARF_EXTENSION)
}

fn report_unknown_key(name: &str, pos: Pos, shape: &'static Shape, path: &str, report: &mut Report) {
    if let Some(key) = shape.unsupported.iter().find(|key| key.name == name) {
        if key.is_ignored {
            let hint = key.hint.map(str::to_owned);
            return report.warn_about(pos, &join_path(path, name), "has no effect", hint);
        }
        let message = format!("{}: the key {name:?} is not supported", display_path(path));
        match key.hint {
            Some(hint) => report.error_hint(pos, message, hint),
            None => report.error(pos, message),
        }
        return;
    }
    let message = format!("{}: unknown key {name:?}", display_path(path));
    // Beyond the limit of errors, this one is not shown, so skip the expensive search for similar keys.
    if report.has_too_many_errors() {
        return report.error(pos, message);
    }
    match suggest_key(name, shape) {
        Some(hint) => report.error_hint(pos, message, hint),
        None => report.error(pos, message),
    }
}

/// Suggests a key: one with a similar name, or one with the same name at a deeper level.
fn suggest_key(name: &str, shape: &'static Shape) -> Option<String> {
    let keys = shape.keys.iter().map(|key| key.name);
    let unsupported = shape.unsupported.iter().map(|key| key.name);
    find_similar(name, keys.chain(unsupported))
        .map(|near| format!("did you mean {near:?}?"))
        .or_else(|| find_nested_key(name, shape).map(|path| format!("it belongs in {path}")))
}

/// Largest number of words that are compared with an unknown one. A file can declare any number of names, and
/// each comparison takes time.
const MAX_CANDIDATES: usize = 500;

/// Returns the most similar of several known words, if it is similar enough to be a suggestion.
#[must_use]
pub fn find_similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Names from files can have any length, but only a short one can be a misspelt keyword.
    if name.len() > 64 {
        return None;
    }
    let fold = |word: &str| word.to_lowercase().replace('-', "_");
    let folded = fold(name);
    known
        .take(MAX_CANDIDATES)
        .map(|known| (strsim::damerau_levenshtein(&folded, &fold(known)), known))
        // One difference is allowed for every three characters of the known word, and at least one.
        .filter(|(distance, known)| *distance <= (known.len() / 3).max(1))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

/// Returns an existing name that differs from `new` by one typing error, so that `new` was probably meant to
/// be that name. Names whose numbers differ, such as `data1` and `data2`, are different on purpose.
#[must_use]
pub fn find_misspelt<'a>(new: &str, existing: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let fold = |name: &str| name.to_lowercase().replace('-', "_");
    let digits = |name: &str| name.chars().filter(char::is_ascii_digit).collect::<String>();
    let folded = fold(new);
    let is_misspelt = |name: &&str| {
        // The comparison of lengths comes first, because it is much faster.
        name.len().abs_diff(new.len()) <= 1
            && digits(name) == digits(new)
            && strsim::damerau_levenshtein(&folded, &fold(name)) <= 1
    };
    existing.filter(|name| *name != new).find(is_misspelt)
}

/// Returns the path of a key with this name below a mapping, such as `deploy.resources.limits` for `memory`.
fn find_nested_key(name: &str, shape: &'static Shape) -> Option<String> {
    shape.keys.iter().find_map(|key| match key.kind {
        Kind::Object(inner) | Kind::ObjectOrList(inner) if inner.is_known(name) => Some(key.name.to_owned()),
        Kind::Object(inner) | Kind::ObjectOrList(inner) => {
            find_nested_key(name, inner).map(|rest| format!("{}.{rest}", key.name))
        }
        Kind::Value | Kind::Free | Kind::Named(_) | Kind::List(_) => None,
    })
}

/// Appends a key to a path.
pub(crate) fn join_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn display_path(path: &str) -> &str {
    if path.is_empty() { "top level" } else { path }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Budget, parse_documents};

    #[test]
    fn a_new_name_with_one_typing_error_is_misspelt() {
        let existing = ["blog_data", "shop_data", "cache1"];
        let find = |new| find_misspelt(new, existing.into_iter());
        for new in ["shop_daat", "shop_dta", "shop_dataa", "Shop-data", "shup_data"] {
            assert_eq!(find(new), Some("shop_data"), "{new}");
        }
        for new in ["shop_data", "shop_logs", "cache2", "shop_data2", "x"] {
            assert_eq!(find(new), None, "{new}");
        }
    }

    fn check_text(text: &str) -> Vec<String> {
        let mut report = Report::default();
        let file = report.add_file("t.yaml".into(), text);
        let mut root = parse_documents(text, file, &mut report, &Budget::new(10_000)).unwrap().remove(0);
        check_keys(&mut root, &ROOT, "", &mut report);
        let line = |d: &crate::Diagnostic| {
            format!("{}:{} {} / {}", d.line, d.column, d.message, d.hint.as_deref().unwrap_or("-"))
        };
        report.finish().iter().map(line).collect()
    }

    #[test]
    fn unknown_keys_suggest_similar_ones() {
        let found = check_text(
            "service: {}\nservices:\n  web:\n    imag: x\n    replicas: 3\n    memory: 1g\n    zzzzzz: 1\n    x-any: 1\n    deploy:\n      placement: {x-wharf-stratgy: binpack}\n",
        );
        assert_eq!(
            found,
            [
                "1:1 top level: unknown key \"service\" / did you mean \"services\"?",
                "4:5 services.web: unknown key \"imag\" / did you mean \"image\"?",
                "5:5 services.web: unknown key \"replicas\" / it belongs in deploy",
                "6:5 services.web: unknown key \"memory\" / it belongs in deploy.resources.limits",
                "7:5 services.web: unknown key \"zzzzzz\" / -",
                "10:19 services.web.deploy.placement: unknown key \"x-wharf-stratgy\" / did you mean \"x-wharf-strategy\"?",
            ]
        );
    }

    #[test]
    fn unsupported_keys_are_reported() {
        let found = check_text(
            "models: {}\nservices:\n  web:\n    image: a\n    volumes:\n      - {type: bind, bind: {selinux: z}}\njobs: {a: b}\n",
        );
        assert_eq!(
            found,
            [
                "6:29 services.web.volumes[0].bind.selinux: has no effect / label the files on nodes that use SELinux",
                "7:1 top level: the key \"jobs\" is not supported / move each job to services, with deploy.x-wharf-schedule for fixed times, or deploy.x-wharf-parameters for runs on request",
            ]
        );
    }

    #[test]
    fn user_defined_names_are_not_checked() {
        assert!(
            check_text(
                "services:\n  x-y:\n    environment: {imag: 1, x-z: 2}\n    labels: {a.b: c}\nx-all: {any: thing}\n"
            )
            .is_empty()
        );
    }

    #[test]
    fn tables_are_sorted_and_unique() {
        fn walk(shape: &'static Shape) {
            assert!(shape.keys.windows(2).all(|pair| pair[0].name < pair[1].name));
            assert!(shape.unsupported.windows(2).all(|pair| pair[0].name < pair[1].name));
            assert!(shape.unsupported.iter().all(|key| shape.key(key.name).is_none()));
            for key in shape.keys {
                if let Kind::Object(inner)
                | Kind::Named(inner)
                | Kind::List(inner)
                | Kind::ObjectOrList(inner) = key.kind
                {
                    walk(inner);
                }
            }
        }
        walk(&ROOT);
    }
}
