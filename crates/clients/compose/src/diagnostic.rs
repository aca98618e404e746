//! Errors and warnings about Compose files, with their positions and hints.

use std::fmt;
use wharf_units::text::escape_value;

/// Severity of a [`Diagnostic`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The project can still be used.
    Warning,
    /// The project cannot be used.
    Error,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Severity::Warning => "warning",
            Severity::Error => "error",
        })
    }
}

/// Error or warning about one position in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// Whether this is an error or a warning.
    pub severity: Severity,
    /// File name relative to the current directory. Empty if the diagnostic is not about a file.
    pub file: String,
    /// Line, counted from 1. 0 if the diagnostic is not about a line.
    pub line: usize,
    /// Column in characters, counted from 1. 0 if the diagnostic is not about a line.
    pub column: usize,
    /// Description of the problem.
    pub message: String,
    /// Suggested solution.
    pub hint: Option<String>,
    /// Text of the line.
    pub source_line: Option<String>,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.file.is_empty() {
            write!(f, "{}:", escape_value(&self.file))?;
            if self.line > 0 {
                write!(f, "{}:{}:", self.line, self.column)?;
            }
            f.write_str(" ")?;
        }
        write!(f, "{}: {}", self.severity, escape_value(&self.message))?;
        if let Some(text) = &self.source_line {
            write_snippet(f, text, self.line, self.column)?;
        }
        if let Some(hint) = &self.hint {
            write!(f, "\n  hint: {}", escape_value(hint))?;
        }
        Ok(())
    }
}

/// Largest width of a printed source line.
const SNIPPET_WIDTH: usize = 100;

/// Writes the source line with a caret below the column. A long line is cut to the part around the column.
fn write_snippet(f: &mut fmt::Formatter<'_>, text: &str, line: usize, column: usize) -> fmt::Result {
    let caret = column.saturating_sub(1);
    let first = if caret < SNIPPET_WIDTH { 0 } else { caret - SNIPPET_WIDTH / 2 };
    // A tab or an escape would move the caret away from its character, so the shown text is measured.
    let show = |start: usize, count: usize| {
        escape_value(&text.chars().skip(start).take(count).collect::<String>().replace('\t', " "))
    };
    let hidden = (caret - first).saturating_sub(text.chars().skip(first).count());
    let width = show(first, caret - first).chars().count() + hidden;
    write!(f, "\n{line:>5} | {}", show(first, SNIPPET_WIDTH).trim_end())?;
    write!(f, "\n      | {:width$}^", "")
}

/// All errors and warnings about the files of a project, sorted by file and line.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Diagnostics(pub Vec<Diagnostic>);

impl Diagnostics {
    /// Returns the errors and warnings.
    pub fn iter(&self) -> std::slice::Iter<'_, Diagnostic> {
        self.0.iter()
    }

    /// Returns whether there is at least one error.
    pub fn has_errors(&self) -> bool {
        self.0.iter().any(|diagnostic| diagnostic.severity == Severity::Error)
    }
}

impl<'a> IntoIterator for &'a Diagnostics {
    type Item = &'a Diagnostic;
    type IntoIter = std::slice::Iter<'a, Diagnostic>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, diagnostic) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            diagnostic.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostics {}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnostic(column: usize, text: &str) -> Diagnostic {
        Diagnostic {
            severity: Severity::Error,
            file: "compose.yaml".into(),
            line: 3,
            column,
            message: "unknown key \"imag\"".into(),
            hint: Some("did you mean \"image\"?".into()),
            source_line: Some(text.into()),
        }
    }

    #[test]
    fn position_message_source_line_and_hint_are_printed() {
        let expected = "compose.yaml:3:5: error: unknown key \"imag\"\n    3 |     imag: x\n      |     ^\n  hint: did you mean \"image\"?";
        assert_eq!(diagnostic(5, "    imag: x").to_string(), expected);
    }

    #[test]
    fn long_lines_are_truncated_around_the_caret() {
        let text = format!("{}!{}", "a".repeat(500), "b".repeat(500));
        let printed = diagnostic(501, &text).to_string();
        let lines: Vec<&str> = printed.lines().collect();
        let caret = lines[2].find('^').unwrap();
        assert_eq!(&lines[1][caret..=caret], "!");
        assert!(lines[1].len() < 120);
    }

    #[test]
    fn control_characters_are_replaced() {
        assert!(!diagnostic(1, "a\u{1b}[31mred\tx").to_string().contains('\u{1b}'));
    }

    #[test]
    fn message_without_position_is_printed_alone() {
        let bare = Diagnostic { file: String::new(), source_line: None, hint: None, ..diagnostic(0, "") };
        assert_eq!(bare.to_string(), "error: unknown key \"imag\"");
    }
}
