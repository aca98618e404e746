//! Replaces variables in a Dockerfile (`$x`, `${x}`, `${x:-d}`, `${x#pattern}`), and removes quotes and
//! escapes.

mod value_pattern;

use anyhow::{Result, anyhow, bail, ensure};
use value_pattern::{Edge, Preference, ValuePattern};

/// Largest size of the result in bytes. Without a limit, variables that repeat other variables could fill the
/// memory.
const MAX_RESULT_SIZE: usize = 1 << 20;
/// Largest depth of nested variables. Each level is a recursive call, which needs space on the stack.
const MAX_DEPTH: usize = 32;

/// Replaces variables in words and heredocs.
pub struct Expander<'a> {
    /// Escape character.
    pub escape: char,
    /// Returns the value of a variable, if it is set.
    pub lookup: &'a dyn Fn(&str) -> Option<String>,
}

impl Expander<'_> {
    /// Replaces the variables in a word, except in single quotes, and removes the quotes.
    ///
    /// # Errors
    /// If the syntax is invalid, or a variable required by `${x:?message}` is not set.
    pub fn expand_word(&self, word: &str) -> Result<String> {
        Scanner { expander: self, rest: word, depth: 0, has_quotes: true }.read_until(&[], Escapes::Remove)
    }

    /// Replaces the variables in a heredoc, and removes escape characters. Quotes are kept.
    ///
    /// # Errors
    /// See [`Expander::expand_word`].
    pub fn expand_heredoc(&self, text: &str) -> Result<String> {
        Scanner { expander: self, rest: text, depth: 0, has_quotes: false }.read_until(&[], Escapes::Remove)
    }
}

/// Treatment of escape characters in a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Escapes {
    Remove,
    /// For the parts of `${x/pattern/text}` and similar forms. The pattern interprets escapes itself later.
    /// In the replacement text they are kept because BuildKit does so.
    Keep,
}

/// Position in a text whose variables are being replaced.
struct Scanner<'a, 'b> {
    expander: &'a Expander<'a>,
    rest: &'b str,
    /// Number of `${` that are not closed yet.
    depth: usize,
    /// Set if quotes have a meaning. In a heredoc, they are normal characters.
    has_quotes: bool,
}

impl Scanner<'_, '_> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let c = chars.next();
        self.rest = chars.as_str();
        c
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Expands the text up to the first of `stops`, which is not consumed. With an empty `stops`, expands all
    /// remaining text. Stops are only used inside `${…}`, so reaching the end before one of them means that
    /// the `}` is missing.
    fn read_until(&mut self, stops: &[char], escapes: Escapes) -> Result<String> {
        let mut out = String::new();
        while let Some(c) = self.peek() {
            if stops.contains(&c) {
                return Ok(out);
            }
            self.next();
            match c {
                '\'' if self.has_quotes => loop {
                    match self.next() {
                        Some('\'') => break,
                        Some(c) => out.push(c),
                        None => bail!("a closing single quote is missing"),
                    }
                },
                '"' if self.has_quotes => self.read_double_quoted(&mut out, escapes)?,
                '$' => out.push_str(&self.read_variable()?),
                c if c == self.expander.escape => {
                    if escapes == Escapes::Keep {
                        out.push(c);
                    }
                    if let Some(escaped) = self.next() {
                        out.push(escaped);
                    }
                }
                c => out.push(c),
            }
            check_size(&out)?;
        }
        if stops.is_empty() { Ok(out) } else { Err(anyhow!("the }} after a ${{ is missing")) }
    }

    /// Expands the text after an opening `"`, up to and including the closing one. As in a shell, only `"`,
    /// `$` and the escape character can be escaped here. Before other characters, the escape character is
    /// literal.
    fn read_double_quoted(&mut self, out: &mut String, escapes: Escapes) -> Result<()> {
        loop {
            match self.next() {
                Some('"') => return Ok(()),
                Some('$') => out.push_str(&self.read_variable()?),
                Some(c) if c == self.expander.escape => match self.peek() {
                    Some(next) if next == '"' || next == '$' || next == self.expander.escape => {
                        self.next();
                        if escapes == Escapes::Keep {
                            out.push(c);
                        }
                        out.push(next);
                    }
                    _ => out.push(c),
                },
                Some(c) => out.push(c),
                None => bail!("a closing double quote is missing"),
            }
            check_size(out)?;
        }
    }

    /// Reads the variable after a `$`.
    fn read_variable(&mut self) -> Result<String> {
        if self.peek() == Some('{') {
            self.next();
            return self.read_braced_variable();
        }
        match self.read_name() {
            name if name.is_empty() => Ok("$".into()),
            name => Ok((self.expander.lookup)(&name).unwrap_or_default()),
        }
    }

    /// Reads the name of a variable, or a special parameter of a shell such as `12` or `@`. The latter are
    /// never set.
    fn read_name(&mut self) -> String {
        let end = match self.peek() {
            Some(c) if "@*#?-$!".contains(c) => Some(1),
            Some(c) if c.is_ascii_digit() => self.rest.find(|c: char| !c.is_ascii_digit()),
            _ => self.rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_'),
        };
        let end = end.unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        name.to_owned()
    }

    /// Reads an expression after its `${`, up to and including the `}`, and returns its value.
    fn read_braced_variable(&mut self) -> Result<String> {
        self.depth += 1;
        ensure!(self.depth <= MAX_DEPTH, "variables are nested too deeply");
        let name = self.read_name();
        ensure!(!name.is_empty(), "${{}} contains no variable name");
        let value = (self.expander.lookup)(&name);
        let replaced = match self.next() {
            Some('}') => {
                self.depth -= 1;
                return Ok(value.unwrap_or_default());
            }
            // `${x:-word}`, `${x:+word}` and `${x:?word}`.
            Some(':') => {
                let Some(modifier) = self.next() else { bail!("the }} after a ${{ is missing") };
                let word = self.read_until(&['}'], Escapes::Remove)?;
                // With a colon, an empty value counts as not set.
                apply_modifier(&name, value.filter(|v| !v.is_empty()), modifier, word)?
            }
            Some(modifier @ ('-' | '+' | '?')) => {
                let word = self.read_until(&['}'], Escapes::Remove)?;
                apply_modifier(&name, value, modifier, word)?
            }
            // `${x#prefix}` and `${x%suffix}` remove the shortest match, `##` and `%%` the longest.
            Some(operator @ ('#' | '%')) => {
                let edge = if operator == '#' { Edge::Start } else { Edge::End };
                let mut preference = Preference::Shortest;
                if self.peek() == Some(operator) {
                    self.next();
                    preference = Preference::Longest;
                }
                let pattern = self.read_until(&['}'], Escapes::Keep)?;
                ValuePattern::parse(&pattern).remove(&value.unwrap_or_default(), edge, preference)?
            }
            // `${x/pattern/text}` replaces the first match, `${x//pattern/text}` all matches.
            Some('/') => {
                let all = self.peek() == Some('/');
                if all {
                    self.next();
                }
                let pattern = self.read_until(&['/', '}'], Escapes::Keep)?;
                let mut replacement = String::new();
                if self.peek() == Some('/') {
                    self.next();
                    replacement = self.read_until(&['}'], Escapes::Keep)?;
                }
                let value = value.unwrap_or_default();
                ValuePattern::parse(&pattern).replace(&value, &replacement, all, MAX_RESULT_SIZE)?
            }
            Some(c) => bail!("${{{name}{c}...}} is not a supported expression"),
            None => bail!("the }} after a ${{ is missing"),
        };
        self.depth -= 1;
        match self.next() {
            Some('}') => Ok(replaced),
            _ => Err(anyhow!("the }} after a ${{ is missing")),
        }
    }
}

/// Returns the result of an expression with a modifier. `value` is `None` if the variable is not set.
///
/// | expression | set | not set |
/// |---|---|---|
/// | `${name-word}` | the value | `word` |
/// | `${name+word}` | `word` | empty |
/// | `${name?word}` | the value | error with `word` |
fn apply_modifier(name: &str, value: Option<String>, modifier: char, word: String) -> Result<String> {
    match (modifier, value) {
        ('-' | '?', Some(value)) => Ok(value),
        ('-', None) => Ok(word),
        ('+', Some(_)) => Ok(word),
        ('+', None) => Ok(String::new()),
        ('?', None) if word.is_empty() => Err(anyhow!("{name} is not set")),
        ('?', None) => Err(anyhow!("{name}: {word}")),
        (other, _) => Err(anyhow!("${{{name}:{other}...}} is not a supported expression")),
    }
}

fn check_size(result: &str) -> Result<()> {
    ensure!(result.len() <= MAX_RESULT_SIZE, "the result is longer than {MAX_RESULT_SIZE} bytes");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expansion_ends_when_the_result_is_too_long() {
        for quote in ["", "\""] {
            let count = std::cell::Cell::new(0);
            let lookup = |_: &str| {
                count.set(count.get() + 1);
                Some("x".repeat(MAX_RESULT_SIZE))
            };
            let word = format!("{quote}{}{quote}", "$a ".repeat(100));
            let error =
                Expander { escape: '\\', lookup: &lookup }.expand_word(&word).unwrap_err().to_string();
            assert!(error.contains("is longer than"), "{error}");
            assert!(count.get() <= 2, "{} variables were read", count.get());
        }
    }

    fn expand(word: &str) -> Result<String, String> {
        let lookup = |name: &str| match name {
            "x" => Some("abc".to_owned()),
            "path" => Some("/a/b/c.tar.gz".to_owned()),
            "empty" => Some(String::new()),
            "stars" => Some("xx**[a]".to_owned()),
            _ => None,
        };
        Expander { escape: '\\', lookup: &lookup }.expand_word(word).map_err(|error| error.to_string())
    }

    #[test]
    fn words_are_expanded_like_in_docker() {
        for (word, wanted) in [
            ("plain", "plain"),
            ("$x", "abc"),
            ("${x}d", "abcd"),
            ("a$xb", "a"),
            ("\\$x", "$x"),
            ("'$x'", "$x"),
            ("\"$x y\"", "abc y"),
            ("\"a\\nb\"", "a\\nb"),
            ("a\\ b", "a b"),
            ("${none:-d}", "d"),
            ("${empty:-d}", "d"),
            ("${empty-d}", ""),
            ("${x:+yes}", "yes"),
            ("${none:+yes}", ""),
            ("${empty+yes}", "yes"),
            ("${none:-${x:-y}}", "abc"),
            ("${path##*/}", "c.tar.gz"),
            ("${path#*/}", "a/b/c.tar.gz"),
            ("${path%.*}", "/a/b/c.tar"),
            ("${path%%.*}", "/a/b/c"),
            ("${path//\\//-}", "-a-b-c.tar.gz"),
            ("${path/a/x}", "/x/b/c.tar.gz"),
            // An escape makes `*` a normal character. In the replacement, escapes stay.
            ("${stars%%\\**}", "xx"),
            ("${stars/\"\\*\"/-}", "xx-*[a]"),
            ("${path//\\//\\/}", "\\/a\\/b\\/c.tar.gz"),
            ("${stars%[a]}", "xx**"),
            ("${empty/*/x}", "x"),
            ("$", "$"),
            ("$1", ""),
            ("$12 $$ ${@}", "  "),
            ("100%", "100%"),
        ] {
            assert_eq!(expand(word).as_deref(), Ok(wanted), "{word}");
        }
    }

    #[test]
    fn heredocs_keep_quotes_but_no_escape_characters() {
        let lookup = |name: &str| (name == "x").then(|| "abc".to_owned());
        let expander = Expander { escape: '\\', lookup: &lookup };
        for (text, wanted) in [
            ("one\\\ntwo\n", "one\ntwo\n"),
            ("say \\\"hi\\\" \\'x\\' \"$x\" '$x'", "say \"hi\" 'x' \"abc\" 'abc'"),
            ("\\d+ \\\\d+ \\$x", "d+ \\d+ $x"),
            ("${none:-\"a\"} $1|$@|$$|$?", "\"a\" |||"),
            ("it's", "it's"),
        ] {
            assert_eq!(expander.expand_heredoc(text).unwrap(), wanted, "{text}");
        }
    }

    #[test]
    fn syntax_errors_are_reported() {
        for (word, wanted) in [
            ("${x", "the } after a ${ is missing"),
            ("${}", "${} contains no variable name"),
            ("'x", "a closing single quote is missing"),
            ("\"x", "a closing double quote is missing"),
            ("${none:?give it}", "none: give it"),
            ("${x^}", "${x^...} is not a supported expression"),
        ] {
            assert_eq!(expand(word), Err(wanted.to_owned()), "{word}");
        }
    }
}
