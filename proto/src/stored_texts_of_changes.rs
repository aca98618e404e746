//! Reads the differences and notes of plans that wait for approval since a feature level below 9. They have
//! only their texts. The state stores such a plan encrypted, so no migration can read it.

use wharf_replicated::diff::{Difference, DifferenceKind};

/// Parses a text such as `image: web:1 -> web:2`.
pub(crate) fn parse_difference(text: &str) -> Difference {
    // Users who may not read values get only the name of the setting.
    let Some((setting, change)) = text.split_once(": ") else {
        return Difference::new(text, DifferenceKind::Changed);
    };
    let create = |before: Option<&str>, after: Option<&str>| {
        Difference::between(setting, before.map(str::to_owned), after.map(str::to_owned))
    };
    if let Some(image) = change.strip_prefix("another build of ")
        && setting == "image"
    {
        Difference { kind: DifferenceKind::NewBuild, ..create(Some(image), Some(image)) }
    } else if let Some((before, after)) = change.split_once(" -> ") {
        create(Some(before), Some(after))
    } else if let Some(after) = change.strip_suffix(" added") {
        create(None, Some(after))
    } else if let Some(before) = change.strip_suffix(" removed") {
        create(Some(before), None)
    } else {
        let kind = match change {
            "added" => DifferenceKind::Added,
            "removed" => DifferenceKind::Removed,
            "new content" => DifferenceKind::NewContent,
            "every task is replaced" => DifferenceKind::Restart,
            _ => DifferenceKind::Changed,
        };
        Difference::new(setting, kind)
    }
}

/// Splits a note into its first sentence and the rest, which similar notes share.
pub(crate) fn split_note(text: &str) -> Option<(&str, &str)> {
    text.split_once(". ")
}
