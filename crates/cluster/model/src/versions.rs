//! Versions in the tags of images and repositories, and ranges of them.
//!
//! Tags are not strict semantic versions: `1.27` and `v1.2.3` are common, and `-alpine` names a variant, not
//! a pre-release. So a tag is split into its *numbers*, optional *build* numbers, and its *form*: the way in
//! which it is written. `v1.2-alpine-r3` has the numbers 1 and 2, the build 3, and the form "`v`, two
//! numbers, `-alpine`". A *successor* of a tag has the same form, and higher numbers or a later build.

use crate::error::InvalidValue;
use std::{
    cmp::{Ordering, Reverse},
    str::FromStr,
};

/// Largest number of parts of a version.
const MAX_PARTS: usize = 4;
/// Largest length of a range in bytes.
const MAX_RANGE_BYTES: usize = 256;
/// Texts before the numbers of builds at the end of a tag, in their order: the revision of a package, as
/// Bitnami and Alpine write it, and the build of linuxserver.io.
const BUILD_MARKERS: [&str; 2] = ["-r", "-ls"];
/// Words in the tags of versions that are not released yet.
const PRERELEASE_WORDS: [&str; 9] = ["a", "alpha", "b", "beta", "dev", "nightly", "pre", "rc", "snapshot"];
/// Length of Git's short id of a commit.
const MIN_COMMIT_DIGITS: usize = 7;
/// Lowest first number that is a year or the number of a build, and not a major version.
pub const FIRST_YEAR: u64 = 1000;

/// Parts of a version. Missing ones are 0.
type Numbers = [u64; MAX_PARTS];

const LOWEST: Numbers = [0; MAX_PARTS];
const HIGHEST: Numbers = [u64::MAX; MAX_PARTS];

/// Tag that names a version, such as `v1.2.3-alpine`, `4.0.9-ls210` or `2026-01-30`.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    numbers: Numbers,
    /// Numbers of the builds in [`BUILD_MARKERS`]. They order equal versions.
    builds: [Option<u64>; 2],
    form: Form<'a>,
}

/// What a tag has in common with its successors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Form<'a> {
    /// Count of the numbers: 2 for `1.27`.
    parts: usize,
    /// True if the tag begins with `v`.
    has_prefix: bool,
    is_date: bool,
    /// Text between the version and the numbers of builds.
    suffix: &'a str,
}

impl<'a> Version<'a> {
    /// Parses a tag. Returns `None` unless it begins with a version.
    #[must_use]
    pub fn parse(tag: &'a str) -> Option<Self> {
        let rest = tag.strip_prefix('v').unwrap_or(tag);
        // `1.2-alpine-r3` is split into the numbers `1.2` and the suffix `-alpine-r3`.
        let date = find_date(rest);
        let (numbers_length, separator) = match date {
            Some(date) => (date.len(), '-'),
            None => (rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len()), '.'),
        };
        let (numbers_text, mut suffix) = rest.split_at(numbers_length);
        let (numbers, parts) = parse_numbers(numbers_text, separator)?;
        // The builds are cut off the end of the suffix, the last marker first. That leaves `-alpine`.
        let mut builds = [None; 2];
        for (build, marker) in builds.iter_mut().zip(BUILD_MARKERS).rev() {
            if let Some((before, digits)) = suffix.rsplit_once(marker)
                && let Some(number) = parse_number(digits)
            {
                suffix = before;
                *build = Some(number);
            }
        }
        let form = Form { parts, has_prefix: rest.len() < tag.len(), is_date: date.is_some(), suffix };
        Some(Version { numbers, builds, form })
    }

    /// Returns the first number.
    #[must_use]
    pub fn major(&self) -> u64 {
        self.numbers[0]
    }

    /// Returns the numbers that the tag has.
    #[must_use]
    pub fn list_numbers(&self) -> &[u64] {
        &self.numbers[..self.form.parts]
    }

    /// Returns whether a part of the suffix looks like a commit or a time. No later release has it, so the
    /// tag has no successors.
    #[must_use]
    pub fn has_unique_suffix(&self) -> bool {
        self.form.suffix.split(['-', '_', '.']).any(|word| {
            // `git describe` puts a g before the commit.
            let digits = word.strip_prefix('g').unwrap_or(word);
            digits.len() >= MIN_COMMIT_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    }

    /// Compares two versions as far as both have numbers, whatever their variants. Returns `None` if that
    /// decides nothing, or if a tag may be the id of a commit.
    pub fn compare(&self, other: &Version<'_>) -> Option<Ordering> {
        let is_plain = |version: &Version<'_>| {
            let suffix = version.form.suffix;
            suffix.is_empty() || suffix.starts_with(['-', '_'])
        };
        if !is_plain(self) || !is_plain(other) || self.form.is_date != other.form.is_date {
            return None;
        }
        let known = self.form.parts.min(other.form.parts);
        let mut order = self.numbers[..known].cmp(&other.numbers[..known]);
        if self.form == other.form {
            order = order.then(self.builds.cmp(&other.builds));
        }
        order.is_ne().then_some(order)
    }

    /// Returns whether this is a higher version or a later build than `other`, and is written in the same
    /// way.
    fn succeeds(&self, other: &Version<'_>) -> bool {
        self.form == other.form
            && self.builds.map(|build| build.is_some()) == other.builds.map(|build| build.is_some())
            && self.rank() > other.rank()
    }

    fn is_prerelease(&self) -> bool {
        // `rc1` counts as `rc`. Only final digits are removed, so a commit such as `a1b2c3d` is not read as
        // `a`.
        let parts = self.form.suffix.split(['-', '_', '.']);
        let mut words = parts.map(|part| part.trim_end_matches(|c: char| c.is_ascii_digit()));
        words.any(|word| PRERELEASE_WORDS.iter().any(|marker| marker.eq_ignore_ascii_case(word)))
    }

    fn rank(&self) -> (Numbers, [Option<u64>; 2]) {
        (self.numbers, self.builds)
    }

    /// Returns whether the tag is a plain version such as `1.2.3`, or one with the build metadata of semantic
    /// versions, such as `1.2.3+build5`.
    fn is_release(&self) -> bool {
        let Form { suffix, is_date, .. } = self.form;
        !is_date && (suffix.starts_with('+') || (suffix.is_empty() && self.builds == [None; 2]))
    }
}

/// Returns the tags that may name the images of `current` more exactly, the highest first: `2.4` and `2.3`
/// for `2`, and all releases for `latest`.
pub fn list_specific_tags<'a>(current: &str, tags: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let current = Version::parse(current);
    let is_specific = |version: &Version<'_>| match &current {
        Some(current) => {
            version.form.parts > current.form.parts
                && version.form.suffix == current.form.suffix
                && version.list_numbers().starts_with(current.list_numbers())
        }
        None => version.is_release(),
    };
    let versions = tags.into_iter().filter_map(|tag| Some((Version::parse(tag)?, tag)));
    let mut specific = Vec::from_iter(versions.filter(|(version, _)| is_specific(version)));
    specific.sort_by_key(|(version, tag)| (Reverse((version.rank(), version.form.parts)), *tag));
    specific.into_iter().map(|(_, tag)| tag).collect()
}

/// Returns the date at the start of a text, such as `2026-01-30`.
fn find_date(text: &str) -> Option<&str> {
    const PATTERN: &str = "0000-00-00";
    let (date, rest) = text.split_at_checked(PATTERN.len())?;
    let shape = date.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    (shape.eq(PATTERN.bytes()) && !rest.starts_with(|c: char| c.is_ascii_digit())).then_some(date)
}

fn parse_number(text: &str) -> Option<u64> {
    // `parse` alone would accept a leading `+`.
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// Parses numbers with a separator between them. Also returns how many there are.
fn parse_numbers(text: &str, separator: char) -> Option<(Numbers, usize)> {
    let mut numbers = LOWEST;
    let mut parts = 0;
    for part in text.split(separator) {
        *numbers.get_mut(parts)? = parse_number(part)?;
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

    /// Returns the tag with the highest version in the range. Dates, and tags with a suffix such as `-rc1`,
    /// are left out.
    pub fn find_highest<'a>(&self, tags: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
        let versions = tags.into_iter().filter_map(|tag| Some((Version::parse(tag)?, tag)));
        let matching = versions.filter(|(version, _)| version.is_release() && self.contains(version));
        // Among equal versions, `1.2.0` wins over `1.2`, and a plain version over one with build metadata.
        let highest = matching.max_by_key(|(Version { numbers, form, .. }, tag)| {
            (*numbers, form.parts, form.suffix.is_empty(), *tag)
        });
        highest.map(|(_, tag)| tag)
    }

    /// Returns whether `tag` is in the range, is higher than `current`, and has the same form: as many
    /// numbers, and the same text before and after them. So `1.3-alpine` follows `1.2-alpine`, but `1.3`,
    /// `1.3.0-alpine` and `1.3-rc1` do not. The numbers of builds may differ.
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
        let mut successors: Vec<&str> =
            tags.into_iter().filter(|tag| self.is_successor(current, tag)).collect();
        successors.sort_by_key(|tag| (Reverse(Version::parse(tag).map(|version| version.rank())), *tag));
        successors.dedup();
        successors
    }

    /// Returns the highest tag in the range that is higher than `current` and all its successors, and so has
    /// another form. For example, that is `2.0-bookworm` if `1.2-bullseye` has no such successor.
    /// Pre-releases are left out. A tag that begins with a year is only compared with others that do.
    ///
    /// Only as many numbers are compared as `current` has, because `1.2` also stands for `1.2.3`.
    pub fn find_other_form<'a>(
        &self,
        current: &str,
        tags: impl IntoIterator<Item = &'a str>,
    ) -> Option<&'a str> {
        let current = Version::parse(current)?;
        let versions = tags.into_iter().filter_map(|tag| Some((Version::parse(tag)?, tag)));
        let (successors, others): (Vec<_>, Vec<_>) = versions
            .filter(|(version, _)| self.contains(version))
            .filter(|(version, _)| (version.major() >= FIRST_YEAR) == (current.major() >= FIRST_YEAR))
            .partition(|(version, _)| version.succeeds(&current));
        let reached = successors.iter().map(|(version, _)| version.numbers).max().unwrap_or(current.numbers);
        let parts = current.form.parts;
        let higher = others
            .into_iter()
            // A commit such as `9f3a2b1` only seems to begin with a version.
            .filter(|(version, _)| !version.form.suffix.starts_with(char::is_alphabetic))
            .filter(|(version, _)| version.numbers[..parts] > reached[..parts] && !version.is_prerelease());
        // Among equal versions, the shortest tag wins.
        higher.max_by_key(|(version, tag)| (version.numbers, Reverse(tag.len()))).map(|(_, tag)| tag)
    }
}

impl FromStr for VersionRange {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let intervals: Option<Vec<_>> = if text.len() <= MAX_RANGE_BYTES {
            text.split("||").map(parse_conditions).collect()
        } else {
            None
        };
        match intervals {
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
    // A text without any condition is invalid.
    words.peek()?;
    let mut interval = LOWEST..HIGHEST;
    while let Some(word) = words.next() {
        let (operator, version) =
            word.split_at(word.find(|c: char| !"<>=^~".contains(c)).unwrap_or(word.len()));
        // A space may follow the operator, as in `>= 1.2`.
        let version = if version.is_empty() { words.next()? } else { version };
        let allowed = parse_condition(operator, version)?;
        interval = interval.start.max(allowed.start)..interval.end.min(allowed.end);
    }
    Some(interval)
}

/// Returns the versions that meet one condition, as a half-open interval:
///
/// ```text
/// 1.2 or 1.2.x   1.2    .. 1.3
/// >1.2           1.3    ..
/// <=1.2                 .. 1.3
/// ~1.2.3         1.2.3  .. 1.3
/// ^1.2.3         1.2.3  .. 2
/// ^0.2.3         0.2.3  .. 0.3     (the first number above 0 is fixed)
/// ```
fn parse_condition(operator: &str, version: &str) -> Option<std::ops::Range<Numbers>> {
    let mut version = version.strip_prefix('v').unwrap_or(version);
    // Final wildcards are dropped: `1.x.x` means the same as `1`.
    while let Some(rest) = version.strip_suffix(['x', 'X', '*']).and_then(|rest| rest.strip_suffix('.')) {
        version = rest;
    }
    if matches!(version, "x" | "X" | "*") {
        return operator.is_empty().then_some(LOWEST..HIGHEST);
    }
    let (start, parts) = parse_numbers(version, '.')?;
    // Returns the lowest version above all those that share their first `fixed_parts` numbers with `start`.
    // For 1.2.3 and two parts, that is 1.3.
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
