//! Environment values that must stay secret. In a spec, such a value is replaced by a *mark*, such as
//! `<encrypted:PASSWORD>`. The values are stored in a secret of the service, and the agent inserts them when
//! it prepares a container.

use super::file::{FileKind, FileUse};
use std::collections::BTreeMap;

/// Target of the secret that has the values for the marks. It is not a path, so agents that do not know it
/// reject the task instead of starting it with the marks.
pub const ENVIRONMENT_TARGET: &str = "environment";

pub(super) const MARK_START: &str = "<encrypted:";

impl FileUse {
    /// Returns whether this secret has values for the environment. It is not mounted then.
    #[must_use]
    pub fn is_environment(&self) -> bool {
        self.kind == FileKind::Secret && self.target == ENVIRONMENT_TARGET
    }
}

/// Returns the mark with this name.
#[must_use]
pub fn format_mark(name: &str) -> String {
    format!("{MARK_START}{name}>")
}

/// Replaces the marks in a text. `find` gets the name of each one. A mark stays if `find` has no replacement
/// for it.
pub fn replace_marks(text: &str, mut find: impl FnMut(&str) -> Option<String>) -> String {
    // `a<encrypted:X>b` is split into `a` and `X>b`: each part but the first begins with the name of a mark.
    let mut parts = text.split(MARK_START);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('>').and_then(|(name, rest)| Some((find(name)?, rest))) {
            Some((value, rest)) => result.extend([value.as_str(), rest]),
            None => result.extend([MARK_START, part]),
        }
    }
    result
}

/// Replaces the marks in a text by their values, and subtracts the bytes of the inserted values from
/// `budget`. Returns `None` if they exceed it. The budget is needed because a short text can repeat a long
/// value very often.
pub fn insert_marked_values(
    text: &str,
    values: &BTreeMap<String, String>,
    budget: &mut usize,
) -> Option<String> {
    // `None` once the budget is exceeded. No further value is copied then.
    let mut remaining = Some(*budget);
    let result = replace_marks(text, |name| {
        let value = values.get(name)?;
        remaining = remaining?.checked_sub(value.len());
        remaining.is_some().then(|| value.clone())
    });
    *budget = remaining?;
    Some(result)
}

/// Returns the content of the secret that stores `values`: the name and the value of each mark, each followed
/// by NUL. Names and values must not contain NUL.
#[must_use]
pub fn encode_marked_values(values: &BTreeMap<String, String>) -> Vec<u8> {
    values.iter().flat_map(|(name, value)| format!("{name}\0{value}\0").into_bytes()).collect()
}

/// Reverses [`encode_marked_values`].
#[must_use]
pub fn decode_marked_values(content: &[u8]) -> BTreeMap<String, String> {
    let mut texts = content.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned());
    std::iter::from_fn(|| Some((texts.next()?, texts.next()?))).collect()
}
