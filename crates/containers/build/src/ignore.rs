//! Matches paths against the patterns of `.dockerignore`.
//!
//! A pattern excludes the paths that it matches, and everything below them. A pattern with a leading `!` is
//! an exception, which includes paths again. Each pattern is compiled into tokens, and matched like a
//! nondeterministic finite automaton (NFA): the matcher tracks all positions in the pattern that the path so
//! far can reach. So no pattern causes exponential backtracking.

use anyhow::{Result, bail};
use wharf_units::parse_ignore_file;

use crate::pattern::{self, Piece};

/// Largest number of patterns.
const MAX_PATTERNS: usize = 10_000;

/// Ignore patterns. The last matching pattern decides.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IgnorePatterns {
    rules: Vec<Rule>,
    has_exceptions: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    pattern: Vec<Token>,
    is_exception: bool,
}

/// Part of an ignore pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    /// A literal character (which may be `/`), `?`, `*` or a class such as `[a-z]`.
    Piece(Piece),
    /// `**` before other characters: any number of directories.
    Directories,
    /// `**` at the end of a pattern, or at its start before a literal suffix such as `.env`: any characters,
    /// including `/`.
    Anything,
}

impl IgnorePatterns {
    /// Parses the text of an ignore file.
    ///
    /// # Errors
    /// If there are too many patterns, or a pattern is invalid.
    pub fn parse(text: &str) -> Result<Self> {
        Self::from_patterns(parse_ignore_file(text))
    }

    /// Creates a matcher from patterns. A pattern with a leading `!` is an exception from earlier patterns.
    ///
    /// # Errors
    /// If there are too many patterns, or a pattern is invalid.
    pub fn from_patterns(patterns: Vec<String>) -> Result<Self> {
        if patterns.len() > MAX_PATTERNS {
            bail!("there are {} patterns, at most {MAX_PATTERNS} are allowed", patterns.len());
        }
        let mut ignore = IgnorePatterns::default();
        for line in patterns {
            let line = line.trim();
            let (is_exception, body) = match line.strip_prefix('!') {
                Some("") => bail!("'!' is not a pattern"),
                Some(body) => (true, body.trim()),
                None => (false, line),
            };
            let pattern = compile(&normalise_pattern(body));
            if !pattern.is_empty() {
                ignore.has_exceptions |= is_exception;
                ignore.rules.push(Rule { pattern, is_exception });
            }
        }
        Ok(ignore)
    }

    /// Returns whether a path is excluded. The path is relative to the context and separated by `/`.
    pub fn excludes(&self, path: &str) -> bool {
        let mut excluded = false;
        for rule in &self.rules {
            // Matching is skipped for a rule that cannot change the result: only an exception can include an
            // excluded path, and only a normal rule can exclude an included one.
            let rule_excludes = !rule.is_exception;
            if rule_excludes != excluded && matches_path_or_parent(&rule.pattern, path) {
                excluded = rule_excludes;
            }
        }
        excluded
    }

    /// Returns whether an excluded directory may contain files that are not excluded.
    pub fn may_include_below(&self, directory: &str) -> bool {
        if !self.has_exceptions {
            return false;
        }
        self.rules.iter().any(|rule| rule.is_exception && may_match_below(&rule.pattern, directory))
    }
}

/// Resolves `.` and `..` in a pattern within the context, and removes superfluous slashes.
fn normalise_pattern(pattern: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in pattern.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            // `**/**` means the same as `**`.
            "**" if parts.last() == Some(&"**") => {}
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Compiles a pattern by the rules of Docker, where `**` also has a meaning next to other characters.
fn compile(pattern: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = pattern;
    while !rest.is_empty() {
        if let Some(after_stars) = rest.strip_prefix("**") {
            // A `/` after `**` belongs to the same token.
            let has_slash = after_stars.starts_with('/');
            rest = after_stars.strip_prefix('/').unwrap_or(after_stars);
            // Docker has a special case for a leading `**` before plain text: `**.env` matches all paths that
            // end in `.env`. With another wildcard, as in `**.env*`, `**` means directories again, so the
            // last name must start with `.env`.
            let is_suffix_pattern =
                tokens.is_empty() && !has_slash && !rest.contains(['*', '?', '[', ']', '\\']);
            tokens.push(if rest.is_empty() || is_suffix_pattern {
                Token::Anything
            } else {
                Token::Directories
            });
        } else {
            let mut chars = rest.chars();
            if let Some(piece) = pattern::next_piece(&mut chars) {
                tokens.push(Token::Piece(piece));
            }
            rest = chars.as_str();
        }
    }
    tokens
}

/// Returns whether a pattern matches a path or one of its parents, because a pattern that matches a directory
/// also applies to its content.
fn matches_path_or_parent(pattern: &[Token], path: &str) -> bool {
    let mut matcher = Matcher::new(pattern);
    for c in path.chars() {
        if c == '/' && matcher.is_match() {
            return true;
        }
        if !matcher.advance(c) {
            return false;
        }
    }
    !path.is_empty() && matcher.is_match()
}

/// Returns whether a pattern can match a path below the directory. A match of the directory itself does not
/// count.
fn may_match_below(pattern: &[Token], directory: &str) -> bool {
    let mut matcher = Matcher::new(pattern);
    directory.chars().chain(['/']).all(|c| matcher.advance(c))
}

/// Matches a path character by character. The time is at most the product of both lengths.
struct Matcher<'a> {
    pattern: &'a [Token],
    /// Contains true at `i` if the first `i` tokens match the characters so far.
    matched: Vec<bool>,
    /// Contains true at `i` if token `i` is [`Token::Directories`], and the tokens before it have matched at
    /// some point.
    in_directories: Vec<bool>,
}

impl<'a> Matcher<'a> {
    fn new(pattern: &'a [Token]) -> Self {
        let mut matcher = Matcher {
            pattern,
            matched: vec![false; pattern.len() + 1],
            in_directories: vec![false; pattern.len()],
        };
        matcher.matched[0] = true;
        for (i, token) in pattern.iter().enumerate() {
            matcher.try_empty_match(i, token);
        }
        matcher
    }

    /// Returns whether the whole pattern matches the characters so far.
    fn is_match(&self) -> bool {
        self.matched[self.pattern.len()]
    }

    /// Consumes the next character of the path. Returns whether the pattern can still match.
    ///
    /// `matched` is updated in place from left to right, so the old values around token `i` are kept in two
    /// variables:
    ///
    /// * `was_before_token`: without `c`, the path matched the tokens before `i`. Token `i` can now consume
    ///   `c` as its first character.
    /// * `was_after_token`: without `c`, the path matched the tokens up to and including `i`. A wildcard can
    ///   extend its match by `c`.
    fn advance(&mut self, c: char) -> bool {
        let mut can_match = false;
        // Zero tokens match only the empty path, so `matched[0]` becomes false.
        let mut was_before_token = std::mem::take(&mut self.matched[0]);
        for (i, token) in self.pattern.iter().enumerate() {
            let was_after_token = self.matched[i + 1];
            self.matched[i + 1] = match token {
                // `*` extends its match by any character except `/`.
                Token::Piece(Piece::AnyText) => was_after_token && c != '/',
                Token::Piece(piece) => was_before_token && piece.matches_char(c, |c| c != '/'),
                // `**/` can end after each `/`.
                Token::Directories => self.in_directories[i] && c == '/',
                Token::Anything => was_after_token,
            };
            self.try_empty_match(i, token);
            can_match |= self.matched[i + 1] || self.in_directories[i];
            was_before_token = was_after_token;
        }
        can_match
    }

    /// Marks token `i` as matched if the tokens before it have matched, and it can match the empty string.
    fn try_empty_match(&mut self, i: usize, token: &Token) {
        if !self.matched[i] {
            return;
        }
        match token {
            Token::Piece(Piece::AnyText) | Token::Anything => self.matched[i + 1] = true,
            Token::Directories => {
                self.matched[i + 1] = true;
                self.in_directories[i] = true;
            }
            Token::Piece(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_excluded_like_in_docker() {
        for (patterns, path, wanted) in [
            ("node_modules", "node_modules", true),
            ("node_modules", "node_modules/a/b.js", true),
            ("node_modules", "sub/node_modules", false),
            ("**/node_modules", "sub/deep/node_modules/x", true),
            ("**/node_modules", "node_modules", true),
            ("*.md", "README.md", true),
            ("*.md", "docs/a.md", false),
            ("**/*.md", "docs/a.md", true),
            ("*.md\n!README.md", "README.md", false),
            ("*.md\n!README.md", "OTHER.md", true),
            ("!README.md\n*.md", "README.md", true),
            ("*/temp*", "a/temporary.txt", true),
            ("*/*/temp*", "a/b/temp", true),
            ("temp?", "tempa", true),
            ("/foo/bar/", "foo/bar", true),
            ("# comment\n\nx", "x", true),
            ("./a/../b", "b", true),
            ("**", "anything/at/all", true),
            ("*\n!src", "src/a.c", false),
            ("*\n!src", "doc/a.c", true),
            ("a/**", "a", false),
            ("a/**", "a/b/c", true),
            ("a/**/z", "a/z", true),
            ("a/**/z", "a/b/c/z", true),
            (".git", ".git/HEAD", true),
            (".git", ".github", false),
            ("**.env", ".env", true),
            ("**.env", "deep/er/prod.env", true),
            ("**.env", "deep/.env", true),
            ("**.env", "prod.env/file", true),
            ("**.env", "prod.environment", false),
            ("**.env\n!**/public.env", "a/public.env", false),
            ("**.env*", "deep/.env.local", true),
            ("**.env*", "prod.env.local", false),
            ("a**/*.txt", "a/b/c/d.txt", true),
            ("a**b", "a/x/b", true),
            ("a**b", "axb", false),
            ("key**", "keys/deep/file", true),
            ("**/**/*.txt", "a.txt", true),
            ("**/dir/*/x", "a/dir/b/x", true),
            ("**/dir/*/x", "a/dir/b/c/x", false),
            ("dir/*", "dir", false),
            ("[^a].txt", "b.txt", true),
            ("[^a].txt", "a.txt", false),
            ("[!a].txt", "b.txt", false),
            ("[!a].txt", "a.txt", true),
        ] {
            assert_eq!(
                IgnorePatterns::parse(patterns).unwrap().excludes(path),
                wanted,
                "{patterns:?} {path}"
            );
        }
    }

    #[test]
    fn malicious_pattern_is_matched_quickly() {
        let patterns = format!("{}x", "**a*".repeat(500));
        assert!(!IgnorePatterns::parse(&patterns).unwrap().excludes(&"a/".repeat(1000)));
    }

    #[test]
    fn excluded_directories_are_scanned_only_if_necessary() {
        let ignore = IgnorePatterns::parse("*\n!src/main\n!deep/*/keep").unwrap();
        assert!(ignore.may_include_below("src"));
        assert!(ignore.may_include_below("deep/any"));
        assert!(!ignore.may_include_below("target"));
        assert!(!ignore.may_include_below("src/main"));
        assert!(IgnorePatterns::parse("*\n!**.md").unwrap().may_include_below("target/deep"));
        assert!(!IgnorePatterns::parse("*").unwrap().may_include_below("src"));
        assert!(IgnorePatterns::parse("!").is_err());
    }
}
