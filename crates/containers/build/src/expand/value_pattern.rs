//! Patterns in `${x#pattern}`, `${x%pattern}` and `${x/pattern/text}`. As in BuildKit, `?` matches any
//! character, `*` matches any text, and a backslash makes the next character literal. `[` has no special
//! meaning.
//!
//! A pattern is split at each `*`, so `a*b?*c` has the parts `a`, `b?` and `c`. It matches if these parts
//! occur in the value in this order. No backtracking is needed: the inner parts take their earliest match,
//! and the position of the last part decides between the shortest and the longest match.

use anyhow::{Result, bail, ensure};

/// Largest product of the lengths of a value and a pattern. The time for a match grows with this product,
/// which stays far below this limit unless both are very long.
const MAX_COMPARISONS: usize = 1 << 28;

/// Pattern for a part of a variable's value.
pub(super) struct ValuePattern {
    /// Parts between the `*`. A part can be empty, and there is always at least one.
    parts: Vec<Vec<PatternChar>>,
    /// Length of the pattern's text in bytes.
    length: usize,
}

/// Character of a pattern. `None` stands for `?`.
type PatternChar = Option<char>;

/// End of a value from which a match is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edge {
    Start,
    End,
}

/// Which of several possible matches is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    Shortest,
    Longest,
}

impl ValuePattern {
    pub(super) fn parse(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            match c {
                '*' => parts.push(std::mem::take(&mut part)),
                '?' => part.push(None),
                '\\' => part.push(Some(chars.next().unwrap_or('\\'))),
                c => part.push(Some(c)),
            }
        }
        parts.push(part);
        ValuePattern { parts, length: text.len() }
    }

    /// Removes a match at one end of the value.
    ///
    /// # Errors
    /// If value and pattern are too long.
    pub(super) fn remove(mut self, value: &str, edge: Edge, preference: Preference) -> Result<String> {
        let mut text = self.split_value(value)?;
        // A match at the end is a match of the reversed pattern at the start of the reversed value.
        if edge == Edge::End {
            text.reverse();
            self.parts.reverse();
            for part in &mut self.parts {
                part.reverse();
            }
        }
        if matches_at(&self.parts[0], &text, 0)
            && let Some(end) = self.find_end(&text, 0, preference)
        {
            text.drain(..end);
        }
        if edge == Edge::End {
            text.reverse();
        }
        Ok(text.into_iter().collect())
    }

    /// Replaces the first match, or every match if `all` is set. The longest match is replaced, as in a
    /// shell.
    ///
    /// # Errors
    /// If value and pattern are too long, or the result has more than `max_size` bytes.
    pub(super) fn replace(
        &self,
        value: &str,
        replacement: &str,
        all: bool,
        max_size: usize,
    ) -> Result<String> {
        let text = self.split_value(value)?;
        if self.length == 0 {
            // An empty pattern would match between all characters.
            return Ok(value.to_owned());
        }
        let mut out = String::new();
        let mut unread_start = 0;
        while let Some(start) = find(&self.parts[0], &text, unread_start) {
            // If the remaining parts do not occur after `start`, they cannot occur after a later start
            // either.
            let Some(end) = self.find_end(&text, start, Preference::Longest) else { break };
            out.extend(&text[unread_start..start]);
            out.push_str(replacement);
            unread_start = end;
            ensure!(out.len() <= max_size, "the result is longer than {max_size} bytes");
            // At the end of the value, a pattern such as `*` would match the empty rest again.
            if !all || unread_start == text.len() {
                break;
            }
        }
        out.extend(&text[unread_start..]);
        Ok(out)
    }

    /// Splits a value into characters. Fails if matching it with this pattern could take too long.
    fn split_value(&self, value: &str) -> Result<Vec<char>> {
        if value.len().saturating_mul(self.length) > MAX_COMPARISONS {
            let value = value.len();
            let pattern = self.length;
            bail!("a pattern of {pattern} bytes is too long for a value of {value} bytes");
        }
        Ok(value.chars().collect())
    }

    /// Returns the end of the match whose first part matches at `start`, or `None` if the other parts do not
    /// follow it.
    fn find_end(&self, text: &[char], start: usize, preference: Preference) -> Option<usize> {
        let mut end = start + self.parts[0].len();
        // A pattern without `*` has a single part.
        let [_, inner @ .., last] = self.parts.as_slice() else { return Some(end) };
        // The first match of each inner part leaves the most room for the next ones.
        for part in inner {
            end = find(part, text, end)? + part.len();
        }
        let last_start = match preference {
            Preference::Shortest => find(last, text, end),
            Preference::Longest => {
                (end..=text.len()).rev().find(|position| matches_at(last, text, *position))
            }
        };
        last_start.map(|position| position + last.len())
    }
}

/// Returns the first position from `start` on at which a part of a pattern matches.
fn find(part: &[PatternChar], text: &[char], start: usize) -> Option<usize> {
    (start..=text.len()).find(|position| matches_at(part, text, *position))
}

fn matches_at(part: &[PatternChar], text: &[char], position: usize) -> bool {
    text.get(position..position + part.len())
        .is_some_and(|text| part.iter().zip(text).all(|(wanted, c)| wanted.is_none_or(|wanted| wanted == *c)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::{Duration, Instant};

    /// Returns whether a pattern without escapes matches the whole text. Tries all possibilities.
    fn matches(pattern: &str, text: &str) -> bool {
        let mut pattern_rest = pattern.chars();
        let mut text_rest = text.chars();
        match (pattern_rest.next(), text_rest.next()) {
            (None, c) => c.is_none(),
            (Some('*'), c) => {
                matches(pattern_rest.as_str(), text) || (c.is_some() && matches(pattern, text_rest.as_str()))
            }
            (Some(wanted), Some(c)) => {
                (wanted == '?' || wanted == c) && matches(pattern_rest.as_str(), text_rest.as_str())
            }
            (Some(_), None) => false,
        }
    }

    proptest! {
        #[test]
        fn the_wanted_match_is_found(value in "[abä]{0,7}", pattern in "[abä?*]{1,5}") {
            let remove =
                |edge, preference| ValuePattern::parse(&pattern).remove(&value, edge, preference).unwrap();
            let cuts: Vec<usize> = (0..=value.len()).filter(|cut| value.is_char_boundary(*cut)).collect();
            let starts = cuts.iter().filter(|cut| matches(&pattern, &value[..**cut]));
            let rests: Vec<&str> = starts.map(|cut| &value[*cut..]).collect();
            prop_assert_eq!(remove(Edge::Start, Preference::Shortest), *rests.first().unwrap_or(&&value[..]));
            prop_assert_eq!(remove(Edge::Start, Preference::Longest), *rests.last().unwrap_or(&&value[..]));
            let ends = cuts.iter().filter(|cut| matches(&pattern, &value[**cut..]));
            let rests: Vec<&str> = ends.map(|cut| &value[..*cut]).collect();
            prop_assert_eq!(remove(Edge::End, Preference::Shortest), *rests.last().unwrap_or(&&value[..]));
            prop_assert_eq!(remove(Edge::End, Preference::Longest), *rests.first().unwrap_or(&&value[..]));

            // The first match that is not empty, and the longest one that starts there.
            let ranges = cuts.iter().flat_map(|start| cuts.iter().rev().map(move |end| (*start, *end)));
            let mut matching =
                ranges.filter(|(start, end)| start < end && matches(&pattern, &value[*start..*end]));
            if let Some((start, end)) = matching.next() {
                let replaced = ValuePattern::parse(&pattern).replace(&value, "-", false, 100).unwrap();
                prop_assert_eq!(replaced, format!("{}-{}", &value[..start], &value[end..]));
            }
        }
    }

    #[test]
    fn every_match_is_replaced_up_to_a_limit() {
        let replace =
            |value: &str, pattern: &str| ValuePattern::parse(pattern).replace(value, "--", true, 20);
        assert_eq!(replace("a.b.c", ".").unwrap(), "a--b--c");
        assert_eq!(replace("xabxab", "a?").unwrap(), "x--x--");
        assert_eq!(replace("xabxab", "a*b").unwrap(), "x--");
        assert_eq!(replace("abc", "").unwrap(), "abc");
        assert!(replace(&"a".repeat(11), "a").is_err());
    }

    #[test]
    fn long_values_are_searched_quickly() {
        let value = "a".repeat(4000);
        let started = Instant::now();
        for pattern in ["*b", "a*b", "*a*a*b", &format!("{}b", "a".repeat(2000))] {
            let pattern = || ValuePattern::parse(pattern);
            assert_eq!(pattern().replace(&value, "", true, usize::MAX).unwrap(), value);
            assert_eq!(pattern().remove(&value, Edge::Start, Preference::Shortest).unwrap(), value);
            assert_eq!(pattern().remove(&value, Edge::End, Preference::Longest).unwrap(), value);
        }
        // An algorithm that tries every part of the value takes minutes.
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
        let pattern = ValuePattern::parse(&"a".repeat(1000));
        let value = "a".repeat(1 << 20);
        let error = pattern.replace(&value, "", true, usize::MAX).unwrap_err().to_string();
        assert_eq!(error, "a pattern of 1000 bytes is too long for a value of 1048576 bytes");
    }
}
