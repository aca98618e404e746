//! Stores and queries secrets and configs, which are both called *files* here. Each file has versions of its
//! content, one of which is current.

use super::{
    State,
    domain::{Domain, get_mut},
    history::Content,
};
use crate::event::Event;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{FileKind, FileVersion, ServiceName, StoredFile, find_file_owner, keywords::Keyword};

impl State {
    /// Returns the secrets and configs, by kind and name.
    pub fn files(&self) -> impl Iterator<Item = &Arc<StoredFile>> {
        self.files.values()
    }

    /// Returns a secret or config.
    #[must_use]
    pub fn file(&self, kind: FileKind, name: &str) -> Option<&Arc<StoredFile>> {
        self.files.get(&(kind, Arc::from(name)))
    }

    /// Returns one version of the content of a secret or config.
    #[must_use]
    pub fn file_version(&self, kind: FileKind, name: &str, version: &str) -> Option<&Arc<FileVersion>> {
        self.file_versions.get(&(kind, Arc::from(name), Arc::from(version)))
    }

    /// Returns all stored versions of the content of a secret or config.
    pub fn file_versions_of(
        &self,
        kind: FileKind,
        name: &str,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<FileVersion>)> {
        let name: Arc<str> = name.into();
        self.file_versions
            .range((kind, name.clone(), Arc::from(""))..)
            .take_while(move |((other_kind, other_name, _), _)| *other_kind == kind && *other_name == name)
            .map(|((.., version), content)| (version, content))
    }

    /// Returns the services with a secret or config in their current template or in the template of a live
    /// task.
    #[must_use]
    pub fn services_using_file(&self, kind: FileKind, name: &str) -> BTreeSet<ServiceName> {
        self.services_using(|template| {
            template.container.files.iter().any(|file| file.kind == kind && file.source == name)
        })
    }
}

/// Events about secrets and configs.
pub(crate) struct Files;

impl Domain for Files {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::FileStored { kind, name, stack, labels, version, data, size } => {
                let now = state.now;
                let key = (*kind, name.clone());
                // Without data, the state already has this version.
                if let Some(data) = data {
                    let stored_version = FileVersion { data: data.clone(), size: *size, created: now };
                    state
                        .file_versions
                        .insert((*kind, name.clone(), version.clone()), Arc::new(stored_version));
                }
                if let Some(file) = get_mut(&mut state.files, &key) {
                    if file.current != *version {
                        file.updated = now;
                    }
                    file.current = version.clone();
                    file.labels.clone_from(labels);
                    file.stack.clone_from(stack);
                    return;
                }
                let file = StoredFile {
                    kind: *kind,
                    name: name.clone(),
                    labels: labels.clone(),
                    stack: stack.clone(),
                    current: version.clone(),
                    created: now,
                    updated: now,
                };
                state.files.insert(key, Arc::new(file));
            }
            Event::FilePruned { kind, name, version } => {
                state.file_versions.remove(&(*kind, name.clone(), version.clone()));
            }
            Event::FileRemoved { kind, name } => {
                state.files.remove(&(*kind, name.clone()));
                let versions: Vec<_> =
                    state.file_versions_of(*kind, name).map(|(version, _)| version.clone()).collect();
                for version in versions {
                    state.file_versions.remove(&(*kind, name.clone(), version));
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        Some(match event {
            Event::FileStored { kind, name, .. } => {
                let action = if state.file(*kind, name).is_some() { "updated" } else { "created" };
                Content::new(kind.keyword(), name, action, "")
            }
            Event::FileRemoved { kind, name } => Content::new(kind.keyword(), name, "removed", ""),
            _ => return None,
        })
    }

    fn find_owner<'a>(&self, state: &'a State, event: &Event, name: &str) -> Option<&'a str> {
        let (Event::FileStored { kind, .. } | Event::FileRemoved { kind, .. }) = event else { return None };
        state.file(*kind, name).map(|file| find_file_owner(file))
    }
}
