//! Splits the arguments of a Dockerfile's instructions into flags, words and pairs, by the rules of Docker.

use anyhow::{Result, anyhow, bail};

/// Returns the text after the first word.
pub(crate) fn strip_keyword(text: &str) -> &str {
    text.trim_start().split_once(char::is_whitespace).map_or("", |(_, rest)| rest.trim_start())
}

/// Flag of an instruction: `--name` or `--name=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flag {
    pub name: String,
    pub value: Option<String>,
}

/// Parses the flags at the start, and returns the remaining text. Quotes in flags are removed.
pub(crate) fn take_flags(text: &str, escape: char) -> (Vec<Flag>, &str) {
    let mut flags = Vec::new();
    let mut rest = text.trim_start();
    while rest.starts_with("--") {
        let (word, after_word) = take_unquoted_word(rest, escape);
        rest = after_word.trim_start();
        // `--` alone ends the flags.
        if word == "--" {
            break;
        }
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (word.as_str(), None),
        };
        flags.push(Flag { name: name["--".len()..].to_owned(), value });
    }
    (flags, rest)
}

/// Returns the first word without its quotes and escape characters, and the text after that word. For
/// example, `--chown="a b" src` gives `--chown=a b` and ` src`.
fn take_unquoted_word(text: &str, escape: char) -> (String, &str) {
    let mut word = String::new();
    let mut open_quote = None;
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match open_quote {
            None if c.is_whitespace() => return (word, &text[at..]),
            None if c == '"' || c == '\'' => open_quote = Some(c),
            Some(quote) if c == quote => open_quote = None,
            _ if c == escape => {
                if let Some((_, escaped)) = chars.next() {
                    word.push(escaped);
                }
            }
            _ => word.push(c),
        }
    }
    (word, "")
}

/// Parses a JSON list of strings. Returns `None` for other text.
pub(crate) fn parse_json_list(text: &str) -> Option<Vec<String>> {
    let text = text.trim();
    if text.starts_with('[') { serde_json::from_str(text).ok() } else { None }
}

/// Parses a JSON list, or splits other text at all white space. Quotes are normal characters of the words.
pub(crate) fn split_list(text: &str) -> Vec<String> {
    parse_json_list(text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect())
}

/// Splits a string at white space that is neither quoted nor escaped: `a="b c" d` gives `a="b c"` and `d`.
///
/// Words keep their quotes and escapes, because these also control the replacement of variables.
/// `Expander::expand_word` removes them later, when it replaces the variables.
pub(crate) fn split_quoted_words(text: &str, escape: char) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match quote {
            None if c.is_whitespace() => {
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                continue;
            }
            None if c == '"' || c == '\'' => quote = Some(c),
            Some(q) if c == q => quote = None,
            // A backslash has no special meaning in single quotes.
            Some('\'') => {}
            _ if c == escape => {
                word.push(c);
                word.extend(chars.next());
                continue;
            }
            _ => {}
        }
        word.push(c);
    }
    if !word.is_empty() {
        words.push(word);
    }
    words
}

/// Splits a string like [`split_quoted_words`], but `<<` and the word after it stay together, because
/// `<< EOF` also starts a heredoc.
pub(crate) fn split_heredoc_words(text: &str, escape: char) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in split_quoted_words(text, escape) {
        match words.last_mut() {
            Some(last) if is_heredoc_operator(last) => {
                last.push(' ');
                last.push_str(&word);
            }
            _ => words.push(word),
        }
    }
    words
}

/// Returns whether a word is `<<` or `<<-`, possibly after a file descriptor.
fn is_heredoc_operator(word: &str) -> bool {
    matches!(word.trim_start_matches(|c: char| c.is_ascii_digit()), "<<" | "<<-")
}

/// Parses `key=value` pairs, or the old form `key value`, in which the value can have spaces.
pub(crate) fn parse_pairs(text: &str, escape: char) -> Result<Vec<(String, String)>> {
    let words = split_quoted_words(text, escape);
    let Some(first) = words.first() else { return Ok(Vec::new()) };
    if !first.contains('=') {
        let Some((name, value)) = text.trim().split_once(char::is_whitespace) else {
            bail!("{first} has no value: write {first}=VALUE");
        };
        return Ok(vec![(name.to_owned(), value.trim_start().to_owned())]);
    }
    let pair = |word: String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        Some(_) => Err(anyhow!("the name before '=' is missing in {word:?}")),
        None => Err(anyhow!("{word:?} is not NAME=VALUE: quote values with spaces")),
    };
    words.into_iter().map(pair).collect()
}

/// Splits a line of comma-separated values, which can be quoted.
pub(crate) fn split_comma_separated(text: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            // Between quotes, two quotes stand for a literal quote.
            '"' if quoted && chars.peek() == Some(&'"') => {
                chars.next();
                field.push('"');
            }
            '"' => quoted = !quoted,
            ',' if !quoted => fields.push(std::mem::take(&mut field)),
            c => field.push(c),
        }
    }
    fields.push(field);
    fields
}
