//! Lists the settings of a service for users, under their names in a Compose file.

use crate::{
    diff::{Setting, collect_settings},
    model::ServiceSpec,
};
use std::collections::BTreeMap;

/// Settings whose entries users name. They are listed as `KEY=VALUE`, also with a value that looks like a
/// default.
const MAPS: [&str; 5] = ["environment", "labels", "deploy.labels", "sysctls", "logging.options"];

/// Returns the values of all settings that differ from their defaults.
#[must_use]
pub fn list_settings(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    // Without a stack, volumes, networks and secrets keep their full names, which other commands need.
    let mut settings = collect_settings("", spec);
    let defaults = collect_settings("", &ServiceSpec::default());
    let container = &spec.template.container;
    for (name, words) in [("command", &container.command), ("entrypoint", &container.entrypoint)] {
        settings.extend(words.as_ref().map(|words| (name.to_owned(), Setting::Text(join_words(words)))));
    }
    let mut listed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    // Skip defaults and empty values, and collect the entries of each map under the map's name.
    for (name, setting) in settings {
        let default = defaults.get(&name);
        let entry = MAPS.into_iter().find_map(|map| Some((map, name.strip_prefix(map)?.strip_prefix('.')?)));
        let (name, values) = match (setting, entry) {
            (setting, _) if default == Some(&setting) => continue,
            (Setting::Text(value), Some((map, key))) => (map, vec![format!("{key}={value}")]),
            (Setting::Text(value), None)
                if default.is_none() && matches!(&*value, "" | "0" | "0s" | "false") =>
            {
                continue;
            }
            (Setting::Text(value), None) => (&*name, vec![value]),
            (Setting::List(values), _) if values.is_empty() => continue,
            (Setting::List(values), _) => (&*name, values),
            (Setting::File { location, .. }, _) => (&*name, vec![location]),
        };
        listed.entry(name.to_owned()).or_default().extend(values);
    }
    listed
}

/// Joins the words of a command as a shell would need them.
fn join_words(words: &[String]) -> String {
    let is_plain = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./:=,@%+".contains(c))
    };
    let quote = |word: &String| {
        if is_plain(word) { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    if words.is_empty() { "[]".to_owned() } else { words.iter().map(quote).collect::<Vec<_>>().join(" ") }
}
