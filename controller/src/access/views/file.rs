//! Secrets and configs, as clients read them.

use super::{
    Filter, SortKey, View,
    visibility::{is_visible, may_read_service, restrict_labels, shows_values},
};
use crate::core::Core;
use wharf_model as model;
use wharf_model::{FileKind, keywords::Keyword};
use wharf_proto::v1::{self, Kind};
use wharf_replicated::{
    access::{Rights, Subject, find_file_owner},
    state::State,
};

impl View for v1::StoredFile {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let kind = if filter.kind == Kind::Secret { FileKind::Secret } else { FileKind::Config };
        let selected = state.files().filter(move |file| {
            file.kind == kind
                && filter.selects_stack(file.stack.as_deref(), || find_file_owner(file))
                && filter.selects_name(&file.name)
        });
        selected.map(|file| (SortKey::from_name(&file.name), convert_file(state, file)))
    }

    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        let Some(kind) = FileKind::from_keyword(&self.kind) else { return false };
        // The content of a config needs a higher permission than its name and labels.
        let subject = Subject::File(kind, &self.name);
        if !shows_values(state, rights, subject) {
            self.data = None;
            restrict_labels(state, rights, subject, &mut self.labels);
        }
        self.used_by.retain(|name| may_read_service(state, rights, name));
        self.outdated_in.retain(|name| self.used_by.contains(name));
        is_visible(state, rights, subject)
    }
}

/// Converts a secret or config. The content of a secret is never included.
fn convert_file(state: &State, file: &model::StoredFile) -> v1::StoredFile {
    let current = state.file_version(file.kind, &file.name, &file.current);
    let count = state.file_versions_of(file.kind, &file.name).count();
    let users = state.services_using_file(file.kind, &file.name);
    let has_earlier_content = |name: &&model::ServiceName| {
        let service = state.service_named(name);
        let mut used = service.into_iter().flat_map(|service| &service.spec.template.container.files);
        used.any(|used| {
            used.kind == file.kind && *used.source == *file.name && *used.version != *file.current
        })
    };
    v1::StoredFile {
        kind: file.kind.to_string(),
        name: file.name.to_string(),
        labels: file.labels.clone(),
        stack: file.stack.as_deref().unwrap_or_default().to_owned(),
        version: file.current.to_string(),
        versions: u32::try_from(count).unwrap_or(u32::MAX),
        size: current.map_or(0, |version| version.size),
        created: file.created.0,
        updated: file.updated.0,
        used_by: users.iter().map(ToString::to_string).collect(),
        outdated_in: users.iter().filter(has_earlier_content).map(ToString::to_string).collect(),
        data: match file.kind {
            FileKind::Secret => None,
            FileKind::Config => current.map(|version| version.data.bytes().to_vec().into()),
        },
    }
}
