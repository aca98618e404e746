//! Replaces variables in the scalars of Compose files:
//! `$A ${A} ${A:-b} ${A-b} ${A:?e} ${A?e} ${A:+b} ${A+b} $$`, also nested.

use std::collections::BTreeMap;

use crate::report::{Pos, Report};
use crate::tree::{Budget, Node, Scalar, Style, Value};
use crate::variable_uses::Lookup;

/// Largest depth of nested expressions.
const MAX_NESTING: usize = 32;

/// Largest size of one scalar after interpolation.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// Variables by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// Reason why a string cannot be interpolated. `offset` is the position of the error in characters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InterpolationError {
    pub(crate) offset: usize,
    pub(crate) message: String,
    pub(crate) hint: Option<&'static str>,
    /// Replaces a `message` that quotes the string, where that may be a secret.
    pub(crate) discreet_message: Option<&'static str>,
}

/// Replaces the variables in every scalar below `node`. Keys are not changed.
pub(crate) fn interpolate(node: &mut Node, variables: &Variables, report: &mut Report, budget: &Budget) {
    match &mut node.value {
        Value::Null => {}
        Value::Scalar(scalar) => interpolate_scalar(scalar, node.pos, variables, report, budget),
        Value::List(items) => {
            for item in items {
                interpolate(item, variables, report, budget);
            }
        }
        Value::Map(map) => {
            for entry in map.values_mut() {
                interpolate(&mut entry.value, variables, report, budget);
            }
        }
    }
}

fn interpolate_scalar(
    scalar: &mut Scalar,
    pos: Pos,
    variables: &Variables,
    report: &mut Report,
    budget: &Budget,
) {
    if !scalar.text.contains('$') {
        return;
    }
    if let Some(name) = find_make_variable(&scalar.text) {
        let message = format!("$({name}) is not replaced");
        report.warn(pos, message, Some(format!("write ${{{name}}} to insert the value of the variable")));
    }
    match substitute_with_lookups(&scalar.text, variables, &mut |name| report.warn_unset(pos, name)) {
        Ok((text, lookups)) => {
            report.variable_uses.add(pos, lookups);
            if !budget.spend_on_copy(&text) {
                report.error(pos, "the project is too large after replacing variables");
                report.suppress(pos);
                scalar.text.clear();
                return;
            }
            report.hidden_values.add(pos, &scalar.text, &text, variables);
            *scalar = Scalar { text, style: Style::Text };
        }
        Err(failure) => {
            let error_pos = locate_error(&scalar.text, failure.offset, pos, report);
            match failure.hint {
                Some(hint) => report.error_hint(error_pos, failure.message, hint),
                None => report.error(error_pos, failure.message),
            }
            // Later steps get an empty string and report no further errors about it.
            report.suppress(pos);
            *scalar = Scalar { text: String::new(), style: Style::Invalid };
        }
    }
}

/// Returns the position in the file of the character at `offset` of a string that starts at `start`.
///
/// Quotes, escapes and folded lines shift the offset, so the faulty expression is searched for in the text of
/// the file. If it is not found, the result is `start`.
fn locate_error(text: &str, offset: usize, start: Pos, report: &Report) -> Pos {
    let byte_offset = text.char_indices().nth(offset).map_or(text.len(), |(byte_offset, _)| byte_offset);
    let (before, rest) = text.split_at(byte_offset);
    let line = rest.split('\n').next().unwrap_or(rest);
    let needle = match line.find('}') {
        // The whole expression: `${A!}` of `${A!} b`.
        Some(brace) => &line[..=brace],
        // The closing brace is missing, so only the first word: `${A` of `${A b`.
        None => line.split_whitespace().next().unwrap_or(line),
    };
    // Equal expressions before the error are skipped.
    report.locate(start, needle, before.matches(needle).count()).unwrap_or(start)
}

/// Returns the name of the first variable in the syntax of Makefiles, `$(NAME)`, which a shell would run as a
/// command.
fn find_make_variable(text: &str) -> Option<&str> {
    text.match_indices("$(").find_map(|(at, _)| {
        let (name, _) = text[at + 2..].split_once(')')?;
        let is_valid = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
        (name.starts_with(|c: char| c.is_ascii_uppercase()) && name.chars().all(is_valid)).then_some(name)
    })
}

/// Replaces the variables in a string. Calls `unset` for each variable that has no value and is replaced by
/// an empty string. Fails for a malformed expression, for a required variable without a value, and for a
/// password hash that would be damaged by the replacement.
pub(crate) fn substitute(
    text: &str,
    variables: &Variables,
    unset: &mut dyn FnMut(&str),
) -> Result<String, InterpolationError> {
    substitute_with_lookups(text, variables, unset).map(|(text, _)| text)
}

/// Does what [`substitute`] does, and also returns the variables on which the result depends.
fn substitute_with_lookups(
    text: &str,
    variables: &Variables,
    unset: &mut dyn FnMut(&str),
) -> Result<(String, Vec<Lookup>), InterpolationError> {
    let chars: Vec<char> = text.chars().collect();
    let closing_braces = match_braces(&chars);
    let mut interpolator = Interpolator {
        chars: &chars,
        closing_braces,
        at: 0,
        variables,
        unset,
        first_unset: None,
        lookups: Vec::new(),
    };
    let is_used = true;
    let result = interpolator.read_text(TextEnd::Input, is_used, 0)?;
    match interpolator.first_unset {
        Some(offset) if contains_password_hash(text) => Err(InterpolationError {
            offset,
            discreet_message: None,
            message:
                "this looks like a password hash, but each $ followed by a name is replaced as a variable"
                    .to_owned(),
            hint: Some("write $$ for each dollar sign, or use single quotes in an env file"),
        }),
        _ => Ok((result, interpolator.lookups)),
    }
}

/// Returns whether a string contains a password hash in the format of `htpasswd` and `mkpasswd`, such as
/// `$2y$10$...`.
fn contains_password_hash(text: &str) -> bool {
    // Names of hash algorithms, which are between the first two dollar signs of a hash.
    const SCHEMES: [&str; 16] = [
        "1", "2", "2a", "2b", "2x", "2y", "5", "6", "7", "apr1", "argon2d", "argon2i", "argon2id", "gy",
        "scrypt", "y",
    ];
    text.match_indices('$').any(|(at, _)| {
        let is_at_word_start = !text[..at].ends_with(|c: char| c.is_alphanumeric() || c == '$');
        let scheme = text[at + 1..].split_once('$').map(|(scheme, _)| scheme);
        is_at_word_start
            && scheme.is_some_and(|scheme| SCHEMES.contains(&scheme) || scheme.starts_with("pbkdf2"))
    })
}

/// Finds the `}` of each `{`, by their positions. A `{` that is not closed is missing in the result.
fn match_braces(chars: &[char]) -> BTreeMap<usize, usize> {
    let mut open = Vec::new();
    let mut closing = BTreeMap::new();
    for (at, c) in chars.iter().enumerate() {
        match c {
            '{' => open.push(at),
            '}' => {
                if let Some(start) = open.pop() {
                    closing.insert(start, at);
                }
            }
            _ => {}
        }
    }
    closing
}

/// End of a text with variables.
#[derive(Clone, Copy)]
enum TextEnd {
    /// The end of the input.
    Input,
    /// The `}` at this position. Other braces belong to the text, as in `${OPTIONS:-{}}`.
    Brace(usize),
    /// The next `}`, because the braces in the text are not balanced.
    NextBrace,
}

/// Recursive descent parser that evaluates while it reads.
///
/// The parameter `is_used` of its methods is false inside a part whose value is discarded, such as `$B` in
/// `${A:-$B}` if `A` is set. Such a part is still parsed, but its unset variables cause no warnings or
/// errors.
struct Interpolator<'a> {
    chars: &'a [char],
    /// Position of the `}` of each `{`.
    closing_braces: BTreeMap<usize, usize>,
    /// Index in `chars` of the next character to read.
    at: usize,
    variables: &'a Variables,
    /// Called with the name of each variable that is used but has no value.
    unset: &'a mut dyn FnMut(&str),
    /// Position of the first variable without braces that has no value. It can be a part of a password hash,
    /// such as `$abc` in `$2y$10$abc`.
    first_unset: Option<usize>,
    /// Variables on which the result depends.
    lookups: Vec<Lookup>,
}

impl Interpolator<'_> {
    /// Reads up to `end`, and returns the text with its variables replaced.
    fn read_text(&mut self, end: TextEnd, is_used: bool, depth: usize) -> Result<String, InterpolationError> {
        if depth > MAX_NESTING {
            return Err(create_error(
                self.at,
                format!("variables are nested more than {MAX_NESTING} levels deep"),
                /* hint */ None,
            ));
        }
        let mut result = String::new();
        while let Some(&c) = self.chars.get(self.at) {
            let is_end = match end {
                TextEnd::Input => false,
                TextEnd::Brace(at) => self.at == at,
                TextEnd::NextBrace => c == '}',
            };
            match c {
                _ if is_end => return Ok(result),
                '$' => {
                    let value = self.read_expression(is_used, depth)?;
                    result.push_str(&value);
                    if result.len() > MAX_RESULT_BYTES {
                        let message = "the value is larger than 1 MiB after replacing variables";
                        return Err(create_error(0, message, /* hint */ None));
                    }
                }
                c => {
                    self.at += 1;
                    result.push(c);
                }
            }
        }
        Ok(result)
    }

    /// Reads an expression that starts with `$`.
    fn read_expression(&mut self, is_used: bool, depth: usize) -> Result<String, InterpolationError> {
        let start = self.at;
        self.at += 1;
        match self.chars.get(self.at) {
            Some('$') => {
                self.at += 1;
                Ok("$".to_owned())
            }
            Some('{') => {
                self.at += 1;
                self.read_braced_expression(start, is_used, depth)
            }
            Some(&c) if is_name_start(c) => {
                let name = self.read_name();
                if is_used && !self.variables.contains_key(&name) {
                    self.first_unset.get_or_insert(start);
                }
                Ok(self.value_or_empty(&name, is_used))
            }
            // `$` without a name is a literal dollar sign.
            _ => Ok("$".to_owned()),
        }
    }

    /// Reads the rest of an expression after `${`. `start` is the position of the dollar sign.
    ///
    /// ```text
    /// expression    A has a value    A has no value
    /// ${A}          the value        empty, with a warning
    /// ${A-word}     the value        word
    /// ${A?word}     the value        error that shows word
    /// ${A+word}     word             empty
    /// ```
    ///
    /// With a colon before the operator, an empty value is treated as no value.
    fn read_braced_expression(
        &mut self,
        start: usize,
        is_used: bool,
        depth: usize,
    ) -> Result<String, InterpolationError> {
        if !self.chars.get(self.at).copied().is_some_and(is_name_start) {
            let hint = "names consist of letters, digits and _, and do not start with a digit";
            return Err(create_error(start, "${ must be followed by a variable name", Some(hint)));
        }
        let name = self.read_name();
        if self.skip_character('}') {
            return Ok(self.value_or_empty(&name, is_used));
        }
        let treats_empty_as_unset = self.skip_character(':');
        let operator = self.chars.get(self.at).copied();
        let value = match self.variables.get(&name) {
            Some(value) if treats_empty_as_unset && value.is_empty() => None,
            value => value.cloned(),
        };
        let Some(operator @ ('-' | '?' | '+')) = operator else {
            return Err(if operator.is_none() {
                create_unclosed_error(start)
            } else {
                let hint = "valid forms are ${A}, ${A:-default}, ${A-default}, ${A:?message}, ${A?message}, ${A:+value} and ${A+value}";
                InterpolationError {
                    discreet_message: Some("malformed expression after ${"),
                    ..create_error(start, format!("malformed expression after ${{{name}"), Some(hint))
                }
            });
        };
        self.at += 1;
        // `+` uses its word if the variable has a value. `-` and `?` use their word if it has none.
        let needs_word = if operator == '+' { value.is_some() } else { value.is_none() };
        let is_word_used = is_used && needs_word;
        let opening_brace = start + 1;
        let end =
            self.closing_braces.get(&opening_brace).map_or(TextEnd::NextBrace, |at| TextEnd::Brace(*at));
        let word = self.read_text(end, is_word_used, depth + 1)?;
        if !self.skip_character('}') {
            return Err(create_unclosed_error(start));
        }
        let equals_default = operator == '-' && value.as_ref() == Some(&word);
        if is_used && !equals_default {
            self.lookups.extend(Lookup::new(&name, self.variables.get(&name)));
        }
        match (operator, value) {
            ('-', None) => Ok(word),
            ('-' | '?', Some(value)) => Ok(value),
            ('+', Some(_)) => Ok(word),
            ('?', None) if is_used => {
                let reason = if word.is_empty() { String::new() } else { format!(": {word}") };
                Err(create_error(
                    start,
                    format!("the required variable {name:?} has no value{reason}"),
                    /* hint */ None,
                ))
            }
            // `+` for a variable without a value, or `?` in an unused part.
            _ => Ok(String::new()),
        }
    }

    fn value_or_empty(&mut self, name: &str, is_used: bool) -> String {
        if is_used {
            self.lookups.extend(Lookup::new(name, self.variables.get(name)));
        }
        match self.variables.get(name) {
            Some(value) => value.clone(),
            None => {
                if is_used {
                    (self.unset)(name);
                }
                String::new()
            }
        }
    }

    fn read_name(&mut self) -> String {
        let start = self.at;
        while self.chars.get(self.at).is_some_and(|&c| is_name_start(c) || c.is_ascii_digit()) {
            self.at += 1;
        }
        self.chars[start..self.at].iter().collect()
    }

    /// Consumes the next character if it is `c`, and returns whether it was.
    fn skip_character(&mut self, c: char) -> bool {
        let found = self.chars.get(self.at) == Some(&c);
        self.at += usize::from(found);
        found
    }
}

fn create_error(offset: usize, message: impl Into<String>, hint: Option<&'static str>) -> InterpolationError {
    InterpolationError { offset, message: message.into(), hint, discreet_message: None }
}

fn create_unclosed_error(start: usize) -> InterpolationError {
    create_error(start, "${ is not closed", Some("add the missing }"))
}

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(text: &str) -> (Result<String, InterpolationError>, Vec<String>) {
        let variables = BTreeMap::from([("A".to_owned(), "1".to_owned()), ("E".to_owned(), String::new())]);
        let mut unset = Vec::new();
        let result = substitute(text, &variables, &mut |name| unset.push(name.to_owned()));
        (result, unset)
    }

    #[test]
    fn expressions_are_expanded_like_in_docker() {
        let cases = [
            ("$A", "1"),
            ("${A}", "1"),
            ("x$A-y", "x1-y"),
            ("$$A", "$A"),
            ("$$$A", "$1"),
            ("${A:-b}", "1"),
            ("${E:-b}", "b"),
            ("${E-b}", ""),
            ("${U:-b}", "b"),
            ("${U-b}", "b"),
            ("${A:?e}", "1"),
            ("${E?e}", ""),
            ("${A:+b}", "b"),
            ("${E:+b}", ""),
            ("${E+b}", "b"),
            ("${U+b}", ""),
            ("${U:-${E:-${A}}}", "1"),
            ("${U:-a ${A} b}", "a 1 b"),
            ("${A:-${U:?not asked for}}", "1"),
            ("${U:-$$x}", "$x"),
            ("${U:-}", ""),
            ("ü${A}é", "ü1é"),
            // Braces in a default.
            ("${U:-{}}", "{}"),
            ("${A:-{}}", "1"),
            ("${A:+{}}x", "{}x"),
            ("${U+{}}", ""),
            ("${A:?{}}", "1"),
            (r#"${U:-{"eu":{"max":5}}}"#, r#"{"eu":{"max":5}}"#),
            ("${U:-{${E:-{a}}}} ${U:-{b}}", "{{a}} {b}"),
            ("${U:-^[0-9]{4}$$}", "^[0-9]{4}$"),
            ("${U:-/shop/$${id}/$${name}}", "/shop/${id}/${name}"),
            ("${U:-{a},{b}}", "{a},{b}"),
            // Without balance, the expression ends at the first `}`.
            ("${U:-{}", "{"),
            ("${U:-a{b}c", "a{bc"),
        ];
        for (text, expected) in cases {
            let (result, unset) = run(text);
            assert_eq!(result.as_deref(), Ok(expected), "{text}");
            assert!(unset.is_empty(), "{text}");
        }
    }

    #[test]
    fn unset_variables_are_empty_and_reported() {
        assert_eq!(run("a${U}b$V"), (Ok("ab".into()), vec!["U".into(), "V".into()]));
        assert_eq!(run("${U:-$V}").1, ["V"]);
        assert!(run("${A:-$V}").1.is_empty());
    }

    #[test]
    fn dollar_without_name_is_literal() {
        for text in ["ab$", "$1", "pa$5word", "$(date) $? $@ $-", "$", "a $ b", "${A:+$}"] {
            // Only the last text contains an expression.
            let expected = text.replace("${A:+$}", "$");
            assert_eq!(run(text), (Ok(expected), Vec::new()), "{text}");
        }
        assert_eq!(find_make_variable("x $(TAG)"), Some("TAG"));
        assert_eq!(find_make_variable("$(date) $(A b) $("), None);
    }

    #[test]
    fn password_hashes_are_not_truncated() {
        for text in ["$2y$10$abc", "users=me:$apr1$x$y", "$6$salt$hash"] {
            assert!(run(text).0.unwrap_err().message.contains("a password hash"), "{text}");
        }
        assert_eq!(run("$$2y$$10$$abc").0.as_deref(), Ok("$2y$10$abc"));
        assert_eq!(run("$1 $NO").0.as_deref(), Ok("$1 "));
    }

    #[test]
    fn malformed_expressions_are_reported_with_positions() {
        let cases = [
            ("x${A", 1, "${ is not closed"),
            ("x${A:-b", 1, "${ is not closed"),
            ("${}", 0, "${ must be followed by a variable name"),
            ("${A!b}", 0, "malformed expression after ${A"),
            ("${A:b}", 0, "malformed expression after ${A"),
            ("${U:?set it}", 0, "the required variable \"U\" has no value: set it"),
            ("${U?}", 0, "the required variable \"U\" has no value"),
        ];
        for (text, offset, message) in cases {
            let failure = run(text).0.unwrap_err();
            assert_eq!((failure.offset, failure.message.as_str()), (offset, message), "{text}");
        }
        assert!(run(&"${U:-".repeat(100)).0.unwrap_err().message.contains("nested more than"));
    }
}
