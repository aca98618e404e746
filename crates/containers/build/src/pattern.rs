//! Matches file names and paths against patterns, like Go's `filepath.Match`.

use std::str::Chars;

/// Returns whether a file name or path matches. `*` and `?` do not match `/`.
pub fn matches_path(pattern: &str, path: &str) -> bool {
    let pattern = compile(pattern);
    let text = path.chars().collect::<Vec<_>>();
    matches(&pattern, &text)
}

/// Returns whether a string has to be read as a pattern, because it contains wildcards or escaped characters.
pub fn has_wildcards(text: &str) -> bool {
    text.contains(['*', '?', '[', '\\'])
}

/// Returns whether a pattern can match names other than itself. Escaped characters match only themselves.
pub fn has_unescaped_wildcards(text: &str) -> bool {
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' | '?' | '[' => return true,
            '\\' => {
                // Skip the escaped character.
                chars.next();
            }
            _ => {}
        }
    }
    false
}

/// Part of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Piece {
    /// `*`, which matches any number of characters.
    AnyText,
    /// `?`, which matches one character.
    AnyCharacter,
    Char(char),
    /// `[a-cx]` has the ranges `('a', 'c')` and `('x', 'x')`. `[^a-cx]` is negated.
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

fn compile(pattern: &str) -> Vec<Piece> {
    let mut chars = pattern.chars();
    std::iter::from_fn(|| next_piece(&mut chars)).collect()
}

/// Parses the next part of a pattern.
pub(crate) fn next_piece(chars: &mut Chars<'_>) -> Option<Piece> {
    Some(match chars.next()? {
        '*' => Piece::AnyText,
        '?' => Piece::AnyCharacter,
        '\\' => Piece::Char(chars.next().unwrap_or('\\')),
        '[' => match parse_class(chars.as_str()) {
            Some((piece, rest)) => {
                *chars = rest.chars();
                piece
            }
            None => Piece::Char('['),
        },
        c => Piece::Char(c),
    })
}

/// Parses a character class after its `[`. Returns the class and the text after it, or `None` if it is not
/// closed.
fn parse_class(text: &str) -> Option<(Piece, &str)> {
    // As in Go, only `^` negates a class, and `!` is a normal character.
    let negated = text.starts_with('^');
    let mut chars = text.strip_prefix('^').unwrap_or(text).chars();
    let mut ranges = Vec::new();
    loop {
        let mut low = chars.next()?;
        // Directly after `[` or `[^`, a `]` is a normal character.
        if low == ']' && !ranges.is_empty() {
            return Some((Piece::Class { negated, ranges }, chars.as_str()));
        }
        if low == '\\' {
            low = chars.next()?;
        }
        let mut high = low;
        // A `-` makes a range, except directly before the closing `]`.
        if let Some(rest) = chars.as_str().strip_prefix('-')
            && !rest.starts_with(']')
        {
            chars = rest.chars();
            high = chars.next()?;
            if high == '\\' {
                high = chars.next()?;
            }
        }
        ranges.push((low, high));
    }
}

impl Piece {
    /// Returns whether a character matches. Wildcards and classes only match characters for which
    /// `is_wildcard_match` returns true.
    pub(crate) fn matches_char(&self, c: char, is_wildcard_match: impl Fn(char) -> bool) -> bool {
        match self {
            Piece::AnyText | Piece::AnyCharacter => is_wildcard_match(c),
            Piece::Char(wanted) => *wanted == c,
            Piece::Class { negated, ranges } => {
                let is_listed = ranges.iter().any(|(low, high)| *low <= c && c <= *high);
                is_wildcard_match(c) && is_listed != *negated
            }
        }
    }
}

/// Returns whether the whole text matches.
///
/// A `*` first matches nothing. After each mismatch, the last `*` takes one more character, and matching
/// continues behind it. Earlier `*` are never retried, so the time is at most the product of both lengths.
fn matches(pattern: &[Piece], text: &[char]) -> bool {
    let is_wildcard_match = |c| c != '/';
    let mut pattern_index = 0;
    let mut text_index = 0;
    // Position of the last `*` in the pattern, and of the first character that it does not cover yet.
    let mut retry: Option<(usize, usize)> = None;
    while text_index < text.len() || pattern_index < pattern.len() {
        let is_match = match (pattern.get(pattern_index), text.get(text_index)) {
            (Some(Piece::AnyText), _) => {
                retry = Some((pattern_index, text_index));
                pattern_index += 1;
                continue;
            }
            (Some(piece), Some(c)) => piece.matches_char(*c, is_wildcard_match),
            _ => false,
        };
        if is_match {
            pattern_index += 1;
            text_index += 1;
            continue;
        }
        match retry {
            Some((star_index, uncovered)) if uncovered < text.len() && is_wildcard_match(text[uncovered]) => {
                retry = Some((star_index, uncovered + 1));
                pattern_index = star_index + 1;
                text_index = uncovered + 1;
            }
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names() {
        for (pattern, name, wanted) in [
            ("*.txt", "a.txt", true),
            ("*.txt", "a/b.txt", false),
            ("a/*/c", "a/b/c", true),
            ("a?c", "abc", true),
            ("a?c", "a/c", false),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[^a-c]x", "dx", true),
            ("[!a]x", "ax", true),
            ("[!a]x", "!x", true),
            ("[!a]x", "bx", false),
            ("\\*", "*", true),
            ("\\*", "x", false),
            ("*a*b*c", "xxaxxbxxc", true),
            ("*a*b*c", "xxaxxbxx", false),
            ("[", "[", true),
            ("", "", true),
        ] {
            assert_eq!(matches_path(pattern, name), wanted, "{pattern} {name}");
        }
    }

    #[test]
    fn malicious_pattern_is_matched_quickly() {
        assert!(!matches_path(&"*a".repeat(2000), &"a".repeat(1999)));
    }
}
