//! Directory on one machine, in which somebody runs `git pull` while containers write.

use std::collections::{BTreeMap, BTreeSet};

/// Contents by path.
pub type Files = BTreeMap<String, String>;

/// File as a task finds it.
#[derive(Debug, Default)]
pub struct Observation {
    pub content: Option<String>,
    /// True if its node lists a conflict.
    pub is_conflict: bool,
    /// Version of the project that its node keeps aside.
    pub kept: Option<String>,
}

/// File that containers have changed or deleted.
#[derive(Debug)]
struct Written {
    content: Option<String>,
    /// Content before the first write.
    base: Option<String>,
    /// True if the project has had other content than `base` since then.
    has_diverged: bool,
}

pub struct Model {
    project: Files,
    written: BTreeMap<String, Written>,
    /// Paths and contents that the project has had before.
    former: BTreeSet<(String, String)>,
    /// False once the place or the services of the project have changed. A removed file may stay then,
    /// because it may be data.
    is_continuous: bool,
}

impl Model {
    pub fn new(project: Files) -> Self {
        Model { project, written: BTreeMap::new(), former: BTreeSet::new(), is_continuous: true }
    }

    pub fn project(&self) -> &Files {
        &self.project
    }

    pub fn interrupt_history(&mut self) {
        self.is_continuous = false;
    }

    pub fn pull(&mut self, project: Files) {
        self.former.extend(std::mem::replace(&mut self.project, project));
        for (path, written) in &mut self.written {
            written.has_diverged |= self.project.get(path) != written.base.as_ref();
        }
    }

    pub fn write(&mut self, path: &str, before: Option<String>, content: Option<String>) {
        let has_diverged = self.project.get(path) != before.as_ref();
        let first = Written { content: None, base: before, has_diverged };
        self.written.entry(path.to_owned()).or_insert(first).content = content;
    }

    /// Returns the rule that a task's view of a file breaks.
    pub fn check(&self, path: &str, found: &Observation) -> Result<(), String> {
        let wanted = self.project.get(path);
        let written = self.written.get(path);
        let may_stay = wanted.is_none() && !self.is_continuous;
        let is_former = |content: &String| self.former.contains(&(path.to_owned(), content.clone()));
        let rule = match written {
            None if found.content.as_ref() != wanted
                && !(may_stay && found.content.iter().any(is_former)) =>
            {
                "a change of the project has not arrived"
            }
            Some(written) if found.content != written.content => "what a container has written is lost",
            Some(written)
                if wanted != written.base.as_ref()
                    && !may_stay
                    && !(found.is_conflict && found.kept.as_ref() == wanted) =>
            {
                "a conflict is not named, or the project's version is not kept"
            }
            _ if found.is_conflict && written.is_none_or(|written| !written.has_diverged) => {
                "the conflict is false"
            }
            _ => return Ok(()),
        };
        Err(format!("{rule}: {found:?}; the project has {wanted:?}, and containers {written:?}"))
    }
}
