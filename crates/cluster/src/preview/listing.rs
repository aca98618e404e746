//! Lists the settings of a service for users, under their names in a Compose file.

use crate::{
    diff::{Setting, collect_settings},
    model::ServiceSpec,
};
use std::collections::BTreeMap;

/// Settings that are maps with keys of the user's choice. Their entries are listed as `KEY=VALUE`, even if
/// the value is empty, 0 or false.
const MAPS: [&str; 5] = ["environment", "labels", "deploy.labels", "sysctls", "logging.options"];

/// Returns the values of all settings that differ from their defaults, by the name of the setting.
#[must_use]
pub fn list_settings(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    // Without a stack, volumes, networks and secrets keep their full names, which other commands need.
    let mut settings = collect_settings("", spec);
    let defaults = collect_settings("", &ServiceSpec::default());
    let container = &spec.template.container;
    for (name, words) in [("command", &container.command), ("entrypoint", &container.entrypoint)] {
        if let Some(words) = words {
            settings.insert(name.to_owned(), Setting::Text(join_words(words)));
        }
    }
    let mut listed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, setting) in settings {
        let default = defaults.get(&name);
        if default == Some(&setting) {
            continue;
        }
        let (listed_name, values) = match setting {
            Setting::Text(value) => match split_map_entry(&name) {
                Some((map, key)) => (map, vec![format!("{key}={value}")]),
                // The default spec lacks this setting, so a zero value is taken to be its default.
                None if default.is_none() && matches!(&*value, "" | "0" | "0s" | "false") => continue,
                None => (&*name, vec![value]),
            },
            Setting::List(values) if values.is_empty() => continue,
            Setting::List(values) => (&*name, values),
            Setting::File { location, .. } => (&*name, vec![location]),
        };
        listed.entry(listed_name.to_owned()).or_default().extend(values);
    }
    listed
}

/// Splits the name of an entry of one of the `MAPS` into the map and the key: `environment.PORT` becomes
/// `environment` and `PORT`.
fn split_map_entry(name: &str) -> Option<(&str, &str)> {
    MAPS.into_iter().find_map(|map| Some((map, name.strip_prefix(map)?.strip_prefix('.')?)))
}

/// Joins the words of a command, quoted as a shell would need them. An empty command is written as `[]`.
fn join_words(words: &[String]) -> String {
    let is_plain = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./:=,@%+".contains(c))
    };
    let quote = |word: &String| {
        if is_plain(word) { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    if words.is_empty() { "[]".to_owned() } else { words.iter().map(quote).collect::<Vec<_>>().join(" ") }
}
