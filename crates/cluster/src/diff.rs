//! Compares two specs of a service and describes the settings that differ, for users.

mod drift;
mod settings;

pub(crate) use drift::list_changed_settings;
pub use drift::list_changes_by_hand;
pub(crate) use settings::{Setting, collect_settings};

use crate::model::{ServiceSpec, TaskTemplate};
use std::{collections::BTreeSet, fmt};
use wharf_routes::labels::LIMITED_LABEL;

/// Largest number of characters of a value that is shown in full. Of longer values only the part that differs
/// is shown.
const MAX_LENGTH: usize = 60;
/// Number of characters that are shown before the part that differs.
const CONTEXT_LENGTH: usize = 12;

/// Setting that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Name, as in a Compose file: `image`, `deploy.replicas`.
    pub setting: String,
    /// Change: `web:1 -> web:2`, `new content`.
    pub change: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.setting, self.change)
    }
}

/// Returns the settings in which two specs of a service of `stack` differ.
#[must_use]
pub fn diff_specs(stack: &str, from: &ServiceSpec, to: &ServiceSpec) -> Vec<Difference> {
    let before = collect_settings(stack, from);
    let after = collect_settings(stack, to);
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let mut found = Vec::new();
    for name in names {
        let changes = describe_changes(name, before.get(name), after.get(name));
        found.extend(changes.into_iter().map(|change| Difference { setting: name.clone(), change }));
    }
    // `wharf rollout restart` increments this counter and changes nothing else.
    if from.template.restarted != to.template.restarted {
        found.push(Difference { setting: "restart".to_owned(), change: "every task is replaced".to_owned() });
    }
    // `collect_settings` leaves out some options, so a change of only these is reported in general terms.
    if found.is_empty() && from != to {
        found.push(Difference { setting: "options".to_owned(), change: "changed".to_owned() });
    }
    found
}

/// Returns `from` with what the leader has recorded about the writing of `to`: the author, the hints for
/// rollbacks, and the mark of routes that need permits. These are in nobody's file, so they are no
/// differences for users.
#[must_use]
pub fn copy_authorship(from: &ServiceSpec, to: &ServiceSpec) -> ServiceSpec {
    let mut copy =
        ServiceSpec { author: to.author.clone(), rollback_hints: to.rollback_hints, ..from.clone() };
    copy.labels.remove(LIMITED_LABEL);
    if let Some(mark) = to.labels.get(LIMITED_LABEL) {
        copy.labels.insert(LIMITED_LABEL.to_owned(), mark.clone());
    }
    copy
}

/// Returns the settings in which two versions of a service's template differ.
#[must_use]
pub fn diff_templates(stack: &str, from: &TaskTemplate, to: &TaskTemplate) -> Vec<Difference> {
    let spec = |template: &TaskTemplate| ServiceSpec { template: template.clone(), ..ServiceSpec::default() };
    diff_specs(stack, &spec(from), &spec(to))
}

/// Describes the changes of one setting; none if both values mean the same. `None` is a missing value.
fn describe_changes(name: &str, before: Option<&Setting>, after: Option<&Setting>) -> Vec<String> {
    match (before, after) {
        (before, after) if before == after => Vec::new(),
        (
            Some(Setting::File { version, location }),
            Some(Setting::File { version: next, location: new_location }),
        ) => {
            let content = (version != next).then(|| "new content".to_owned());
            let moved = (location != new_location).then(|| format!("{location} -> {new_location}"));
            content.into_iter().chain(moved).collect()
        }
        (before, after) if is_list(before) || is_list(after) => {
            describe_list_changes(name, items(before), items(after))
        }
        (Some(Setting::Text(before)), Some(Setting::Text(after))) if name == "image" => {
            vec![describe_image_change(before, after)]
        }
        (before, after) => {
            describe_change(&format_setting(before), &format_setting(after)).into_iter().collect()
        }
    }
}

/// Describes the change of an image, without its digest. If only the digest differs, it is another build.
fn describe_image_change(before: &str, after: &str) -> String {
    let name = |image: &str| image.split_once('@').map_or(image, |(name, _)| name).to_owned();
    if name(before) == name(after) {
        format!("another build of {}", name(after))
    } else {
        format!("{} -> {}", name(before), name(after))
    }
}

fn is_list(setting: Option<&Setting>) -> bool {
    matches!(setting, Some(Setting::List(_)))
}

fn items(setting: Option<&Setting>) -> &[String] {
    match setting {
        Some(Setting::List(items)) => items,
        _ => &[],
    }
}

fn format_setting(setting: Option<&Setting>) -> String {
    match setting {
        None => String::new(),
        Some(Setting::Text(text)) => text.clone(),
        Some(Setting::List(items)) => items.join(", "),
        Some(Setting::File { location, .. }) => location.clone(),
    }
}

/// Describes which items were added to a list and removed from it.
fn describe_list_changes(name: &str, before: &[String], after: &[String]) -> Vec<String> {
    let mut removed: Vec<&String> = before.iter().filter(|item| !after.contains(item)).collect();
    let mut added: Vec<&String> = after.iter().filter(|item| !before.contains(item)).collect();
    let mut changes = Vec::new();
    if name == "ports" {
        changes = take_moved_ports(&mut removed, &mut added);
    }
    let joined = |items: &[&String]| items.iter().map(|item| item.as_str()).collect::<Vec<_>>().join(", ");
    if removed.is_empty() && added.is_empty() && changes.is_empty() {
        // Only the order or the number of repetitions differs.
        return describe_change(&before.join(", "), &after.join(", ")).into_iter().collect();
    }
    changes.extend(describe_change(&joined(&removed), &joined(&added)));
    changes
}

/// Takes the ports out of both lists that are only published on another port of the node, and describes each
/// as one change: a removed `8080:80` and an added `9090:80` become `8080 -> 9090`.
fn take_moved_ports(removed: &mut Vec<&String>, added: &mut Vec<&String>) -> Vec<String> {
    let mut changes = Vec::new();
    removed.retain(|old| {
        let Some((from, target)) = old.rsplit_once(':') else { return true };
        let is_same_target = |new: &&String| new.rsplit_once(':').is_some_and(|(_, other)| other == target);
        let Some(at) = added.iter().position(is_same_target) else { return true };
        let to = added.remove(at).rsplit_once(':').map_or("", |(to, _)| to);
        changes.push(format!("{from} -> {to}"));
        false
    });
    changes
}

/// Describes the change of a value, or returns `None` if there is none. An empty text is a missing value,
/// which equals a default such as `0` or `false`.
fn describe_change(before: &str, after: &str) -> Option<String> {
    let is_default = |text: &str| matches!(text, "" | "0" | "0s" | "false");
    match (before.is_empty(), after.is_empty()) {
        _ if before == after || (is_default(before) && is_default(after)) => None,
        (true, _) => Some(format!("{} added", shorten(after, 0))),
        (_, true) => Some(format!("{} removed", shorten(before, 0))),
        _ => {
            let common = before.chars().zip(after.chars()).take_while(|(old, new)| old == new).count();
            // Long values are shown from their first difference on.
            let from =
                if before.chars().count().max(after.chars().count()) > MAX_LENGTH { common } else { 0 };
            Some(format!("{} -> {}", shorten(before, from), shorten(after, from)))
        }
    }
}

/// Shortens `text` to the part around the character at `from`, if it is too long.
fn shorten(text: &str, from: usize) -> String {
    let skipped = from.saturating_sub(CONTEXT_LENGTH);
    let mut rest = text.chars().skip(skipped);
    let shown: String = rest.by_ref().take(MAX_LENGTH).collect();
    let before = if skipped > 0 { "…" } else { "" };
    let after = if rest.next().is_some() { "…" } else { "" };
    format!("{before}{shown}{after}")
}
