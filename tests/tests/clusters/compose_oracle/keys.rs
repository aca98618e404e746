//! The fixed seeds have all keys of the schema, except for those in `keys.txt`. So a new key either joins the
//! comparison, or somebody writes down why it does not.

use super::projects::{FIXED_SEEDS, Project};
use serde_json::Value;
use std::{collections::BTreeSet, mem::take};

/// A test of the crate `compose` derives it from the tables of keys.
const SCHEMA: &str = include_str!("../../../../docs/compose.schema.json");
const EXCEPTIONS: &str = include_str!("keys.txt");

/// Returns the paths of the supported keys within `shape`. `*` stands for a name that the user chooses.
fn list_supported_keys(schema: &Value, shape: &Value, prefix: &str) -> Vec<String> {
    let mut keys = Vec::new();
    for (name, key) in shape["properties"].as_object().into_iter().flatten() {
        if name.starts_with("x-wharf-") || key["deprecationMessage"].is_string() {
            continue;
        }
        keys.push(format!("{prefix}{name}"));
        for (inner, step) in
            [(&key["allOf"][0], "."), (&key["items"], "."), (&key["additionalProperties"], ".*.")]
        {
            if let Some(shape) = inner["$ref"].as_str().and_then(|pointer| schema.pointer(&pointer[1..])) {
                keys.extend(list_supported_keys(schema, shape, &format!("{prefix}{name}{step}")));
            }
        }
    }
    keys
}

/// Returns the paths of the keys in YAML whose values are in flow style.
fn list_used_keys(text: &str) -> Vec<String> {
    let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with(['#', '-']))).join("\n");
    let (mut keys, mut outer) = (Vec::new(), Vec::<String>::new());
    let (mut word, mut key) = (String::new(), String::new());
    for character in lines.split('"').step_by(2).flat_map(str::chars) {
        match character {
            ':' => {
                key = take(&mut word);
                keys.push(outer.concat() + &key);
                key.push('.');
            }
            '{' | '[' => outer.push(take(&mut key)),
            '}' | ']' => drop(outer.pop()),
            ',' | ' ' | '\n' => word.clear(),
            _ => word.push(character),
        }
        if matches!(character, ',' | '}' | ']') {
            key.clear();
        }
    }
    keys
}

/// Returns whether `path` is the key `pattern`, or within it.
fn is_within(path: &str, pattern: &str) -> bool {
    let mut names = path.split('.');
    pattern.split('.').all(|wanted| names.next().is_some_and(|name| wanted == "*" || wanted == name))
}

#[test]
fn each_key_is_generated_or_has_a_reason() {
    let schema: Value = serde_json::from_str(SCHEMA).expect("the schema is JSON");
    let used =
        BTreeSet::from_iter((1..=FIXED_SEEDS).flat_map(|seed| list_used_keys(&Project::generate(seed).text)));
    let is_used = |key: &str| used.iter().any(|path| is_within(path, key));
    let lines = EXCEPTIONS.lines().filter(|line| !line.starts_with('#'));
    let exceptions =
        Vec::from_iter(lines.flat_map(|line| line.split_once(": ").expect("a reason").1.split(' ')));
    let mut missing = list_supported_keys(&schema, &schema, "");
    assert!(missing.iter().any(|key| key == "services.*.volumes.tmpfs.size"), "the schema has another form");
    missing.retain(|key| !is_used(key) && !exceptions.iter().any(|exception| is_within(key, exception)));
    assert!(missing.is_empty(), "use these keys in features.yaml, or add them to keys.txt: {missing:?}");
    let outdated = Vec::from_iter(exceptions.into_iter().filter(|key| is_used(key)));
    assert!(outdated.is_empty(), "remove these keys from keys.txt: {outdated:?}");
}
