//! Merges two trees by the rules of Compose. The schema (`schema/tables.rs`) assigns a rule, a [`Merge`], to
//! each key. Before the merge, short forms have been converted to long forms, and lists of `KEY=VALUE` to
//! mappings.
//!
//! `base` is always the earlier value, and `over` the later value, which has precedence.

use std::collections::BTreeSet;

use crate::schema::{Kind, Merge, ROOT, SERVICE, Shape};
use crate::tree::{Entry, Map, MergeTag, Node, Value};

/// Merges a file over an earlier file.
pub(crate) fn merge_files(base: Map, over: Map) -> Map {
    merge_objects(base, over, Some(&ROOT))
}

/// Merges a service over the service that it extends.
pub(crate) fn merge_services(base: Node, over: Node) -> Node {
    merge(base, over, Kind::Object(&SERVICE), Merge::Deep)
}

/// Removes the values with the tag `!reset` after all files are merged.
pub(crate) fn remove_reset_values(map: &mut Map) {
    map.retain(|_, entry| entry.value.tag != MergeTag::Reset);
    for entry in map.values_mut() {
        remove_reset_values_below(&mut entry.value);
    }
}

fn remove_reset_values_below(node: &mut Node) {
    match &mut node.value {
        Value::Map(map) => remove_reset_values(map),
        Value::List(items) => {
            for item in items {
                remove_reset_values_below(item);
            }
        }
        Value::Null | Value::Scalar(_) => {}
    }
}

/// Merges the value `over` of a later file with the value `base` of an earlier file. `kind` and `rule`
/// describe the key in the schema.
fn merge(base: Node, over: Node, kind: Kind, rule: Merge) -> Node {
    // A value with the tag `!reset` or `!override` replaces the earlier value. The result keeps the tag,
    // because after `extends` it is merged over earlier files as well. If the earlier value has the tag
    // `!reset`, only the later one counts.
    if over.tag != MergeTag::None || base.tag == MergeTag::Reset {
        return over;
    }
    if rule == Merge::Replace {
        return over;
    }
    if over.is_null() {
        return base;
    }
    let tag = base.tag;
    let pos = over.pos;
    let value = match (base.value, over.value) {
        (Value::Map(base), Value::Map(over)) => {
            // Log options belong to a driver, so the earlier options are dropped if the driver changes.
            if rule == Merge::Logging && have_different_drivers(&base, &over) {
                Value::Map(over)
            } else {
                Value::Map(merge_maps(base, over, kind))
            }
        }
        (Value::List(base), Value::List(over)) => Value::List(merge_lists(base, over, rule)),
        (_, over) => over,
    };
    Node { pos, tag, value }
}

/// Merges two mappings. `kind` says which keys they have: known ones (`Object`), names that the user chooses,
/// each for a mapping with known keys (`Named`), or any others.
fn merge_maps(base: Map, over: Map, kind: Kind) -> Map {
    match kind {
        Kind::Object(shape) | Kind::ObjectOrList(shape) => merge_objects(base, over, Some(shape)),
        Kind::Named(shape) => merge_named_objects(base, over, shape),
        Kind::Value | Kind::Free | Kind::List(_) => merge_objects(base, over, /* shape */ None),
    }
}

/// Merges two mappings key by key. For keys that are not in `shape`, the later value is used.
fn merge_objects(base: Map, over: Map, shape: Option<&'static Shape>) -> Map {
    let mut merged = base;
    for (name, entry) in over {
        let key = shape.and_then(|shape| shape.key(&name));
        let (kind, rule) = key.map_or((Kind::Value, Merge::Replace), |key| (key.kind, key.merge));
        merge_entry(&mut merged, name, entry, kind, rule);
    }
    merged
}

/// Merges two mappings whose keys the user chooses, such as `services`. Each value has the keys of `shape`.
fn merge_named_objects(base: Map, over: Map, shape: &'static Shape) -> Map {
    let mut merged = base;
    for (name, entry) in over {
        merge_entry(&mut merged, name, entry, Kind::Object(shape), Merge::Deep);
    }
    merged
}

/// Adds `entry` to `merged`, or merges it over the entry with the same name.
fn merge_entry(merged: &mut Map, name: String, mut entry: Entry, kind: Kind, rule: Merge) {
    match merged.get_mut(&name) {
        Some(existing) => {
            // The null is only a placeholder until the values are merged.
            let base = std::mem::replace(&mut existing.value, Node::new(entry.key_pos, Value::Null));
            entry.value = merge(base, entry.value, kind, rule);
            *existing = entry;
        }
        None => {
            merged.insert(name, entry);
        }
    }
}

fn have_different_drivers(base: &Map, over: &Map) -> bool {
    let driver = |map: &Map| map.get("driver").and_then(|entry| entry.value.as_text()).map(str::to_owned);
    matches!((driver(base), driver(over)), (Some(base), Some(over)) if base != over)
}

/// Appends `over` to `base`. Depending on `rule`, duplicates or replaced items are dropped.
fn merge_lists(mut base: Vec<Node>, over: Vec<Node>, rule: Merge) -> Vec<Node> {
    match rule {
        Merge::Unique => {
            let mut merged = Vec::with_capacity(base.len() + over.len());
            let mut seen = BTreeSet::new();
            for item in base.into_iter().chain(over) {
                let is_duplicate = item.as_text().is_some_and(|text| !seen.insert(text.to_owned()));
                if !is_duplicate {
                    merged.push(item);
                }
            }
            merged
        }
        Merge::Targets => replace_by_identity(base, over, get_mount_target),
        Merge::Files => replace_by_identity(base, over, get_file_target),
        Merge::Ports => replace_by_identity(base, over, get_port_identity),
        Merge::Replace | Merge::Deep | Merge::Append | Merge::Keyed | Merge::Logging => {
            base.extend(over);
            base
        }
    }
}

/// Appends `over` to `base`, without the items of `base` that have the same identity as an item of `over`.
fn replace_by_identity(
    mut base: Vec<Node>,
    over: Vec<Node>,
    identity: fn(&Node) -> Option<String>,
) -> Vec<Node> {
    let replaced: BTreeSet<String> = over.iter().filter_map(identity).collect();
    base.retain(|item| identity(item).is_none_or(|identity| !replaced.contains(&identity)));
    base.extend(over);
    base
}

/// Returns the target of a mount in the long form, or of a `tmpfs` entry.
fn get_mount_target(item: &Node) -> Option<String> {
    let target = match &item.value {
        Value::Map(map) => map.get("target")?.value.as_text()?,
        // Only entries of `tmpfs` are still text here, such as `/run:size=1m`.
        Value::Scalar(scalar) => scalar.text.split(':').next()?,
        Value::Null | Value::List(_) => return None,
    };
    Some(target.trim_end_matches('/').to_owned())
}

/// Returns the target of a secret or config in the long form.
fn get_file_target(item: &Node) -> Option<String> {
    let map = item.as_map()?;
    let get_text = |key: &str| map.get(key).and_then(|entry| entry.value.as_text());
    Some(get_text("target").or_else(|| get_text("source"))?.to_owned())
}

/// Returns the values that identify a port in the long form.
fn get_port_identity(item: &Node) -> Option<String> {
    let map = item.as_map()?;
    let get_text = |key: &str| map.get(key).and_then(|entry| entry.value.as_text());
    Some(format!(
        "{} {} {} {}",
        get_text("host_ip").unwrap_or_default(),
        get_text("target")?,
        get_text("published").unwrap_or_default(),
        get_text("protocol").unwrap_or("tcp")
    ))
}
