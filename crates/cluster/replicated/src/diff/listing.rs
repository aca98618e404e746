//! Lists the settings of a service for users, under their names in a Compose file.

use crate::diff::{Notation, Setting, collect_settings, split_map_entry};
use std::{collections::BTreeMap, sync::LazyLock};
use wharf_model::{HealthTest, ServiceSpec};
use wharf_units::text::{escape_value, quote_value, quote_word};

/// Settings of the default spec. Collecting them costs as much as collecting those of a service.
static DEFAULTS: LazyLock<BTreeMap<String, Setting>> =
    LazyLock::new(|| collect_settings("", &ServiceSpec::default(), Notation::Plain));

/// Returns the values of all settings that differ from their defaults, by the name of the setting.
#[must_use]
pub fn list_settings(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    // Without a stack, volumes, networks and secrets keep their full names, which other commands need.
    let mut settings = collect_settings("", spec, Notation::Plain);
    let container = &spec.template.container;
    for (name, words) in [("command", &container.command), ("entrypoint", &container.entrypoint)] {
        if let Some(words) = words {
            settings.insert(name.to_owned(), Setting::List(format_command(words)));
        }
    }
    if let Some(check) = &container.healthcheck
        && let HealthTest::Exec(_) | HealthTest::Shell(_) = check.test
    {
        let words = check.test.to_words();
        settings.insert("healthcheck.test".to_owned(), Setting::List(format_command(&words)));
    }
    let mut listed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, setting) in settings {
        let default = DEFAULTS.get(&name);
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

/// Returns the lines of a command as a Compose file has them: one line with the quotes of a shell, or a list
/// if a word has several lines or invisible characters.
fn format_command(words: &[String]) -> Vec<String> {
    if words.is_empty() {
        return vec!["[]".to_owned()];
    }
    if words.iter().all(|word| is_visible(word)) {
        return vec![Vec::from_iter(words.iter().map(|word| quote_word(word))).join(" ")];
    }
    words.iter().flat_map(|word| format_item(word)).collect()
}

/// Returns the lines of an item of a YAML list.
fn format_item(word: &str) -> Vec<String> {
    let text = word.strip_suffix('\n').unwrap_or(word);
    let is_block = word.contains('\n')
        && !text.ends_with('\n')
        && text.split('\n').all(|line| is_visible(line) && !line.ends_with(' '));
    if !is_block {
        // Without quotes, a bar would begin a block.
        let item = if matches!(word, "|" | "|-") { format!("\"{word}\"") } else { quote_value(word) };
        return vec![format!("- {item}")];
    }
    let start = if text == word { "- |-" } else { "- |" };
    [start.to_owned()].into_iter().chain(text.split('\n').map(|line| format!("  {line}"))).collect()
}

fn is_visible(text: &str) -> bool {
    escape_value(text) == text
}
