//! Stores the files of the stacks' projects, and deletes those that nothing needs any more.
//!
//! A *project* is the set of files that a client uploads with a stack, for its services to mount. The state
//! stores them as *contents* of two kinds: *chunks* of file data, and *listings*, which name the chunks of
//! one version of the project. The id of a listing is that version. A content stays while the stack, a
//! template of a service or a listed release refers to its version, or while an upload may be in progress.

use super::{Rejection, State, domain::Domain, redaction::redact_blob};
use crate::event::Event;
use imbl::OrdMap;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_model::{ProjectContent, ProjectRecord, Service};

/// Time for which uploaded contents wait for their stack to be applied.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(3600);

impl State {
    /// Returns the version of a stack's project as it was last applied.
    #[must_use]
    pub fn project_version(&self, stack: &str) -> Option<&str> {
        self.projects.get(stack).map(|record| record.version.as_str()).filter(|version| !version.is_empty())
    }

    /// Returns the version of the project that a stack has, or that it had at its removal if its data stays.
    /// That may be the only copy of the keys for the data.
    #[must_use]
    pub fn find_last_project(&self, stack: &str) -> Option<&str> {
        self.stack(stack).or_else(|| self.find_continued_stack(stack))?;
        self.find_last_listing(stack)
    }

    /// Returns the id of the listing that a stack has, or that it had at its removal. Its chunks may be gone.
    #[must_use]
    pub fn find_last_listing(&self, stack: &str) -> Option<&str> {
        if self.stack(stack).is_some() {
            return self.project_version(stack);
        }
        let version = self.find_removal(stack)?.earlier_project.as_str();
        self.project_content(stack, version).map(|_| version)
    }

    /// Returns whether a service behaves as under Docker Compose. Only services that a client of Swarm's API
    /// has created behave as under Swarm. Such a client may also scale or restart a service of a Compose
    /// project, which must not change its behaviour, so the stored project counts first.
    #[must_use]
    pub fn follows_compose(&self, service: &Service) -> bool {
        service.spec.docker_settings.is_empty() || self.project_version(&service.name.stack).is_some()
    }

    /// Returns a chunk or a listing of a stack.
    #[must_use]
    pub fn project_content(&self, stack: &str, id: &str) -> Option<&Arc<ProjectContent>> {
        self.project_contents.get(stack)?.get(id)
    }

    /// Returns whether a stack has a listing with all its chunks.
    #[must_use]
    pub fn has_project_files(&self, stack: &str, version: &str) -> bool {
        let Some(contents) = self.project_contents.get(stack) else { return false };
        contents.get(version).is_some_and(|listing| listing.parts.iter().all(|id| contents.contains_key(id)))
    }

    /// Returns all chunks and listings of a stack with their ids.
    pub fn project_contents_of<'a>(
        &'a self,
        stack: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ProjectContent>)> + use<'a> {
        self.project_contents.get(stack).into_iter().flatten()
    }

    pub(crate) fn projects(&self) -> &OrdMap<Arc<str>, ProjectRecord> {
        &self.projects
    }
}

pub(crate) fn redact_content(content: &mut Arc<ProjectContent>) {
    let content = Arc::make_mut(content);
    redact_blob(&mut content.data);
    redact_blob(&mut content.outline);
}

/// Returns the size of `contents` in bytes.
pub(crate) fn measure(contents: &[(Arc<str>, Arc<ProjectContent>)]) -> u64 {
    contents.iter().map(|(_, content)| content.measure()).fold(0, u64::saturating_add)
}

/// Returns the error for a spec that names files which its stack lacks.
#[must_use]
pub fn reject_missing_files(stack: &str) -> Rejection {
    Rejection::Conflict(format!(
        "the files of stack {stack} have changed in the meantime: apply the stack again"
    ))
}

/// Forgets the project of a stack that was removed. The files of its services stay until these have stopped,
/// and its outline as long as its data.
pub(super) fn remove_stack(state: &mut State, stack: &Arc<str>) {
    let listing = state.project_version(stack).and_then(|version| state.project_content(stack, version));
    let outline = listing.map(|listing| listing.outline.clone()).unwrap_or_default();
    let written = Vec::from_iter(state.list_data_written_by(stack).map(|(id, _)| id));
    for id in &written {
        state.change_data(id, |record| record.set_project_outline(outline.clone()));
    }
    if let Some(record) = state.projects.get_mut(stack) {
        record.version.clear();
    }
    delete_unused(state, stack);
}

/// Returns the versions of a stack's files that have to stay.
fn list_needed_versions<'a>(state: &'a State, stack: &Arc<str>) -> Vec<&'a str> {
    let services = state.services_of(stack).chain(state.removing_services_in(stack));
    let templates = services.flat_map(|service| service.templates.values());
    let mounted = templates.flat_map(|template| template.spec.container.project_versions());
    let mut versions: Vec<&str> = mounted.chain(state.project_version(stack)).collect();
    if let Some(stack) = state.find_point_owner(stack) {
        versions.extend(stack.list_reversible_releases().map(|release| release.earlier_project.as_str()));
        versions
            .extend(stack.list_earlier_specs().flat_map(|spec| spec.template.container.project_versions()));
    }
    // Below feature level 8, a source returns to such a spec if its new commit fails.
    for spec in state.list_fallbacks().filter(|spec| *spec.name == **stack) {
        versions.push(&spec.project);
        versions
            .extend(spec.services.values().flat_map(|service| service.template.container.project_versions()));
    }
    versions
}

/// Returns the ids of a stack's contents that are neither the listing of a needed version, nor a chunk that
/// such a listing names.
fn list_unused(state: &State, stack: &Arc<str>) -> Vec<Arc<str>> {
    let versions: BTreeSet<&str> = list_needed_versions(state, stack).into_iter().collect();
    let ids: Vec<&Arc<str>> = state.project_contents_of(stack).map(|(id, _)| id).collect();
    let mut is_named = vec![false; ids.len()];
    for listing in versions.iter().filter_map(|version| state.project_content(stack, version)) {
        // Parts are sorted like `ids`, and versions share most of them, so few parts need a search.
        let mut next = 0;
        for part in &listing.parts {
            let found = if ids.get(next) == Some(&part) { Ok(next) } else { ids.binary_search(&part) };
            if let Ok(index) = found {
                is_named[index] = true;
                next = index + 1;
            }
        }
    }
    let last = state.find_last_listing(stack);
    let unnamed = ids.into_iter().zip(is_named).filter(|(_, is_named)| !is_named).map(|(id, _)| id.clone());
    unnamed.filter(|id| !versions.contains(&**id) && last != Some(&**id)).collect()
}

/// Deletes the contents of a stack that nothing needs, unless they may belong to an upload in progress.
pub(super) fn delete_unused(state: &mut State, stack: &Arc<str>) {
    let Some(record) = state.projects.get(stack) else { return };
    if record.uploaded.is_some_and(|time| state.now.duration_since(time) < UPLOAD_LIFETIME) {
        return;
    }
    // The record is written back below.
    let mut record = record.clone();
    let unused = list_unused(state, stack);
    if let Some(contents) = state.project_contents.get_mut(stack) {
        for content in unused.iter().filter_map(|id| contents.remove(id)) {
            record.bytes = record.bytes.saturating_sub(content.measure());
        }
        if contents.is_empty() {
            state.project_contents.remove(stack);
        }
    }
    record.uploaded = None;
    if record.bytes == 0 {
        state.projects.remove(stack);
    } else {
        state.projects.insert(stack.clone(), record);
    }
}

/// Events about the files of projects.
pub(crate) struct Projects;

impl Domain for Projects {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ProjectContentsStored { stack, contents } => {
                for (id, content) in contents {
                    let stored = state.project_contents.entry(stack.clone()).or_default();
                    stored.insert(id.clone(), content.clone());
                }
                let record = state.projects.entry(stack.clone()).or_default();
                record.bytes += measure(contents);
                record.uploaded = Some(state.now);
                // Clients may have abandoned earlier uploads, so each upload also cleans up those that have
                // timed out.
                let uploading = state.projects.iter().filter(|(_, record)| record.uploaded.is_some());
                let uploading: Vec<Arc<str>> = uploading.map(|(stack, _)| stack.clone()).collect();
                for stack in &uploading {
                    delete_unused(state, stack);
                }
            }
            Event::ProjectApplied { stack, version } => {
                if let Some(record) = state.projects.get_mut(stack) {
                    record.version.clone_from(version);
                    record.uploaded = None;
                }
                delete_unused(state, stack);
            }
            _ => {}
        }
    }
}
