//! Parses env files (`.env` and the files in `env_file`) by the rules of Compose.

use std::{borrow::Cow, collections::BTreeMap};

use thiserror::Error;

use crate::interpolate::{InterpolationError, Variables, substitute};

/// Largest size of all values of a file in bytes. A short line can repeat the long value of an earlier line.
const MAX_VALUE_BYTES: usize = 16 << 20;

/// Syntax error in a line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LineError {
    pub(crate) line: usize,
    pub(crate) message: String,
    pub(crate) hint: Option<&'static str>,
}

/// Format of an env file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Format {
    /// Values can have quotes, comments and variables.
    #[default]
    Dotenv,
    /// `KEY=VALUE` with literal values.
    Raw,
}

/// Variable with the line in which it starts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) line: usize,
}

/// Variables of a file in their order, and warnings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EnvFile {
    pub(crate) variables: Vec<Variable>,
    /// Unset variables that the file uses, with their lines.
    pub(crate) unset_variables: Vec<(usize, String)>,
    /// Lines with only a name, whose variable is not set.
    pub(crate) lines_without_value: Vec<usize>,
    /// Valid syntax that probably has an unintended meaning.
    pub(crate) warnings: Vec<EnvFileWarning>,
}

impl EnvFile {
    /// Returns the names and values of the variables.
    pub(crate) fn into_pairs(self) -> impl Iterator<Item = (String, String)> {
        self.variables.into_iter().map(|variable| (variable.name, variable.value))
    }
}

/// Valid syntax that probably has an unintended meaning.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EnvFileWarning {
    pub(crate) line: usize,
    pub(crate) name: String,
    pub(crate) message: &'static str,
    pub(crate) hint: &'static str,
}

/// Parses a file. `outer` contains the variables from outside the file, such as the environment. Values can
/// use them and the variables of earlier lines; `outer` has precedence.
pub(crate) fn parse(text: &str, format: Format, outer: &Variables) -> Result<EnvFile, LineError> {
    let mut file = EnvFile::default();
    let mut known = outer.clone();
    // Old programs end lines with only a carriage return.
    let has_only_carriage_returns = text.contains('\r') && !text.contains('\n');
    let text =
        if has_only_carriage_returns { Cow::Owned(text.replace('\r', "\n")) } else { Cow::Borrowed(text) };
    let mut reader = Reader { rest: &text, line: 1 };
    let mut size = 0;
    while let Some(name) = reader.read_name(format, &mut file.warnings)? {
        let line = reader.line;
        let value = match (name.separator, format) {
            // A name without a separator takes its value from `outer`, and is omitted if it is not set there.
            (None, _) => match outer.get(name.text) {
                Some(value) => value.clone(),
                None => {
                    file.lines_without_value.push(line);
                    continue;
                }
            },
            (Some(_), Format::Raw) => reader.take_line().to_owned(),
            (Some(_), Format::Dotenv) => {
                reader.read_value(name.text, &known, &mut file.warnings, &mut |unset| {
                    file.unset_variables.push((line, unset.to_owned()));
                })?
            }
        };
        size += value.len();
        if size > MAX_VALUE_BYTES {
            return Err(LineError {
                line,
                message: "the file is too large after replacing variables".to_owned(),
                hint: None,
            });
        }
        if !outer.contains_key(name.text) {
            known.insert(name.text.to_owned(), value.clone());
        }
        file.variables.push(Variable { name: name.text.to_owned(), value, line });
    }
    Ok(file)
}

/// Reason why a text is no list of variables. It quotes no line, because that may be a secret.
#[derive(Debug, PartialEq, Eq, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum VariablesError {
    /// A line has invalid syntax.
    #[error("line {line}: {message}{}", .hint.map(|hint| format!("; {hint}")).unwrap_or_default())]
    Syntax { line: usize, message: String, hint: Option<&'static str> },
    /// A line has only a name.
    #[error("write line {line} as NAME=VALUE")]
    NoValue { line: usize },
    /// A value needs a variable that the text does not set.
    #[error("line {line} uses an unset variable; to keep a $, put the value in single quotes")]
    UnsetVariable { line: usize },
}

/// Returns the variables of a text in the format of `.env`, which has no environment to take values from.
///
/// # Errors
/// If a line is invalid, or needs a variable that the text does not set.
pub fn parse_variables(text: &str) -> Result<BTreeMap<String, String>, VariablesError> {
    let file = parse(text, Format::Dotenv, &Variables::new())
        .map_err(|LineError { line, message, hint }| VariablesError::Syntax { line, message, hint })?;
    if let Some(&line) = file.lines_without_value.first() {
        return Err(VariablesError::NoValue { line });
    }
    if let Some(&(line, _)) = file.unset_variables.first() {
        return Err(VariablesError::UnsetVariable { line });
    }
    Ok(file.into_pairs().collect())
}

/// Name of a variable, and the separator after it.
struct Name<'a> {
    text: &'a str,
    separator: Option<char>,
}

/// Remaining text of a file, with the number of its first line.
struct Reader<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Reader<'a> {
    /// Consumes `length` bytes.
    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.line += taken.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
        taken
    }

    fn take_line(&mut self) -> &'a str {
        let line = self.take(self.rest.find('\n').unwrap_or(self.rest.len()));
        line.strip_suffix('\r').unwrap_or(line)
    }

    fn skip_spaces(&mut self) {
        let blank = |c: char| c.is_whitespace() && c != '\n';
        self.take(self.rest.len() - self.rest.trim_start_matches(blank).len());
    }

    /// Reads the next name, skipping blank lines and comments. Returns `None` at the end of the file.
    fn read_name(
        &mut self,
        format: Format,
        warnings: &mut Vec<EnvFileWarning>,
    ) -> Result<Option<Name<'a>>, LineError> {
        loop {
            self.take(self.rest.len() - self.rest.trim_start().len());
            if !self.rest.starts_with('#') {
                break;
            }
            self.take_line();
        }
        if self.rest.is_empty() {
            return Ok(None);
        }
        if let Some(after) = self.rest.strip_prefix("export")
            && after.starts_with([' ', '\t'])
        {
            self.take("export".len());
            self.skip_spaces();
        }
        // Compose also accepts `NAME: VALUE`.
        let is_end = |c: char| matches!(c, '=' | '\n') || (c == ':' && format == Format::Dotenv);
        let end = self.rest.find(is_end).unwrap_or(self.rest.len());
        let line = self.line;
        let text = self.take(end).trim_end();
        let is_valid = |c: char| {
            c.is_alphanumeric()
                || matches!(c, '_' | '.' | '-' | '[' | ']')
                || (c == ':' && format == Format::Raw)
        };
        if text.is_empty() || !text.chars().all(is_valid) {
            // The text may be a secret: a value after a forgotten `=`, or a further line of a key.
            return Err(LineError {
                line,
                message: "the line does not begin with a valid variable name".to_owned(),
                hint: Some("write NAME=VALUE, or start a comment with #"),
            });
        }
        let separator = self.rest.chars().next().filter(|c| *c != '\n');
        self.take(separator.map_or(0, char::len_utf8));
        if separator == Some(':') && !self.rest.starts_with(|c: char| c.is_whitespace()) {
            warnings.push(EnvFileWarning {
                line,
                name: text.to_owned(),
                message: "the name ends at the colon, and the rest of the line is the value",
                hint: "for .NET settings, replace the colon in the name with __, or use format: raw",
            });
        }
        Ok(Some(Name { text, separator }))
    }

    /// Reads a value. It is quoted, possibly over several lines, or ends at the end of the line or at a
    /// comment. Except in single quotes, variables are replaced by their `known` values, and `unset` is
    /// called for each unknown one.
    fn read_value(
        &mut self,
        name: &str,
        known: &Variables,
        warnings: &mut Vec<EnvFileWarning>,
        unset: &mut dyn FnMut(&str),
    ) -> Result<String, LineError> {
        self.skip_spaces();
        let line = self.line;
        let to_line_error = |failure: InterpolationError| {
            let message = failure.discreet_message.map_or(failure.message, str::to_owned);
            LineError { line, message, hint: failure.hint }
        };
        match self.rest.chars().next() {
            Some('\'') => self.read_quoted('\''),
            Some('"') => {
                let raw = self.read_quoted('"')?;
                substitute(&unescape(&raw), known, unset).map_err(to_line_error)
            }
            _ => {
                let text = self.take_line();
                if text.starts_with("# ") {
                    warnings.push(EnvFileWarning {
                        line,
                        name: name.to_owned(),
                        message: "the value starts with #, which does not start a comment here",
                        hint: "move the comment to its own line, or write \"\" before it",
                    });
                }
                let text = text.split_once(" #").map_or(text, |(text, _)| text);
                substitute(text.trim_end(), known, unset).map_err(to_line_error)
            }
        }
    }

    /// Reads up to the closing quote, which can be on a later line.
    fn read_quoted(&mut self, quote: char) -> Result<String, LineError> {
        let start = self.line;
        let text = &self.rest[1..];
        let mut value = String::new();
        let mut escaped = false;
        let mut end = None;
        for (at, c) in text.char_indices() {
            if escaped {
                // The backslash before an escaped quote is removed.
                if c != quote {
                    value.push('\\');
                }
                value.push(c);
                escaped = false;
            } else if c == '\\' {
                escaped = true;
            } else if c == quote {
                end = Some(at);
                break;
            } else {
                value.push(c);
            }
        }
        let Some(end) = end else {
            return Err(LineError {
                line: start,
                message: format!("the closing quote {quote} is missing"),
                hint: Some("a quote after a backslash does not end the value"),
            });
        };
        // The length includes both quotes.
        self.take(end + 2);
        self.skip_spaces();
        // Another assignment may follow. Any other text would be lost.
        let rest_of_line = &self.rest[..self.rest.find('\n').unwrap_or(self.rest.len())];
        if rest_of_line.is_empty() || rest_of_line.starts_with('#') || rest_of_line.contains('=') {
            return Ok(value);
        }
        let hint = Some("put the whole value inside the quotes");
        Err(LineError {
            line: self.line,
            message: "unexpected text after the closing quote".to_owned(),
            hint,
        })
    }
}

/// Resolves the escapes in double quotes. `\$` becomes `$$`, which interpolation turns into `$`.
fn unescape(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '\\' {
            result.push(c);
            continue;
        }
        match chars.next() {
            Some('a') => result.push('\u{7}'),
            Some('b') => result.push('\u{8}'),
            Some('f') => result.push('\u{c}'),
            Some('n') => result.push('\n'),
            Some('r') => result.push('\r'),
            Some('t') => result.push('\t'),
            Some('v') => result.push('\u{b}'),
            Some('$') => result.push_str("$$"),
            Some(c @ ('"' | '\\')) => result.push(c),
            Some('0') => {
                // `\0` starts an octal number with three more digits.
                let mut digits = String::new();
                while digits.len() < 3
                    && let Some(digit) = chars.next_if(|c| c.is_digit(8))
                {
                    digits.push(digit);
                }
                match u8::from_str_radix(&digits, 8) {
                    Ok(byte) if digits.len() == 3 => result.push(char::from(byte)),
                    _ => {
                        result.push_str("\\0");
                        result.push_str(&digits);
                    }
                }
            }
            Some(c) => result.extend(['\\', c]),
            None => result.push('\\'),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_dotenv(text: &str) -> Result<Vec<(String, String)>, LineError> {
        let outer = BTreeMap::from([("OUT".to_owned(), "o".to_owned())]);
        let file = parse(text, Format::Dotenv, &outer)?;
        Ok(file.variables.into_iter().map(|variable| (variable.name, variable.value)).collect())
    }

    fn single_value(text: &str) -> String {
        parse_dotenv(text).unwrap_or_else(|error| panic!("{text}: {error:?}")).remove(0).1
    }

    #[test]
    fn repeated_values_are_limited() {
        let text = format!("A={}\n{}", "a".repeat(500_000), "B=$A\n".repeat(100));
        assert_eq!(parse_dotenv(&text).unwrap_err().line, 34);
    }

    #[test]
    fn values_are_parsed_like_in_docker() {
        let cases = [
            ("A=b", "b"),
            ("export A=b", "b"),
            ("export\tA=b", "b"),
            ("A = b ", "b"),
            ("A: b", "b"),
            ("A=b # c", "b"),
            ("A=b#c", "b#c"),
            ("A=b\t#c", "b\t#c"),
            ("A=", ""),
            ("A=#secret", "#secret"),
            ("A= # c", "# c"),
            ("A='b # $c'", "b # $c"),
            ("A='it\\'s'", "it's"),
            ("A='a\\nb'", "a\\nb"),
            ("A=\"b\\n\\\"c\\\"\" # d", "b\n\"c\""),
            ("A=\"\\\\n\\x\\0101\"", "\\n\\xA"),
            ("A=\"\\$x $OUT\"", "$x o"),
            ("A=\"b\nc\"", "b\nc"),
            ("A=${OUT:-x}", "o"),
            ("A=${NO:-x}", "x"),
            ("A=a=b", "a=b"),
            ("A=$1", "$1"),
            ("A=a$", "a$"),
            ("A=$(x)$?", "$(x)$?"),
            ("A=it's", "it's"),
            ("A=b\r\n", "b"),
            ("A=\"b\"\r\nB=1", "b"),
            ("OUT", "o"),
        ];
        for (text, expected) in cases {
            assert_eq!(single_value(text), expected, "{text}");
        }
    }

    #[test]
    fn names_are_parsed_like_in_docker() {
        let names = |text: &str| -> Vec<String> {
            parse_dotenv(text)
                .unwrap_or_else(|error| panic!("{text}: {error:?}"))
                .into_iter()
                .map(|(name, _)| name)
                .collect()
        };
        assert_eq!(
            names("1A=1\nA[0]=1\né=1\na.b-c=1\n# c\n\nNOTSET\nOUT\n"),
            ["1A", "A[0]", "é", "a.b-c", "OUT"]
        );
        assert_eq!(names("A=\"1\" B=2\nC='3'\n"), ["A", "B", "C"]);
        assert_eq!(names("# c\rA=1\rB=2\r"), ["A", "B"]);
    }

    #[test]
    fn values_can_use_earlier_variables() {
        assert_eq!(parse_dotenv("A=1\nB=${A}2\n").unwrap()[1].1, "12");
        assert_eq!(parse_dotenv("# c\n\nNOTSET\n").unwrap(), []);
        let file = parse("A=1\nB=$NO\n", Format::Dotenv, &BTreeMap::new()).unwrap();
        assert_eq!(file.unset_variables, [(2, "NO".to_owned())]);
    }

    #[test]
    fn raw_values_are_literal() {
        let file = parse("\nA='b' # $c\r\nB:C=d", Format::Raw, &BTreeMap::new()).unwrap();
        let variable =
            |name: &str, value: &str, line| Variable { name: name.to_owned(), value: value.to_owned(), line };
        assert_eq!(file.variables, [variable("A", "'b' # $c", 2), variable("B:C", "d", 3)]);
    }

    #[test]
    fn ambiguous_names_and_comments_cause_warnings() {
        let file = parse("A: 1\nConnectionStrings:Main=Host=db\nB= # c\n", Format::Dotenv, &BTreeMap::new())
            .unwrap();
        let warnings: Vec<_> =
            file.warnings.iter().map(|warning| (warning.line, warning.name.as_str())).collect();
        assert_eq!(warnings, [(2, "ConnectionStrings"), (3, "B")]);
        assert_eq!(file.variables[1].value, "Main=Host=db");
    }

    #[test]
    fn errors_contain_the_line_number() {
        let cases = [
            ("A=1\nA B=2", 2),
            ("A=1\nB='x\ny", 2),
            ("A=\"x\" y", 1),
            ("A=\"x\ny\"z\n", 2),
            ("A=${x y}", 1),
            ("=x", 1),
            ("A=1\nB=$2y$10$abc", 2),
        ];
        for (text, line) in cases {
            assert_eq!(parse_dotenv(text).unwrap_err().line, line, "{text}");
        }
    }
}
