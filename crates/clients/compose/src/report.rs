//! Positions in files, and the collection of errors and warnings.

use std::collections::{BTreeMap, BTreeSet};
use wharf_units::text::escape_value;

use crate::diagnostic::{Diagnostic, Diagnostics, Severity};
use crate::hidden_values::HiddenValues;
use crate::variable_uses::VariableUses;

/// Largest number of errors that are reported, and also of warnings. More messages would hide the important
/// ones.
const MAX_FINDINGS: usize = 100;

/// Largest number of subjects that one warning lists in addition to the first one.
const MAX_SUBJECTS: usize = 8;

/// Length in bytes of the listed subjects from which a warning only counts further ones.
const MAX_SUBJECTS_LENGTH: usize = 120;

/// Largest number of lines that are searched for the position of an error in a long text.
const MAX_SEARCHED_LINES: usize = 5_000;

/// Longest message in characters. Messages can contain text from a file.
const MAX_MESSAGE: usize = 500;

/// Longest source line in bytes that is printed with a message.
const MAX_LINE_BYTES: usize = 4_096;

/// Index of a file in the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileId(u32);

/// Position in a file. Line 0 means the whole file, and no file means the whole input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Pos {
    pub(crate) file: Option<FileId>,
    pub(crate) line: usize,
    pub(crate) column: usize,
}

impl Pos {
    /// Position of messages that do not refer to a file.
    pub(crate) const UNKNOWN: Pos = Pos { file: None, line: 0, column: 0 };

    /// Returns the position of a whole file.
    pub(crate) fn whole_file(file: FileId) -> Pos {
        Pos { file: Some(file), line: 0, column: 0 }
    }
}

/// Errors and warnings, and the files that they refer to.
#[derive(Debug, Default)]
pub(crate) struct Report {
    sources: Vec<SourceFile>,
    errors: Vec<Finding>,
    warnings: Vec<Finding>,
    /// For the message and hint of each warning of `warn_about`, its index in `warnings`. Further subjects
    /// with the same message and hint are added to that warning.
    groups: BTreeMap<(String, Option<String>), usize>,
    /// Positions and messages that were already reported.
    seen: BTreeSet<(Pos, String)>,
    /// Unset variables that a warning was reported for.
    unset: BTreeSet<String>,
    /// Positions of values about which no further messages are reported.
    suppressed: BTreeSet<Pos>,
    /// Values of variables, which no message shows.
    pub(crate) hidden_values: HiddenValues,
    /// See [`crate::Loaded::variables`].
    pub(crate) variable_uses: VariableUses,
    /// Set if there were more than [`MAX_FINDINGS`] errors.
    overflowed: bool,
    /// See [`crate::Loaded::relative_mounts`]. Only the step that makes the paths absolute knows how they
    /// were written.
    pub(crate) relative_mounts: BTreeMap<String, bool>,
}

#[derive(Debug)]
struct SourceFile {
    name: String,
    text: String,
}

#[derive(Debug)]
struct Finding {
    severity: Severity,
    pos: Pos,
    message: String,
    hint: Option<String>,
    /// All subjects of a warning of `warn_about`. The entries of a list can have the same one.
    subjects: BTreeSet<String>,
    /// Other subjects with the same warning, as far as they are listed.
    other_subjects: Vec<String>,
    /// Number of further subjects that are not listed.
    omitted: usize,
}

impl Report {
    /// Adds a file, so that messages can show its lines. If the same file is read again, the same id is
    /// returned, and its errors are reported only once.
    pub(crate) fn add_file(&mut self, name: String, text: &str) -> FileId {
        let known = self.sources.iter().position(|source| source.name == name && source.text == text);
        if let Some(known) = known.and_then(|index| u32::try_from(index).ok()) {
            return FileId(known);
        }
        let id = FileId(u32::try_from(self.sources.len()).unwrap_or(u32::MAX));
        self.sources.push(SourceFile { name, text: text.to_owned() });
        id
    }

    pub(crate) fn error(&mut self, pos: Pos, message: impl Into<String>) {
        self.add_error(pos, &message.into(), /* hint */ None);
    }

    pub(crate) fn error_hint(&mut self, pos: Pos, message: impl Into<String>, hint: impl Into<String>) {
        self.add_error(pos, &message.into(), Some(hint.into()));
    }

    pub(crate) fn warn(&mut self, pos: Pos, message: impl Into<String>, hint: Option<String>) {
        let message = shorten(&message.into());
        if !self.is_new(pos, &message) {
            return;
        }
        self.add_warning(pos, message, hint);
    }

    /// Warns about `subject`, such as a key's path. Equal warnings about several subjects are combined.
    pub(crate) fn warn_about(&mut self, pos: Pos, subject: &str, message: &str, hint: Option<String>) {
        let subject = shorten(subject);
        let full_message = format!("{subject}: {message}");
        if !self.is_new(pos, &full_message) {
            return;
        }
        let group_key = (message.to_owned(), hint.clone());
        if let Some(group) = self.groups.get(&group_key).and_then(|index| self.warnings.get_mut(*index)) {
            if !group.subjects.insert(subject.clone()) {
                return;
            }
            let length: usize = group.other_subjects.iter().map(String::len).sum();
            if group.other_subjects.len() < MAX_SUBJECTS && length < MAX_SUBJECTS_LENGTH {
                group.other_subjects.push(subject);
            } else {
                group.omitted += 1;
            }
            return;
        }
        let index = self.warnings.len();
        self.add_warning(pos, shorten(&full_message), hint);
        // Beyond the limit, `add_warning` does not store the warning, so there is no index to record.
        if index < MAX_FINDINGS {
            self.groups.insert(group_key, index);
            self.warnings[index].subjects.insert(subject);
        }
    }

    /// Warns about an unset variable, once per variable.
    pub(crate) fn warn_unset(&mut self, pos: Pos, variable: &str) {
        if self.unset.insert(variable.to_owned()) {
            let hint = "set it, or give it a default: ${NAME:-value}".to_owned();
            let message = "the variable is not set: an empty string is used";
            self.warn_about(pos, variable, message, Some(hint));
        }
    }

    /// Returns the `text` at a position as its file has it. A hint must neither show the value of a variable,
    /// which may be a password, nor advise to write it into the file.
    pub(crate) fn find_written<'a>(&'a self, pos: Pos, text: &'a str) -> &'a str {
        self.hidden_values.find_written(pos).unwrap_or(text)
    }

    /// Suppresses further messages about a value that was replaced after an error.
    pub(crate) fn suppress(&mut self, pos: Pos) {
        self.suppressed.insert(pos);
    }

    /// Returns whether the limit of errors is exceeded, so that further errors are dropped.
    pub(crate) fn has_too_many_errors(&self) -> bool {
        self.overflowed
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns the text of a line.
    pub(crate) fn line(&self, pos: Pos) -> Option<&str> {
        self.sources.get(pos.file?.0 as usize)?.text.lines().nth(pos.line.checked_sub(1)?)
    }

    /// Finds `needle` in a file, starting at `from`. Skips the first `skipped` matches.
    pub(crate) fn locate(&self, from: Pos, needle: &str, skipped: usize) -> Option<Pos> {
        let source = self.sources.get(from.file?.0 as usize)?;
        let lines = source.text.lines().enumerate().skip(from.line.checked_sub(1)?).take(MAX_SEARCHED_LINES);
        // Line and column of each match, both counted from 1.
        let found = lines.flat_map(|(index, line)| {
            line.match_indices(needle).map(move |(at, _)| (index + 1, line[..at].chars().count() + 1))
        });
        let (line, column) = found.filter(|position| *position >= (from.line, from.column)).nth(skipped)?;
        Some(Pos { line, column, ..from })
    }

    /// Records a message, and returns whether it should be reported: it is neither a repetition nor
    /// suppressed.
    fn is_new(&mut self, pos: Pos, message: &str) -> bool {
        // The content of an anchor is checked for every alias, but always has the same position.
        !self.suppressed.contains(&pos) && self.seen.insert((pos, message.to_owned()))
    }

    fn add_error(&mut self, pos: Pos, message: &str, hint: Option<String>) {
        let message = shorten(message);
        if !self.is_new(pos, &message) {
            return;
        }
        if self.errors.len() < MAX_FINDINGS {
            self.errors.push(Finding::new(Severity::Error, pos, message, hint));
        } else if !self.overflowed {
            self.overflowed = true;
            let message = format!("more than {MAX_FINDINGS} errors: the others are not shown");
            self.errors.push(Finding::new(Severity::Error, Pos::UNKNOWN, message, /* hint */ None));
        }
    }

    fn add_warning(&mut self, pos: Pos, message: String, hint: Option<String>) {
        match self.warnings.len() {
            0..MAX_FINDINGS => self.warnings.push(Finding::new(Severity::Warning, pos, message, hint)),
            MAX_FINDINGS => {
                let message = format!("more than {MAX_FINDINGS} warnings: the others are not shown");
                self.warnings.push(Finding::new(
                    Severity::Warning,
                    Pos::UNKNOWN,
                    message,
                    /* hint */ None,
                ));
            }
            _ => {}
        }
    }

    /// Returns all errors and warnings, sorted by file and line.
    pub(crate) fn finish(self) -> Diagnostics {
        let Report { errors: mut findings, warnings, sources, hidden_values, .. } = self;
        findings.extend(warnings);
        // Messages without a position, such as an unreadable file, come first.
        findings.sort_by_key(|finding| finding.pos);
        let diagnostics = findings
            .into_iter()
            .map(|finding| {
                let source = finding.pos.file.and_then(|file| sources.get(file.0 as usize));
                // Line 0 means the whole file, which has no source line.
                let line_index = finding.pos.line.checked_sub(1);
                let (mut message, mut hint) =
                    (finding.full_message(), finding.hint.as_deref().map(escape_value));
                let text = source.map_or("", |source| source.text.as_str());
                hidden_values.hide(finding.pos, text, &mut message, hint.as_mut());
                Diagnostic {
                    severity: finding.severity,
                    file: source.map(|source| source.name.clone()).unwrap_or_default(),
                    line: finding.pos.line,
                    column: finding.pos.column,
                    source_line: source
                        .zip(line_index)
                        .and_then(|(source, index)| source.text.lines().nth(index))
                        .filter(|line| line.len() <= MAX_LINE_BYTES)
                        .map(str::to_owned),
                    message,
                    hint,
                }
            })
            .collect();
        Diagnostics(diagnostics)
    }
}

impl Finding {
    fn new(severity: Severity, pos: Pos, message: String, hint: Option<String>) -> Self {
        Finding {
            severity,
            pos,
            message,
            hint,
            subjects: BTreeSet::new(),
            other_subjects: Vec::new(),
            omitted: 0,
        }
    }

    fn full_message(&self) -> String {
        if self.other_subjects.is_empty() {
            return self.message.clone();
        }
        let mut other_subjects = self.other_subjects.join(", ");
        if self.omitted > 0 {
            other_subjects.push_str(&format!(" and {} more", self.omitted));
        }
        format!("{}; this also applies to {other_subjects}", self.message)
    }
}

/// Returns a message on one line and of limited length.
fn shorten(message: &str) -> String {
    match message.char_indices().nth(MAX_MESSAGE) {
        Some((end, _)) => escape_value(&message[..end]) + "...",
        None => escape_value(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnostics_are_sorted_and_unique() {
        let mut report = Report::default();
        let file = report.add_file("a.yaml".into(), "one\ntwo\n");
        let at = |line| Pos { file: Some(file), line, column: 1 };
        report.error(at(2), "second");
        report.error(at(1), "first");
        report.error(at(1), "first");
        let found = report.finish();
        let texts: Vec<_> = found.iter().map(|d| (d.message.as_str(), d.source_line.as_deref())).collect();
        assert_eq!(texts, [("first", Some("one")), ("second", Some("two"))]);
    }

    #[test]
    fn number_of_errors_is_limited() {
        let mut report = Report::default();
        for n in 0..10_000 {
            report.error(Pos::UNKNOWN, n.to_string());
        }
        assert_eq!(report.finish().0.len(), MAX_FINDINGS + 1);
    }

    #[test]
    fn warnings_are_combined_and_do_not_fail() {
        let mut report = Report::default();
        for n in 0..1_000 {
            report.warn(Pos::UNKNOWN, n.to_string(), None);
        }
        assert!(!report.has_errors());
        assert!(report.finish().iter().all(|finding| finding.severity == Severity::Warning));
        let mut report = Report::default();
        let at = |line| Pos { file: None, line, column: 1 };
        for n in 1..=12 {
            report.warn_about(at(n), &format!("s{n}.attach"), "has no effect", None);
        }
        report.warn_unset(at(20), "A");
        report.warn_unset(at(21), "B");
        report.warn_unset(at(22), "A");
        let found: Vec<String> = report.finish().iter().map(|finding| finding.message.clone()).collect();
        let other_subjects: Vec<String> = (2..=9).map(|n| format!("s{n}.attach")).collect();
        assert_eq!(
            found,
            [
                format!(
                    "s1.attach: has no effect; this also applies to {} and 3 more",
                    other_subjects.join(", ")
                ),
                "A: the variable is not set: an empty string is used; this also applies to B".to_owned(),
            ]
        );
    }

    #[test]
    fn positions_in_long_texts_are_found() {
        let mut report = Report::default();
        let file = report.add_file("a.yaml".into(), "a: ${x\nb: |\n  ${x\n  é ${x\n");
        let from = Pos { file: Some(file), line: 2, column: 4 };
        let place = |skipped| report.locate(from, "${x", skipped).map(|pos| (pos.line, pos.column));
        assert_eq!([place(0), place(1), place(2)], [Some((3, 3)), Some((4, 5)), None]);
    }
}
