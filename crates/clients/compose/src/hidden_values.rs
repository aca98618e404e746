//! Keeps the values of variables out of errors and warnings. A value may be a password, and the messages end
//! up in the logs of pipelines.
//!
//! The parsers see only the replaced texts, and quote what they reject. So the finished messages get the
//! variables back in place of their values, whichever parser has made them.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::replace_marks;
use wharf_units::text::escape_value;

use crate::interpolate::Variables;
use crate::report::Pos;

/// Shortest value that is looked for outside of quotes. A shorter one is too often a word of the message.
const MIN_UNQUOTED_BYTES: usize = 4;
/// Length from which a text is neither a keyword nor a word of a message.
const LONG_TEXT_CHARS: usize = 16;
/// Longest text of a file that takes the place of a quotation.
const MAX_WRITTEN_CHARS: usize = 200;
/// End of a text that was cut.
const ELLIPSIS: &str = "...";

/// Scalar with variables.
#[derive(Debug)]
struct Replacement {
    written: String,
    result: String,
}

/// The scalars with variables, and the values that they have used.
#[derive(Debug, Default)]
pub(crate) struct HiddenValues {
    scalars: BTreeMap<Pos, Replacement>,
    /// Names with their values. An included project may give a name another value.
    values: BTreeSet<(String, String)>,
}

/// A value or a part of it as a message has it, and the text that takes its place.
#[derive(Clone)]
struct Occurrence {
    text: String,
    substitute: String,
}

impl HiddenValues {
    /// Remembers a scalar before and after the replacement of its variables.
    pub(crate) fn add(&mut self, pos: Pos, written: &str, result: &str, variables: &Variables) {
        let used = BTreeSet::from_iter(list_names(written))
            .into_iter()
            .filter_map(|name| variables.get_key_value(name));
        // An unused variable costs nothing in the project's budget, so it must not be copied.
        let used = used.filter(|(_, value)| value.len() <= result.len());
        self.values.extend(used.map(|(name, value)| (name.clone(), value.clone())));
        self.scalars.insert(pos, Replacement { written: written.to_owned(), result: result.to_owned() });
    }

    /// Returns a scalar with variables as its file has it.
    pub(crate) fn find_written(&self, pos: Pos) -> Option<&str> {
        self.scalars.get(&pos).map(|scalar| scalar.written.as_str())
    }

    /// Hides the values in the message and the hint about a position. `file` is the text of its file.
    pub(crate) fn hide(&self, pos: Pos, file: &str, message: &mut String, hint: Option<&mut String>) {
        let scalar = self.scalars.get(&pos);
        let hint_text = hint.as_deref().map_or("", String::as_str);
        let mut quoted = Vec::new();
        if let Some(scalar) = scalar {
            // A hint may quote the keyword with which a misspelt value begins.
            let whole = list_quotations(hint_text).into_iter().filter(|text| has_word(&scalar.result, text));
            let quotations = list_quotations(message).into_iter().chain(whole);
            quoted.extend(quotations.filter_map(|text| self.find_part(scalar, text)));
        }
        let mut anywhere = self.list_values(scalar, message, hint_text);
        anywhere.extend(quoted.iter().cloned());
        anywhere.extend(scalar.into_iter().flat_map(|scalar| list_changed_parts(scalar, message)));
        // What the file itself has is no secret, and may be a part of the key's path.
        anywhere.retain(|found| found.text.len() >= MIN_UNQUOTED_BYTES && !file.contains(&found.text));
        anywhere.sort_by_key(|found| std::cmp::Reverse(found.text.len()));
        let hide = |text: &str| {
            let text = quoted.iter().fold(text.to_owned(), |text, found| found.replace_quoted(&text));
            anywhere.iter().fold(text, |text, found| found.replace_words(&text))
        };
        if let Some(hint) = hint {
            *hint = hide(hint);
        }
        let hidden = hide(message);
        if hidden != *message {
            *message = hidden + " (the value of a variable is not shown)";
        }
    }

    /// Returns a quotation if it is a part of a scalar that the file does not have. Parsers split their
    /// texts, so this is often only a part of a value.
    fn find_part(&self, scalar: &Replacement, quotation: &str) -> Option<Occurrence> {
        let part = quotation.to_lowercase();
        let has_part = |text: &str| list_forms(text).iter().any(|form| form.to_lowercase().contains(&part));
        if part.is_empty() || !has_part(&scalar.result) || has_word(&scalar.written, quotation) {
            return None;
        }
        let names = BTreeSet::from_iter(list_names(&scalar.written));
        let mut values = self.values.iter().filter(|(name, _)| names.contains(name.as_str()));
        let substitute = match values.find(|(_, value)| has_part(value)) {
            Some((name, _)) => format!("${{{name}}}"),
            None if has_part(&scalar.written) => return None,
            None => escape_value(&String::from_iter(scalar.written.chars().take(MAX_WRITTEN_CHARS))),
        };
        Some(Occurrence { text: quotation.to_owned(), substitute })
    }

    /// Returns the whole values that a message or its hint has, and the one within which the message was cut.
    fn list_values(&self, scalar: Option<&Replacement>, message: &str, hint: &str) -> Vec<Occurrence> {
        let own = BTreeSet::from_iter(scalar.into_iter().flat_map(|scalar| list_names(&scalar.written)));
        let is_shown = |text: &str| message.contains(text) || hint.contains(text);
        let uncut = message.strip_suffix(ELLIPSIS).unwrap_or_default();
        let mut occurrences = Vec::new();
        for (name, value) in &self.values {
            let starts = list_forms(&String::from_iter(value.chars().take(LONG_TEXT_CHARS)));
            if value.is_empty() || !starts.iter().any(|start| is_shown(start)) {
                continue;
            }
            for (form, start) in list_forms(value).into_iter().zip(starts) {
                // A message about a mapping or about another key may have the value, too.
                if own.contains(name.as_str()) || may_be_password(value) || is_shown(&format!("\"{form}\"")) {
                    let mut ends = uncut.match_indices(&start).map(|(at, _)| &uncut[at..]);
                    let cut = ends.find(|end| form.starts_with(end)).map(str::to_owned);
                    let texts = cut.into_iter().chain([form]).filter(|text| is_shown(text));
                    occurrences
                        .extend(texts.map(|text| Occurrence { text, substitute: format!("${{{name}}}") }));
                }
            }
        }
        occurrences
    }
}

impl Occurrence {
    fn replace_quoted(&self, text: &str) -> String {
        let Occurrence { text: value, substitute } = self;
        let replace =
            |text: &str, end: &str| text.replace(&format!("\"{value}{end}"), &format!("\"{substitute}{end}"));
        replace(&replace(text, "\""), ELLIPSIS)
    }

    /// Replaces the value, unless it could be a mere part of another word.
    fn replace_words(&self, text: &str) -> String {
        let mut replaced = String::new();
        let mut copied = 0;
        for (start, value) in text.match_indices(&self.text) {
            if is_word(text, start, value) || may_be_password(value) {
                replaced.extend([&text[copied..start], self.substitute.as_str()]);
                copied = start + value.len();
            }
        }
        replaced + &text[copied..]
    }
}

/// Returns the words of a scalar that a message has in a form that a parser has changed, such as a normalised
/// path. Outside of quotes, words in lower case are taken for the message's own.
fn list_changed_parts(scalar: &Replacement, message: &str) -> Vec<Occurrence> {
    fn split(text: &str) -> impl Iterator<Item = &str> {
        text.split(|c: char| !c.is_alphanumeric())
    }
    // The mark of an encrypted value has only the name of its variable.
    let result = replace_marks(&scalar.result, |_| Some(" ".to_owned())).to_lowercase();
    let words = BTreeSet::from_iter(split(&result));
    let quoted = list_quotations(message).into_iter().flat_map(split);
    let shown = quoted.chain(split(message).filter(|word| may_be_password(word)));
    let parts = shown.filter(|word| words.contains(word.to_lowercase().as_str()));
    // Libraries use single quotes.
    let enclosed = message.split('\'').skip(1).filter(|part| result.contains(&part.to_lowercase()));
    parts
        .chain(enclosed)
        .map(|word| Occurrence { text: word.to_owned(), substitute: "…".to_owned() })
        .collect()
}

/// Returns the names that follow a dollar sign.
pub(crate) fn list_names(written: &str) -> impl Iterator<Item = &str> {
    written.split('$').skip(1).filter_map(|rest| {
        rest.trim_start_matches('{').split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()
    })
}

/// Returns a text as messages show it: plain, and with the escapes of a quotation.
fn list_forms(text: &str) -> [String; 2] {
    let quoted = format!("{text:?}");
    [escape_value(text), escape_value(&quoted[1..quoted.len() - 1])]
}

/// Returns whether a value is neither a directory nor a word that any message could have.
fn may_be_password(value: &str) -> bool {
    !value.starts_with('/')
        && (value.len() >= LONG_TEXT_CHARS || value.contains(|c: char| !c.is_ascii_lowercase()))
}

/// Returns the texts between double quotes. A message that was cut may lack the last quote.
fn list_quotations(text: &str) -> Vec<&str> {
    let mut quotations = Vec::new();
    let mut start = None;
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        if c == '"' && !is_escaped {
            match start.take() {
                Some(start) => quotations.push(&text[start..index]),
                None => start = Some(index + 1),
            }
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    quotations.extend(start.and_then(|start| text[start..].strip_suffix(ELLIPSIS)));
    quotations
}

/// Returns whether `text` has `part`, and not only within a longer word.
fn has_word(text: &str, part: &str) -> bool {
    list_forms(text).iter().any(|form| form.match_indices(part).any(|(start, _)| is_word(form, start, part)))
}

fn is_word(text: &str, start: usize, part: &str) -> bool {
    !text[..start].ends_with(char::is_alphanumeric)
        && !text[start + part.len()..].starts_with(char::is_alphanumeric)
}
