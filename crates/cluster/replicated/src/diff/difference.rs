//! A difference between two specs as a value, and the text that is made from it.

use std::fmt;
use wharf_model::keywords::Keyword;
use wharf_routes::labels::ROUTE_LABEL;
use wharf_units::text::escape_value;

/// Largest number of characters of two values that are shown in full. Of longer values, only the part that
/// differs is shown.
const MAX_FULL_LENGTH: usize = 60;
/// Number of equal characters that are shown on each side of the part that differs.
const CONTEXT_LENGTH: usize = 12;
/// Largest number of characters that are shown of any value.
const MAX_LENGTH: usize = 2000;

/// Settings whose values may be passwords, with everything below them. A spec does not tell which of its
/// texts came from `.env` or `env_file`, so this lists all places where people put such variables.
const SENSITIVE_SETTINGS: [&str; 18] = [
    "annotations",
    "command",
    "conf_list",
    "deploy.labels",
    "driver_opts",
    "entrypoint",
    "environment",
    "healthcheck.test",
    "labels",
    "lifecycle.request",
    "lifecycle.summary",
    "logging.options",
    "post_start",
    "pre_start",
    "pre_stop",
    "x-cluster-spec.mount_flags",
    "x-cluster-spec.snapshot_options",
    "x-wharf-backup.repository",
];

/// Setting that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Name, as in a Compose file: `image`, `deploy.replicas`.
    pub setting: String,
    /// What happens to the setting.
    pub kind: DifferenceKind,
    /// Previous value, or the items that leave a list. `None` if there is none, or if it is hidden.
    pub before: Option<String>,
    /// New value, or the items that join a list. `None` if there is none, or if it is hidden.
    pub after: Option<String>,
    /// True if the values may be passwords.
    pub is_sensitive: bool,
}

/// What happens to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// It is new, or a list gets items.
    Added,
    /// It goes, or a list loses items.
    Removed,
    /// It gets another value.
    Changed,
    /// A secret, a config or a mounted file gets another content.
    NewContent,
    /// An image keeps its name, and gets another digest.
    NewBuild,
    /// The user has asked for new tasks.
    Restart,
}

impl Keyword for DifferenceKind {
    const DEFAULT: Option<Self> = None;
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("added", Self::Added),
        ("removed", Self::Removed),
        ("changed", Self::Changed),
        ("new-content", Self::NewContent),
        ("new-build", Self::NewBuild),
        ("restart", Self::Restart),
    ];
}

/// Values that a reader of differences gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disclosure {
    /// No values, only the names of the settings.
    Names,
    /// The values that are not sensitive.
    #[default]
    Harmless,
    /// All values.
    All,
}

impl Disclosure {
    /// Returns the disclosure for a user who has asked for all values, or has not.
    #[must_use]
    pub fn from_request(shows_values: bool) -> Self {
        if shows_values { Disclosure::All } else { Disclosure::Harmless }
    }

    /// Returns whether a value is shown.
    #[must_use]
    pub fn shows(self, is_sensitive: bool) -> bool {
        self == Disclosure::All || (self == Disclosure::Harmless && !is_sensitive)
    }
}

impl Difference {
    /// Creates a difference without values.
    #[must_use]
    pub fn new(setting: impl Into<String>, kind: DifferenceKind) -> Self {
        let setting = setting.into();
        Difference { is_sensitive: is_sensitive(&setting), setting, kind, before: None, after: None }
    }

    /// Creates the difference between two values. `None` is a missing value.
    #[must_use]
    pub fn between(setting: impl Into<String>, before: Option<String>, after: Option<String>) -> Self {
        let kind = match (&before, &after) {
            (None, Some(_)) => DifferenceKind::Added,
            (Some(_), None) => DifferenceKind::Removed,
            _ => DifferenceKind::Changed,
        };
        Difference { before, after, ..Difference::new(setting, kind) }
    }

    /// Returns the difference without the values that `disclosure` does not cover.
    #[must_use]
    pub fn disclose(self, disclosure: Disclosure) -> Self {
        if disclosure.shows(self.is_sensitive) {
            self
        } else {
            Difference { before: None, after: None, ..self }
        }
    }

    /// Describes the change without the name of the setting: `web:1 -> web:2`, `new content`, `changed`.
    #[must_use]
    pub fn describe_change(&self) -> String {
        let text = match (self.kind, &self.before, &self.after) {
            (DifferenceKind::Changed, Some(before), Some(after)) => {
                describe_replacement(&escape_lookalikes(before, after), &escape_lookalikes(after, before))
            }
            (DifferenceKind::Added, _, Some(after)) => format!("{} added", shorten(after, 0, 0)),
            (DifferenceKind::Removed, Some(before), _) => format!("{} removed", shorten(before, 0, 0)),
            (DifferenceKind::NewBuild, _, Some(image)) => format!("another build of {image}"),
            (DifferenceKind::NewBuild, _, None) => "another build".to_owned(),
            (DifferenceKind::NewContent, ..) => "new content".to_owned(),
            (DifferenceKind::Restart, ..) => "every task is replaced".to_owned(),
            (kind, ..) => kind.keyword().to_owned(),
        };
        escape_value(&text)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", escape_value(&self.setting), self.describe_change())
    }
}

/// Returns whether the values of a setting may be passwords.
pub(super) fn is_sensitive(setting: &str) -> bool {
    // `x-wharf-route` becomes this label. It names at most the file of a password.
    let is_route = setting.strip_prefix("deploy.labels.") == Some(ROUTE_LABEL);
    let contains_setting =
        |name: &&str| setting.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    !is_route && SENSITIVE_SETTINGS.iter().any(contains_setting)
}

/// Escapes the Greek and Cyrillic letters of `value` that stand in place of Latin letters of `other`, if the
/// two differ only in such letters. Many of these have the same shape.
fn escape_lookalikes(value: &str, other: &str) -> String {
    let may_resemble =
        |own: char, latin: char| matches!(own, '\u{370}'..='\u{52f}') && latin.is_ascii_alphabetic();
    let pairs = || value.chars().zip(other.chars());
    let is_alike = value.chars().count() == other.chars().count()
        && pairs()
            .all(|(own, theirs)| own == theirs || may_resemble(own, theirs) || may_resemble(theirs, own));
    if !is_alike {
        return value.to_owned();
    }
    let escape = |(own, theirs): (char, char)| {
        if may_resemble(own, theirs) { own.escape_unicode().to_string() } else { own.to_string() }
    };
    pairs().map(escape).collect()
}

/// Returns `BEFORE -> AFTER`. Long values lose their equal beginning and end, but never what differs.
fn describe_replacement(before: &str, after: &str) -> String {
    let lengths = [before, after].map(|text| text.chars().count());
    if lengths[0].max(lengths[1]) <= MAX_FULL_LENGTH {
        return format!("{before} -> {after}");
    }
    let is_equal = |(old, new): &(char, char)| old == new;
    let start = before.chars().zip(after.chars()).take_while(is_equal).count();
    let end = before.chars().rev().zip(after.chars().rev()).take_while(is_equal).count();
    let end = end.min(lengths[0].min(lengths[1]) - start);
    let (start, end) = (start.saturating_sub(CONTEXT_LENGTH), end.saturating_sub(CONTEXT_LENGTH));
    format!("{} -> {}", shorten(before, start, end), shorten(after, start, end))
}

/// Returns `text` without its first `start` and its last `end` characters, and with marks in their place.
fn shorten(text: &str, start: usize, end: usize) -> String {
    let length = text.chars().count().saturating_sub(start + end);
    let shown: String = text.chars().skip(start).take(length.min(MAX_LENGTH)).collect();
    let before = if start > 0 { "…" } else { "" };
    let after = if end > 0 || length > MAX_LENGTH { "…" } else { "" };
    format!("{before}{shown}{after}")
}
