//! Splits a Dockerfile into instructions: reads directives, joins continued lines, skips comments and
//! extracts heredocs.

use super::error::{DockerfileError, DockerfileResult};
use super::words;
use wharf_units::read_text;

/// Largest size of a Dockerfile in bytes.
pub const MAX_DOCKERFILE_SIZE: usize = 1 << 20;
/// Largest number of instructions.
pub const MAX_INSTRUCTIONS: usize = 10_000;

/// Heredoc in a Dockerfile (`<<EOF`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heredoc {
    /// Word that ends the heredoc.
    pub name: String,
    /// Set if variables in the text are replaced, because the word after `<<` is not quoted.
    pub replace_variables: bool,
    /// Text. Leading tabs are removed if the heredoc starts with `<<-`.
    pub content: String,
    /// Unchanged text, for a shell that reads the heredoc itself.
    pub raw: String,
}

/// Text of an instruction, which can span several lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogicalLine {
    /// First line, counted from 1.
    pub line: usize,
    /// Text in one line.
    pub text: String,
    pub heredocs: Vec<Heredoc>,
}

/// Instructions of a Dockerfile as text.
#[derive(Debug, Clone)]
pub(crate) struct DockerfileText {
    /// Character that continues lines and escapes others.
    pub escape: char,
    pub lines: Vec<LogicalLine>,
    /// Notes for the user.
    pub notes: Vec<String>,
}

/// Splits the text of a Dockerfile into its instructions, without parsing their arguments.
pub(crate) fn split_instructions(text: &str) -> DockerfileResult<DockerfileText> {
    // The text of a request may still begin with a byte order mark.
    let text = read_text(text.as_bytes(), MAX_DOCKERFILE_SIZE)
        .map_err(|error| DockerfileError::new(1, format!("cannot read the Dockerfile: {error}")))?;
    if let Some(at) = text.find('\0') {
        let line = text[..at].matches('\n').count() + 1;
        return Err(DockerfileError::new(line, "unexpected NUL byte: this is probably not a Dockerfile"));
    }
    let lines: Vec<&str> = text.lines().collect();
    let mut source = DockerfileText { escape: '\\', lines: Vec::new(), notes: Vec::new() };
    // Index of the first line that is not read yet.
    let mut next = read_directives(&lines, &mut source)?;
    while next < lines.len() {
        if is_blank_or_comment(lines[next]) {
            next += 1;
            continue;
        }
        let line_number = next + 1;
        let joined = join_continued_lines(&lines, &mut next, source.escape);
        let heredocs = read_heredocs(&joined, &lines, &mut next, line_number, source.escape)?;
        source.lines.push(LogicalLine { line: line_number, text: joined.trim_end().to_owned(), heredocs });
        if source.lines.len() > MAX_INSTRUCTIONS {
            let message = format!("the Dockerfile has more than {MAX_INSTRUCTIONS} instructions");
            return Err(DockerfileError::new(line_number, message));
        }
    }
    Ok(source)
}

/// Joins the lines of the instruction that starts at the index `next`, and advances `next` past them.
fn join_continued_lines(lines: &[&str], next: &mut usize, escape: char) -> String {
    let mut joined = String::new();
    let mut line = lines[*next].trim_start();
    loop {
        *next += 1;
        let Some(stem) = strip_continuation(line, escape) else {
            joined.push_str(line);
            return joined;
        };
        joined.push_str(stem);
        // Comments and empty lines inside an instruction are skipped.
        while *next < lines.len() && is_blank_or_comment(lines[*next]) {
            *next += 1;
        }
        let Some(continuation) = lines.get(*next) else { return joined };
        line = continuation;
    }
}

fn is_blank_or_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}

/// Returns the line without its continuation character, or `None` if the instruction ends here. An escape
/// character after another escape character is escaped, and does not continue the line.
fn strip_continuation(line: &str, escape: char) -> Option<&str> {
    let stem = line.trim_end_matches([' ', '\t']).strip_suffix(escape)?;
    (!stem.ends_with(escape)).then_some(stem)
}

/// Parses the directives (`# name=value`) at the top of the file. Returns the index of the first other line.
fn read_directives(lines: &[&str], source: &mut DockerfileText) -> DockerfileResult<usize> {
    let mut seen: Vec<String> = Vec::new();
    for (i, line) in lines.iter().enumerate() {
        let Some((name, value)) = line.trim_start().strip_prefix('#').and_then(|rest| rest.split_once('='))
        else {
            return Ok(i);
        };
        let name = name.trim().to_ascii_lowercase();
        let value = value.trim();
        if !matches!(name.as_str(), "syntax" | "escape" | "check") {
            return Ok(i);
        }
        if seen.contains(&name) {
            return Err(DockerfileError::new(i + 1, format!("duplicate directive {name:?}")));
        }
        match name.as_str() {
            "escape" => match value {
                "\\" | "`" => source.escape = value.chars().next().unwrap_or('\\'),
                other => {
                    let message = format!("escape must be a backslash or a backquote, not {other:?}");
                    return Err(DockerfileError::new(i + 1, message));
                }
            },
            "syntax" => source.notes.push(format!(
                "line {}: syntax={value} is ignored: Wharf has its own Dockerfile parser",
                i + 1
            )),
            // `check` configures BuildKit's linter, and is accepted without an effect.
            _ => {}
        }
        seen.push(name);
    }
    Ok(lines.len())
}

/// Extracts the heredocs of an instruction, whose text is `text`. `next` is the index of the line after the
/// instruction, and is moved to the line after its heredocs. `line` is the number of the instruction's first
/// line, for errors.
fn read_heredocs(
    text: &str,
    lines: &[&str],
    next: &mut usize,
    line: usize,
    escape: char,
) -> DockerfileResult<Vec<Heredoc>> {
    let mut keyword = text.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    let mut rest = words::strip_keyword(text);
    if keyword == "ONBUILD" {
        keyword = rest.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
        rest = words::strip_keyword(rest);
    }
    if !matches!(keyword.as_str(), "RUN" | "COPY" | "ADD") || !rest.contains("<<") {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for start in find_heredoc_starts(rest, escape) {
        let mut doc = Heredoc {
            name: start.name,
            replace_variables: start.replace_variables,
            content: String::new(),
            raw: String::new(),
        };
        loop {
            let Some(raw_line) = lines.get(*next) else {
                let message = format!("the heredoc <<{} has no end", doc.name);
                return Err(DockerfileError::new(line, message));
            };
            *next += 1;
            let stripped = if start.strip_tabs { raw_line.trim_start_matches('\t') } else { raw_line };
            if stripped == doc.name {
                break;
            }
            doc.content.push_str(stripped);
            doc.content.push('\n');
            doc.raw.push_str(raw_line);
            doc.raw.push('\n');
        }
        found.push(doc);
    }
    Ok(found)
}

/// Returns the heredocs that start in the arguments of an instruction.
///
/// Inside a shell's arithmetic expression, as in `$((a <<b))`, `<<b` shifts bits and does not start a
/// heredoc. (BuildKit rejects such commands, because it finds no line `b))`.) A word counts as inside an
/// expression if a `((` is still open and a `))` follows. Without the `))`, the `((` opens two subshells,
/// which can contain a heredoc.
fn find_heredoc_starts(text: &str, escape: char) -> Vec<HeredocStart> {
    let words = words::split_heredoc_words(text, escape);
    let is_quoted = |word: &str| word.contains(['"', '\'']);
    // Index of the last word that closes an expression.
    let last_closing_index = words.iter().rposition(|word| !is_quoted(word) && word.contains("))"));
    let mut found = Vec::new();
    let mut open_expressions = 0;
    for (index, word) in words.iter().enumerate() {
        let is_in_expression =
            open_expressions > 0 && last_closing_index.is_some_and(|closing| closing >= index);
        if !is_in_expression && let Some(start) = HeredocStart::parse(word) {
            found.push(start);
        }
        if !is_quoted(word) {
            open_expressions += word.matches("((").count();
            open_expressions = open_expressions.saturating_sub(word.matches("))").count());
        }
    }
    found
}

/// Returns whether a command consists only of a heredoc.
pub(crate) fn is_only_heredoc(command: &str, escape: char) -> bool {
    match words::split_heredoc_words(command, escape).as_slice() {
        [word] => HeredocStart::parse(word).is_some(),
        _ => false,
    }
}

/// Word that starts a heredoc, such as `<<EOF`.
pub(crate) struct HeredocStart {
    pub name: String,
    /// See [`Heredoc::replace_variables`].
    pub replace_variables: bool,
    /// Set for `<<-`.
    pub strip_tabs: bool,
    /// Set if the word has a file descriptor, as in `3<<EOF`. Only a shell can interpret it.
    pub has_descriptor: bool,
}

impl HeredocStart {
    /// Parses `<<NAME`, `<<-NAME`, `<<"NAME"`, `3<<NAME` and `<< NAME`. Returns `None` for other words, such
    /// as the here string `<<<text`.
    pub(crate) fn parse(word: &str) -> Option<Self> {
        let (descriptor, rest) = word.split_once("<<")?;
        if !descriptor.bytes().all(|b| b.is_ascii_digit()) || rest.contains('<') {
            return None;
        }
        let strip_tabs = rest.starts_with('-');
        let rest = rest.strip_prefix('-').unwrap_or(rest).trim_start();
        let unquote = |quote: char| rest.strip_prefix(quote).and_then(|r| r.strip_suffix(quote));
        let quoted = unquote('"').or_else(|| unquote('\''));
        let name = quoted.unwrap_or(rest);
        let is_valid = !name.is_empty()
            && !name.contains(['"', '\'', '\\', '$', '`', '('])
            && (quoted.is_some() || !name.contains(' '));
        is_valid.then(|| HeredocStart {
            name: name.to_owned(),
            replace_variables: quoted.is_none(),
            strip_tabs,
            has_descriptor: !descriptor.is_empty(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shifts_of_bits_are_no_heredocs() {
        let find = |text| -> Vec<String> {
            find_heredoc_starts(text, '\\').into_iter().map(|start| start.name).collect()
        };
        for text in ["echo $((a <<b))", "echo $((a <<b + 1)) x", "(( a = 1 << 4 ))", "echo $((1<<4))"] {
            assert_eq!(find(text), [""; 0], "{text}");
        }
        assert_eq!(find("echo $((1 <<2)); cat <<EOF"), ["EOF"]);
        assert_eq!(find("((cat <<EOF ) | sort )"), ["EOF"]);
    }
}
