//! Lists the settings of a service for users, under their names in a Compose file.

use crate::{
    diff::{Notation, Setting, collect_settings, split_map_entry},
    model::ServiceSpec,
};
use std::collections::BTreeMap;
use wharf_units::text::quote_word;

/// Returns the values of all settings that differ from their defaults, by the name of the setting.
#[must_use]
pub fn list_settings(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    // Without a stack, volumes, networks and secrets keep their full names, which other commands need.
    let mut settings = collect_settings("", spec, Notation::Plain);
    let defaults = collect_settings("", &ServiceSpec::default(), Notation::Plain);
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

/// Joins the words of a command, quoted as a shell would need them. An empty command is written as `[]`.
fn join_words(words: &[String]) -> String {
    if words.is_empty() {
        return "[]".to_owned();
    }
    Vec::from_iter(words.iter().map(|word| quote_word(word))).join(" ")
}
