//! Notes of plans, and their arrangement: what can harm comes first, and equal things are said once. The
//! terminal and the console show the same remarks.
//!
//! Notes are about many things of one kind if they have the same explanation, as in "./data is uploaded
//! once. Later changes do not reach it". They become one remark, which has the explanation once.

use crate::{
    stored_texts_of_changes::split_note,
    v1::{PlanStackResponse, PlannedNote},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{keywords::Keyword, note::Note};

pub use wharf_model::note::{NoteKind, Severity};

/// Largest number of facts that one note shows.
const MAX_FACTS: usize = 4;
/// Largest number of services that one harmless remark names.
const MAX_SERVICES: usize = 6;

impl PlannedNote {
    /// Creates a note about an effect that the user may not expect.
    #[must_use]
    pub fn note(kind: NoteKind, service: impl ToString, text: impl Into<String>) -> Self {
        Self::new(Severity::Note, kind, service, text)
    }

    /// Creates a note about something that will not work, is exposed, or harms others.
    #[must_use]
    pub fn warning(kind: NoteKind, service: impl ToString, text: impl Into<String>) -> Self {
        Self::new(Severity::Warning, kind, service, text)
    }

    /// Creates a note about data that may be lost, damaged or left behind.
    #[must_use]
    pub fn danger(kind: NoteKind, service: impl ToString, text: impl Into<String>) -> Self {
        Self::new(Severity::Danger, kind, service, text)
    }

    /// Creates a note of any severity.
    #[must_use]
    #[allow(clippy::needless_pass_by_value, reason = "callers have names of several types, often references")]
    pub fn new(severity: Severity, kind: NoteKind, service: impl ToString, text: impl Into<String>) -> Self {
        PlannedNote {
            service: service.to_string(),
            text: text.into(),
            is_warning: severity != Severity::Note,
            kind: kind.keyword().to_owned(),
            severity: severity.keyword().to_owned(),
            ..PlannedNote::default()
        }
    }

    /// Appends sentences that similar notes share. An empty explanation changes nothing.
    #[must_use]
    pub fn explain(self, explanation: &str) -> Self {
        if explanation.is_empty() {
            return self;
        }
        let text = format!("{}. {explanation}", self.text);
        PlannedNote { text, fact: self.text, explanation: explanation.to_owned(), ..self }
    }

    /// Returns the severity. Plans that were stored below feature level 9 only tell whether a note is a
    /// warning.
    #[must_use]
    pub fn read_severity(&self) -> Severity {
        let fallback = if self.is_warning { Severity::Warning } else { Severity::Note };
        Severity::from_keyword(&self.severity).unwrap_or(fallback)
    }

    /// Returns the fact and its explanation, if the note has these parts.
    fn read_parts(&self) -> Option<(&str, &str)> {
        if self.severity.is_empty() {
            split_note(&self.text)
        } else if self.explanation.is_empty() {
            None
        } else {
            Some((&self.fact, &self.explanation))
        }
    }
}

impl From<Note> for PlannedNote {
    fn from(note: Note) -> Self {
        PlannedNote::new(note.severity, note.kind, note.service, note.text)
    }
}

/// Kind of a remark. The most harmful kind comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RemarkKind {
    /// Data may be lost, damaged or left behind.
    Danger,
    /// Tasks would have no node.
    NoNode,
    /// Something will not work, is exposed, or harms others.
    Warning,
    /// An effect that the user may not expect.
    Note,
    /// Tasks would only wait for another service.
    Wait,
}

impl RemarkKind {
    /// Returns whether users should read such a remark before anything else.
    #[must_use]
    pub fn is_harmful(self) -> bool {
        self <= RemarkKind::Warning
    }
}

/// Statement about some services of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// Its kind.
    pub kind: RemarkKind,
    /// Its kind and its services in words: `Note on shop/web, shop/db`.
    pub heading: String,
    /// The statement.
    pub text: String,
    /// Facts of further notes, which `text` only counts. Nothing harmful is left out.
    pub omitted: Vec<String>,
}

/// What the statements of one remark have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Topic<'a> {
    kind: RemarkKind,
    /// The explanation of statements with facts, or the whole text of others.
    ending: &'a str,
    has_facts: bool,
}

/// Statements with the same topic.
#[derive(Default)]
struct Group<'a> {
    /// Number of groups that began earlier.
    position: usize,
    subjects: Vec<String>,
    facts: Vec<&'a str>,
}

/// Returns the remarks of a plan, the most harmful first.
#[must_use]
pub fn list_remarks(plan: &PlanStackResponse) -> Vec<Remark> {
    let failures = plan.unplaced.iter().map(|failure| {
        let tasks = match failure.tasks {
            // No node is suitable for a global service, which has a task on each suitable node.
            0 => "any task".to_owned(),
            1 => "1 task".to_owned(),
            count => format!("{count} tasks"),
        };
        let kind = if failure.awaits_dependency { RemarkKind::Wait } else { RemarkKind::NoNode };
        (kind, format!("{tasks} of {}", failure.service), None, failure.reason.as_str())
    });
    let notes = plan.notes.iter().map(|note| {
        let kind = match note.read_severity() {
            Severity::Danger => RemarkKind::Danger,
            Severity::Warning => RemarkKind::Warning,
            Severity::Note => RemarkKind::Note,
        };
        match note.read_parts() {
            Some((fact, ending)) if !kind.is_harmful() => (kind, note.service.clone(), Some(fact), ending),
            _ => (kind, note.service.clone(), None, note.text.as_str()),
        }
    });
    let mut groups: BTreeMap<Topic<'_>, Group<'_>> = BTreeMap::new();
    for (kind, subject, fact, ending) in failures.chain(notes) {
        let position = groups.len();
        let topic = Topic { kind, ending, has_facts: fact.is_some() };
        let group = groups.entry(topic).or_insert_with(|| Group { position, ..Group::default() });
        group.subjects.push(subject);
        group.facts.extend(fact);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(topic, group)| (topic.kind, group.position));
    groups.iter().map(|(topic, group)| create_remark(*topic, group)).collect()
}

fn create_remark(Topic { kind, ending, .. }: Topic<'_>, group: &Group<'_>) -> Remark {
    let subjects = remove_repetitions(group.subjects.iter().map(String::as_str));
    let subjects = if kind == RemarkKind::Note && subjects.len() > MAX_SERVICES {
        format!("{} and {} more", subjects[..MAX_SERVICES].join(", "), subjects.len() - MAX_SERVICES)
    } else {
        subjects.join(", ")
    };
    let heading = match kind {
        RemarkKind::NoNode => format!("No node for {subjects}"),
        RemarkKind::Danger | RemarkKind::Warning => format!("Warning on {subjects}"),
        RemarkKind::Note => format!("Note on {subjects}"),
        RemarkKind::Wait => format!("Not started yet: {subjects}"),
    };
    let facts = remove_repetitions(group.facts.iter().copied());
    let (shown, omitted) = facts.split_at(facts.len().min(MAX_FACTS));
    let beginning = shown.join(". ");
    let text = match (shown.len(), omitted.len()) {
        (0, _) => ending.to_owned(),
        (1, _) => format!("{beginning}. {ending}"),
        (_, 0) => format!("{beginning}. For each: {ending}"),
        (_, more) => format!("{beginning}. For each of these and {more} more: {ending}"),
    };
    Remark { kind, heading, text, omitted: omitted.iter().map(|text| (*text).to_owned()).collect() }
}

fn remove_repetitions<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    texts.filter(|text| seen.insert(*text)).collect()
}
