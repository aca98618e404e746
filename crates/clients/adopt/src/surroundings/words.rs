//! Splits the text of a shell script into commands. It only has to find the calls of Docker, so it knows no
//! control structures, and accepts any text.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Variable that stands for `$(dirname "$0")` and its relatives. No script can have this name.
pub(super) const SCRIPT_DIRECTORY: &str = "0_directory";
/// Text in place of a value that only running the script would show.
const UNKNOWN: &str = "$?";
/// Deepest nesting of `$(…)` whose commands are found.
const MAX_DEPTH: usize = 8;
/// Longest word after the expansion of its variables, which can double a text in each line.
const MAX_WORD_BYTES: usize = 4096;

#[derive(Default)]
struct Splitter {
    commands: Vec<Vec<String>>,
    words: Vec<String>,
    word: String,
}

impl Splitter {
    fn end_word(&mut self) {
        if !self.word.is_empty() {
            self.words.push(std::mem::take(&mut self.word));
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        if !self.words.is_empty() {
            self.commands.push(std::mem::take(&mut self.words));
        }
    }

    fn substitute(&mut self, inner: &str, depth: usize) {
        if inner.contains("dirname") {
            self.word.push_str(&format!("${{{SCRIPT_DIRECTORY}}}"));
        } else if inner.trim() == "pwd" {
            self.word.push_str("${PWD}");
        } else if let Some(program) = inner.strip_prefix("which ").or(inner.strip_prefix("command -v ")) {
            self.word.push_str(program.trim());
        } else {
            self.word.push_str(UNKNOWN);
            if depth < MAX_DEPTH {
                self.commands.extend(split_nested(inner, depth + 1));
            }
        }
    }
}

/// Returns the words of each command, without their quotes.
pub(super) fn split(text: &str) -> Vec<Vec<String>> {
    split_nested(text, /* depth */ 0)
}

fn split_nested(text: &str, depth: usize) -> Vec<Vec<String>> {
    let mut splitter = Splitter::default();
    let mut chars = text.chars().peekable();
    let mut is_quoted = false;
    while let Some(next) = chars.next() {
        match next {
            '\\' => splitter.word.extend(chars.next().filter(|escaped| *escaped != '\n')),
            '"' => is_quoted = !is_quoted,
            '`' => splitter.substitute(&read_until(&mut chars, '`'), depth),
            '$' if chars.peek() == Some(&'(') => splitter.substitute(&read_parentheses(&mut chars), depth),
            _ if is_quoted => splitter.word.push(next),
            '\'' => splitter.word.push_str(&read_until(&mut chars, '\'')),
            '#' if splitter.word.is_empty() => {
                read_until(&mut chars, '\n');
                splitter.end_command();
            }
            '\n' | ';' | '&' | '|' | '(' | ')' => splitter.end_command(),
            ' ' | '\t' | '\r' | '<' | '>' => splitter.end_word(),
            _ => splitter.word.push(next),
        }
    }
    splitter.end_command();
    splitter.commands
}

fn read_until(chars: &mut Peekable<Chars<'_>>, end: char) -> String {
    chars.take_while(|next| *next != end).collect()
}

/// Returns the text between the parenthesis that comes next and its partner.
fn read_parentheses(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut depth = 1_usize;
    let is_inside = |next: &char| {
        match next {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        depth > 0
    };
    chars.skip(1).take_while(is_inside).collect()
}

/// Replaces the variables in a word, and `~` at its start.
pub(super) fn expand(word: &str, variables: &BTreeMap<String, String>) -> String {
    let home = word.strip_prefix('~').map(|rest| format!("${{HOME}}{rest}"));
    let mut rest = home.as_deref().unwrap_or(word);
    let mut expanded = String::new();
    while let Some((before, after)) = rest.split_once('$') {
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let end = after.find(|next: char| !is_in_name(next)).unwrap_or(after.len());
        let (reference, remainder) = braced.unwrap_or(after.split_at(end));
        let (name, default) = reference.split_once(":-").unwrap_or((reference, UNKNOWN));
        expanded.push_str(before);
        expanded.push_str(variables.get(name).map_or(default, String::as_str));
        if expanded.len() > MAX_WORD_BYTES {
            return UNKNOWN.to_owned();
        }
        rest = remainder;
    }
    expanded + rest
}

fn is_in_name(next: char) -> bool {
    next.is_ascii_alphanumeric() || next == '_'
}

/// Returns the name and the value, if the word is `NAME=VALUE`.
pub(super) fn parse_assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| !name.is_empty() && name.chars().all(is_in_name))
}

/// Returns whether an expanded word has a part that is not known.
pub(super) fn is_vague(word: &str) -> bool {
    word.contains(['$', '*'])
}
