//! Arranges what a plan has to say beside its changes: what can harm comes first, and equal things are said
//! once. The terminal and the console show the same remarks.
//!
//! Notes are about many things of one kind if they differ only in their first sentence, as in "./data is in
//! volume x. All tasks that use it run on its node". They become one remark, which has the common part once.

use crate::v1::PlanStackResponse;

/// Largest number of first sentences that one note shows.
const MAX_SENTENCES: usize = 4;
/// Largest number of services that one note names.
const MAX_SERVICES: usize = 6;

/// Kind of a remark. The most harmful kind comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RemarkKind {
    /// Tasks would have no node.
    NoNode,
    /// A danger.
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
    /// First sentences of further notes, which `text` only counts. Nothing harmful is left out.
    pub omitted: Vec<String>,
}

/// Statements of one kind that end with the same text.
struct Group<'a> {
    kind: RemarkKind,
    ending: &'a str,
    subjects: Vec<String>,
    first_sentences: Vec<&'a str>,
}

/// Returns the remarks of a plan, the most harmful first.
#[must_use]
pub fn list_remarks(plan: &PlanStackResponse) -> Vec<Remark> {
    let mut groups = Vec::new();
    for failure in &plan.unplaced {
        let tasks = match failure.tasks {
            // No node is suitable for a global service, which has a task on each suitable node.
            0 => "any task".to_owned(),
            1 => "1 task".to_owned(),
            count => format!("{count} tasks"),
        };
        let kind = if failure.waits_only_for_dependency() { RemarkKind::Wait } else { RemarkKind::NoNode };
        add_statement(&mut groups, kind, format!("{tasks} of {}", failure.service), &failure.reason);
    }
    for note in &plan.notes {
        let kind = if note.is_warning { RemarkKind::Warning } else { RemarkKind::Note };
        add_statement(&mut groups, kind, note.service.clone(), &note.text);
    }
    groups.sort_by_key(|group| group.kind);
    groups.iter().map(Group::to_remark).collect()
}

fn add_statement<'a>(groups: &mut Vec<Group<'a>>, kind: RemarkKind, subject: String, text: &'a str) {
    let (first_sentence, ending) = match text.split_once(". ") {
        Some((first, rest)) if kind == RemarkKind::Note => (Some(first), rest),
        _ => (None, text),
    };
    let is_same = |group: &&mut Group<'a>| {
        group.kind == kind
            && group.ending == ending
            && group.first_sentences.is_empty() == first_sentence.is_none()
    };
    let Some(group) = groups.iter_mut().find(is_same) else {
        let first_sentences = Vec::from_iter(first_sentence);
        groups.push(Group { kind, ending, subjects: vec![subject], first_sentences });
        return;
    };
    if !group.subjects.contains(&subject) {
        group.subjects.push(subject);
    }
    if let Some(sentence) = first_sentence
        && !group.first_sentences.contains(&sentence)
    {
        group.first_sentences.push(sentence);
    }
}

impl Group<'_> {
    fn to_remark(&self) -> Remark {
        let subjects = if self.kind == RemarkKind::Note && self.subjects.len() > MAX_SERVICES {
            let more = self.subjects.len() - MAX_SERVICES;
            format!("{} and {more} more", self.subjects[..MAX_SERVICES].join(", "))
        } else {
            self.subjects.join(", ")
        };
        let heading = match self.kind {
            RemarkKind::NoNode => format!("No node for {subjects}"),
            RemarkKind::Warning => format!("Warning on {subjects}"),
            RemarkKind::Note => format!("Note on {subjects}"),
            RemarkKind::Wait => format!("Not started yet: {subjects}"),
        };
        let (shown, omitted) = self.first_sentences.split_at(self.first_sentences.len().min(MAX_SENTENCES));
        let beginning = shown.join(". ");
        let ending = self.ending;
        let text = match (shown.len(), omitted.len()) {
            (0, _) => ending.to_owned(),
            (1, _) => format!("{beginning}. {ending}"),
            (_, 0) => format!("{beginning}. For each: {ending}"),
            (_, more) => format!("{beginning}. For each of these and {more} more: {ending}"),
        };
        Remark {
            kind: self.kind,
            heading,
            text,
            omitted: omitted.iter().map(|text| (*text).to_owned()).collect(),
        }
    }
}
