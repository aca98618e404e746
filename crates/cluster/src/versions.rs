//! Versions in the tags of images and repositories, and ranges of them.
//!
//! Tags are not strict semantic versions: `1.27` and `v1.2.3` are common, and `-alpine` names a variant, not a pre-release.

use crate::error::InvalidValue;
use std::{cmp::Reverse, str::FromStr};

/// Largest number of parts of a version.
const MAX_PARTS: usize = 4;
/// Largest length of a range in bytes.
const MAX_RANGE_BYTES: usize = 256;

/// Parts of a version. Missing ones are 0.
type Numbers = [u64; MAX_PARTS];

const LOWEST: Numbers = [0; MAX_PARTS];
const HIGHEST: Numbers = [u64::MAX; MAX_PARTS];

/// Tag that names a version, such as `v1.2.3-alpine`.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    numbers: Numbers,
    parts: usize,
    has_prefix: bool,
    suffix: &'a str,
}

impl<'a> Version<'a> {
    /// Parses a tag. Returns `None` unless it begins with a version.
    #[must_use]
    pub fn parse(tag: &'a str) -> Option<Self> {
        let rest = tag.strip_prefix('v').unwrap_or(tag);
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (digits, suffix) = rest.split_at(end);
        let (numbers, parts) = parse_numbers(digits)?;
        Some(Version { numbers, parts, has_prefix: rest.len() < tag.len(), suffix })
    }

    /// Returns whether this is a higher version than `other`, and is written in the same way.
    fn succeeds(&self, other: &Version<'_>) -> bool {
        (self.parts, self.has_prefix, self.suffix) == (other.parts, other.has_prefix, other.suffix)
            && self.numbers > other.numbers
    }
}

/// Parses numbers with dots between them. Also returns how many there are.
fn parse_numbers(text: &str) -> Option<(Numbers, usize)> {
    let (mut numbers, mut parts) = (LOWEST, 0);
    for part in text.split('.') {
        let digits = Some(part).filter(|part| part.bytes().all(|byte| byte.is_ascii_digit()))?;
        *numbers.get_mut(parts)? = digits.parse().ok()?;
        parts += 1;
    }
    Some((numbers, parts))
}

/// Set of versions, written as for npm: `*`, `1.2`, `1.x`, `^1.2`, `~1.2.3`, `>=1.2 <2`, or `1.x || 3.x`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionRange(Vec<std::ops::Range<Numbers>>);

impl VersionRange {
    fn contains(&self, version: &Version<'_>) -> bool {
        self.0.iter().any(|interval| interval.contains(&version.numbers))
    }

    /// Returns the tag with the highest version in the range. Tags with a suffix, such as `-rc1`, are left out.
    pub fn find_highest<'a>(&self, tags: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
        let versions = tags.into_iter().filter_map(|tag| Some((Version::parse(tag)?, tag)));
        let matching = versions.filter(|(version, _)| version.suffix.is_empty() && self.contains(version));
        matching.max_by_key(|(version, tag)| (version.numbers, version.parts, *tag)).map(|(_, tag)| tag)
    }

    /// Returns whether `tag` is in the range, is higher than `current`, and has the same form: as many numbers, and the same
    /// text before and after them. So `1.3-alpine` follows `1.2-alpine`, but `1.3`, `1.3.0-alpine` and `1.3-rc1` do not.
    #[must_use]
    pub fn is_successor(&self, current: &str, tag: &str) -> bool {
        let versions = Version::parse(current).zip(Version::parse(tag));
        versions.is_some_and(|(current, next)| next.succeeds(&current) && self.contains(&next))
    }

    /// Returns the successors of `current` among some tags, the highest first.
    pub fn list_successors<'a>(
        &self,
        current: &str,
        tags: impl IntoIterator<Item = &'a str>,
    ) -> Vec<&'a str> {
        let mut found: Vec<&str> = tags.into_iter().filter(|tag| self.is_successor(current, tag)).collect();
        found.sort_by_key(|tag| (Reverse(Version::parse(tag).map(|version| version.numbers)), *tag));
        found.dedup();
        found
    }
}

impl FromStr for VersionRange {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let intervals = text.split("||").map(parse_conditions).collect::<Option<Vec<_>>>();
        match intervals.filter(|_| text.len() <= MAX_RANGE_BYTES) {
            Some(intervals) if intervals.iter().all(|interval| !interval.is_empty()) => {
                Ok(VersionRange(intervals))
            }
            Some(_) => Err(InvalidValue(format!("no version is in the range {text:?}"))),
            None => Err(InvalidValue(format!(
                "{text:.80?} is no range of versions, such as 1.x, ^1.2, ~1.2.3 or \">=1.2 <2\""
            ))),
        }
    }
}

/// Returns the versions that meet all conditions in a text.
fn parse_conditions(text: &str) -> Option<std::ops::Range<Numbers>> {
    let mut words = text.split([' ', ',']).filter(|word| !word.is_empty()).peekable();
    words.peek()?;
    let mut interval = LOWEST..HIGHEST;
    while let Some(word) = words.next() {
        let (operator, version) =
            word.split_at(word.find(|c: char| !"<>=^~".contains(c)).unwrap_or(word.len()));
        let allowed = parse_condition(operator, if version.is_empty() { words.next()? } else { version })?;
        interval = interval.start.max(allowed.start)..interval.end.min(allowed.end);
    }
    Some(interval)
}

fn parse_condition(operator: &str, version: &str) -> Option<std::ops::Range<Numbers>> {
    let mut version = version.strip_prefix('v').unwrap_or(version);
    while let Some(rest) = version.strip_suffix(['x', 'X', '*']).and_then(|rest| rest.strip_suffix('.')) {
        version = rest;
    }
    if matches!(version, "x" | "X" | "*") {
        return operator.is_empty().then_some(LOWEST..HIGHEST);
    }
    let (start, parts) = parse_numbers(version)?;
    // Returns the first version whose first parts differ from those of `start`.
    let find_end = |fixed_parts: usize| {
        let mut end = start;
        end[fixed_parts..].fill(0);
        end[fixed_parts - 1] = end[fixed_parts - 1].saturating_add(1);
        end
    };
    Some(match operator {
        "" | "=" => start..find_end(parts),
        ">=" => start..HIGHEST,
        ">" => find_end(parts)..HIGHEST,
        "<" => LOWEST..start,
        "<=" => LOWEST..find_end(parts),
        "~" => start..find_end(parts.min(2)),
        "^" => start..find_end(start.iter().position(|number| *number > 0).map_or(parts, |first| first + 1)),
        _ => return None,
    })
}
