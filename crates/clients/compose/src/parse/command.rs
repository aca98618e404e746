//! Parses `command` and `entrypoint`: a list, or a line that is split into words like in a shell.

use super::field::Field;
use crate::report::Report;

/// Shell operators, which have no meaning without a shell.
const OPERATORS: [&str; 8] = ["&&", "||", ";", "|", ">", ">>", "<", "&"];

/// Parses a command.
pub(super) fn parse_command(field: &Field<'_>, report: &mut Report) -> Option<Vec<String>> {
    if field.is_list() {
        return Some(field.parse_texts(report));
    }
    let line = field.parse_text(report)?;
    match split_words(&line) {
        Ok(words) => {
            if let Some(operator) = words.iter().find(|word| OPERATORS.contains(&word.as_str())) {
                report.warn(
                    field.pos(),
                    format!(
                        "{}: {operator:?} is passed as an argument, because no shell runs this command",
                        field.path()
                    ),
                    Some("write [sh, -c, \"...\"] to use a shell".to_owned()),
                );
            }
            Some(words)
        }
        Err(message) => field.reject(report, message),
    }
}

/// Splits a line into words. Quotes group words, and a backslash makes the next character literal.
pub(crate) fn split_words(line: &str) -> Result<Vec<String>, &'static str> {
    let mut words = Vec::new();
    // `None` between words. It differs from an empty word, which `""` starts.
    let mut word: Option<String> = None;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_whitespace() => words.extend(word.take()),
            '\'' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next().ok_or("a closing ' is missing")? {
                        '\'' => break,
                        c => word.push(c),
                    }
                }
            }
            '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next().ok_or("a closing \" is missing")? {
                        '"' => break,
                        // As in a shell, a backslash in double quotes escapes only these characters.
                        '\\' if chars.peek().is_some_and(|c| matches!(c, '"' | '\\' | '$' | '`')) => {
                            word.extend(chars.next());
                        }
                        c => word.push(c),
                    }
                }
            }
            '\\' => word.get_or_insert_default().push(chars.next().ok_or("the line ends with a backslash")?),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_like_in_a_shell() {
        let cases: [(&str, &[&str]); 8] = [
            ("", &[]),
            ("  a  b\tc\n", &["a", "b", "c"]),
            ("a 'b c' \"d e\"", &["a", "b c", "d e"]),
            ("a\\ b", &["a b"]),
            ("'' \"\"", &["", ""]),
            ("a'b'\"c\"", &["abc"]),
            ("\"a\\\"b\\n\"", &["a\"b\\n"]),
            ("--x=#y", &["--x=#y"]),
        ];
        for (line, words) in cases {
            assert_eq!(split_words(line).unwrap(), words, "{line}");
        }
        for line in ["'a", "\"a", "a\\"] {
            assert!(split_words(line).is_err(), "{line}");
        }
    }
}
