//! Checks that no fact is read from one of our own sentences. Such code breaks when somebody improves the
//! wording, and users can put any text into names.
//!
//! The check knows no types. It looks for a search in, or a comparison of, a value that is named like a
//! sentence. Modules named `stored_texts*` and `replay` may do that, because old data has only the text.

mod exceptions;

use crate::sources::{find_rust_files, read};
use anyhow::Result;
use exceptions::EXCEPTIONS;
use std::{collections::BTreeSet, path::Path};

/// Last words of the names of values that hold a sentence.
const SENTENCES: [&str; 17] = [
    "advice",
    "cause",
    "detail",
    "difference",
    "err",
    "error",
    "failure",
    "hint",
    "message",
    "note",
    "problem",
    "reason",
    "refusal",
    "remedy",
    "summary",
    "title",
    "warning",
];
/// Fields and methods that give the same text again.
const VIEWS: [&str; 15] = [
    "0",
    "as_deref",
    "as_ref",
    "as_str",
    "clone",
    "text",
    "to_ascii_lowercase",
    "to_lowercase",
    "to_owned",
    "to_string",
    "trim",
    "trim_end",
    "trim_start",
    "unwrap_or_default",
    "what",
];
/// Methods that search a text.
const SEARCHES: [&str; 14] = [
    "contains",
    "ends_with",
    "eq_ignore_ascii_case",
    "find",
    "matches",
    "rfind",
    "rsplit",
    "rsplit_once",
    "split",
    "split_once",
    "splitn",
    "starts_with",
    "strip_prefix",
    "strip_suffix",
];

/// Returns a message for each place that reads a sentence, and for each exception that is no longer needed.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    let mut used = BTreeSet::new();
    for file in find_rust_files(root)? {
        let path = file.strip_prefix(root).unwrap_or(&file).to_string_lossy();
        if !is_checked(&path) {
            continue;
        }
        for (line, reading) in list_readings(&read(&file)?) {
            match EXCEPTIONS.iter().position(|allowed| allowed.file == path && allowed.value == reading) {
                Some(index) => drop(used.insert(index)),
                None => problems.push(format!(
                    "{path}:{line}: a fact is read from the text of `{reading}`; give the fact a type, or move code \
                     for old data to a module named stored_texts. List the output of other programs in \
                     tools/xtask/src/facts/exceptions.rs"
                )),
            }
        }
    }
    let unused = EXCEPTIONS.iter().enumerate().filter(|(index, _)| !used.contains(index));
    problems.extend(unused.map(|(_, allowed)| {
        format!(
            "{}: `{}` is no longer searched ({}); remove its exception",
            allowed.file, allowed.value, allowed.reason
        )
    }));
    Ok(problems)
}

/// Returns whether a path is code of the product for the present version.
fn is_checked(path: &str) -> bool {
    let reads_old_data = |part: &str| part.starts_with("stored_texts") || part == "replay";
    !path.starts_with("tools/") && !is_test(path) && !path.split('/').any(reads_old_data)
}

/// Returns whether a path belongs to tests or examples.
pub fn is_test(path: &str) -> bool {
    path.split('/')
        .map(|part| part.trim_end_matches(".rs"))
        .any(|name| name.ends_with("_tests") || matches!(name, "tests" | "examples" | "benches" | "fixture"))
}

/// Word, literal or other character of the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    /// String literal that is not empty.
    Text,
    Mark(char),
}

/// Returns the line and the name of each sentence that a file reads outside of its tests.
fn list_readings(source: &str) -> Vec<(usize, &str)> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let (lines, tokens): (Vec<usize>, Vec<Token<'_>>) = split_tokens(code).into_iter().unzip();
    let mut readings = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let Token::Word(name) = *token else { continue };
        if SENTENCES.contains(&name.rsplit('_').next().unwrap_or(name))
            && is_read(name, &tokens[..index], skip_views(&tokens[index + 1..]))
        {
            readings.push((lines[index], name));
        }
    }
    readings
}

/// Skips what follows a name without changing its text, such as `().as_str()`.
fn skip_views<'t, 'a>(mut tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    loop {
        tokens = match tokens {
            [Token::Mark('('), Token::Mark(')'), rest @ ..] | [Token::Mark('?'), rest @ ..] => rest,
            [Token::Mark('.'), Token::Word(view), rest @ ..] if VIEWS.contains(view) => rest,
            _ => return tokens,
        };
    }
}

/// Returns whether the code around a value searches it, or compares it with a fixed text.
fn is_read(name: &str, before: &[Token<'_>], after: &[Token<'_>]) -> bool {
    use Token::{Mark, Text, Word};
    // Errors are also compared with numbers of the operating system, such as `ENOENT`.
    let is_error = ["err", "error", "failure"].iter().any(|word| name.ends_with(word));
    let is_fixed = |tokens| is_fixed_text(tokens, /* counts_constants */ !is_error);
    let path_length = before.iter().rev().take_while(|token| match token {
        Word(word) => *word != "match",
        Mark(mark) => matches!(mark, '.' | '&' | '*'),
        Text => false,
    });
    match (&before[..before.len() - path_length.count()], after) {
        (_, [Mark('.'), Word(method), Mark('('), ..]) => SEARCHES.contains(method),
        (_, [Mark('=' | '!'), Mark('='), other @ ..]) => is_fixed(other),
        ([.., Text, Mark('=' | '!'), Mark('=')], [next, ..]) => *next != Mark('.'),
        ([.., Word("match")], [Mark('{'), pattern @ ..])
        | ([.., Word("matches"), Mark('!'), Mark('(')], [Mark(','), pattern @ ..]) => is_fixed(pattern),
        _ => false,
    }
}

/// Returns whether an expression begins with a string literal, or with a constant if those count.
fn is_fixed_text(tokens: &[Token<'_>], counts_constants: bool) -> bool {
    use Token::{Mark, Text, Word};
    match tokens {
        [Text, ..] => true,
        [Word("Some"), Mark('('), rest @ ..]
        | [Word("format"), Mark('!'), Mark('('), rest @ ..]
        | [Word(_), Mark(':'), Mark(':'), rest @ ..]
        | [Mark('&' | '*'), rest @ ..] => is_fixed_text(rest, counts_constants),
        [Word(word), ..] => {
            counts_constants && word.len() > 2 && word.chars().all(|c| c.is_ascii_uppercase() || c == '_')
        }
        _ => false,
    }
}

/// Splits code into tokens with their line numbers. Comments and character literals are left out.
fn split_tokens(code: &str) -> Vec<(usize, Token<'_>)> {
    let mut tokens = Vec::new();
    let (mut rest, mut line) = (code, 1);
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (length, token) = if rest.starts_with("//") {
            (rest.find('\n').unwrap_or(rest.len()), None)
        } else if let Some(length) = measure_string(rest) {
            (length, (length > 2).then_some(Token::Text))
        } else if let Some(quote) = ["'\"'", "'\\\"'"].iter().find(|quote| rest.starts_with(**quote)) {
            (quote.len(), None)
        } else if word > 0 {
            (word, Some(Token::Word(&rest[..word])))
        } else {
            (first.len_utf8(), (!first.is_whitespace()).then_some(Token::Mark(first)))
        };
        tokens.extend(token.map(|token| (line, token)));
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    tokens
}

/// Returns the length of the string literal with which `code` begins.
fn measure_string(code: &str) -> Option<usize> {
    if let Some(raw) = code.strip_prefix('r').or_else(|| code.strip_prefix("br")) {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        let end = format!("\"{}", "#".repeat(raw.len() - content.len() - 1));
        return Some(code.len() - content.len() + content.find(&end)? + end.len());
    }
    let mut is_escaped = false;
    let end = code.strip_prefix('"')?.find(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })?;
    Some(end + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_and_comparisons_of_sentences_are_found() {
        for code in [
            r#"if failure.message.contains("does not exist") {}"#,
            r#"status.message().strip_prefix("line ")"#,
            "problem\n    .title\n    .split_once(' ')",
            r#"error.to_string().to_lowercase().ends_with("refused")"#,
            "refusal.0.rsplit_once(&advice)",
            r#"note.text.starts_with("volume")"#,
            r#"stop_reason != "drained""#,
            r#""drained" == task.reason;"#,
            "*reason == TaskStatus::UNREPORTED",
            r#"reason.as_deref() == Some("gone")"#,
            r#"match ended.message.as_str() { "exited" => {} }"#,
            r#"matches!(difference.as_str(), "image" | "command")"#,
            r#"let url = ('"', "http://a\"", r"\"); message.find('\n')"#,
        ] {
            assert_eq!(list_readings(code).len(), 1, "{code}");
        }
        assert_eq!(list_readings("// one\nlet a = \"two\nthree\";\ntitle.contains(a)"), [(4, "title")]);
    }

    #[test]
    fn types_comments_strings_and_tests_are_allowed() {
        for code in [
            "cause.reason == Reason::Missing",
            "error.kind == ErrorKind::NotFound && reason == previous",
            r#"message.is_empty() || message == """#,
            r#"message.image.contains('@') || "web" == message.name"#,
            "reasons.contains(&reason)",
            "error.raw_os_error() == Some(libc::EINVAL)",
            r#"// message.contains("a")"#,
            r#"let advice = "message.contains(a)";"#,
            "#[cfg(test)]\nmod tests {\n    fn check() { assert!(message.contains(\"a\")); }\n}",
        ] {
            assert_eq!(list_readings(code), [], "{code}");
        }
        assert_eq!(list_readings("#[cfg(test)]\nmod tests;\nfn read() { title.contains(a); }").len(), 1);
    }

    #[test]
    fn only_the_product_for_the_present_version_is_checked() {
        assert!(is_checked("ctl/src/commands/network.rs"));
        for path in [
            "proto/src/stored_texts_of_changes.rs",
            "crates/cluster/replicated/src/replay/joint_rollback.rs",
            "agent/src/spec/tests.rs",
            "tests/src/cluster.rs",
            "tools/xtask/src/links.rs",
        ] {
            assert!(!is_checked(path), "{path}");
        }
    }
}
