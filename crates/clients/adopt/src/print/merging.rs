//! Merges sentences that differ only in their service or their stack, so that a plan says each thing once.

use crate::model::Stack;

/// Sentence with all that it is about.
pub(super) struct Merged<'a> {
    /// Text before and after the name of the service. Without such a name, `start` has the whole sentence.
    start: &'a str,
    end: &'a str,
    /// Stacks, each with the name of the service, if the sentence has one.
    subjects: Vec<(&'a str, Option<&'a str>)>,
}

/// Merges the sentences of stacks, and keeps their order.
pub(super) fn merge<'a>(sentences: impl Iterator<Item = (&'a Stack, &'a str)>) -> Vec<Merged<'a>> {
    let mut merged: Vec<Merged<'a>> = Vec::new();
    for (stack, sentence) in sentences {
        let (start, service, end) = split(stack, sentence);
        let subject = (stack.name.as_str(), service);
        match merged.iter_mut().find(|known| (known.start, known.end) == (start, end)) {
            Some(known) if known.subjects.contains(&subject) => {}
            Some(known) => known.subjects.push(subject),
            None => merged.push(Merged { start, end, subjects: vec![subject] }),
        }
    }
    merged
}

/// Splits a sentence at the name of a service, if that is its first or its last word. Elsewhere, a name such
/// as `proxy` could be an ordinary word.
fn split<'a>(stack: &'a Stack, sentence: &'a str) -> (&'a str, Option<&'a str>, &'a str) {
    for service in stack.services.iter().map(String::as_str) {
        if let Some(end) = sentence.strip_prefix(service).filter(|end| end.starts_with(' ')) {
            return ("", Some(service), end);
        }
        if let Some(start) = sentence.strip_suffix(service).filter(|start| start.ends_with(" of ")) {
            return (start, Some(service), "");
        }
    }
    (sentence, None, "")
}

impl Merged<'_> {
    /// Returns its stack, unless it is about several.
    pub(super) fn find_only_stack(&self) -> Option<&str> {
        let (first, _) = *self.subjects.first()?;
        self.subjects.iter().all(|(stack, _)| *stack == first).then_some(first)
    }

    /// Returns the sentence for a place that names its only stack.
    pub(super) fn format_in_stack(&self) -> String {
        self.fill(&Vec::from_iter(self.subjects.iter().filter_map(|(_, service)| service.map(str::to_owned))))
    }

    /// Returns the sentence with the names of its stacks.
    pub(super) fn format_with_stacks(&self) -> String {
        if let Some(stack) = self.find_only_stack() {
            return format!("{stack}: {}", self.format_in_stack());
        }
        let services =
            self.subjects.iter().filter_map(|(stack, service)| Some(format!("{stack}/{}", (*service)?)));
        let services = Vec::from_iter(services);
        if services.is_empty() {
            let stacks = Vec::from_iter(self.subjects.iter().map(|(stack, _)| *stack));
            return format!("{}: {}", stacks.join(", "), self.start);
        }
        self.fill(&services)
    }

    fn fill(&self, services: &[String]) -> String {
        let each = if services.len() > 1 { "each of " } else { "" };
        format!("{}{each}{}{}", self.start, services.join(", "), self.end)
    }
}
