//! Describes secrets and configs.

use super::{
    Described, Description, Page, Removal, Row, Value,
    cells::{format_labels, format_owner},
};
use crate::v1::{Kind, RemoveFileRequest, StoredFile};
use std::borrow::Cow;
use wharf_model::FileKind;

/// Describes secrets as a kind of object.
pub const SECRETS: Description = Description {
    remove: Some(|mut api, request| {
        Box::pin(async move {
            api.remove_file(request.map(|removal| create_remove_request(FileKind::Secret, removal))).await
        })
    }),
    rm_refusal: Some("to remove secrets, use: wharf secret rm"),
    ..Description::new(Kind::Secret, "secret", "secrets", &["secret"])
};

/// Describes configs as a kind of object.
pub const CONFIGS: Description = Description {
    remove: Some(|mut api, request| {
        Box::pin(async move {
            api.remove_file(request.map(|removal| create_remove_request(FileKind::Config, removal))).await
        })
    }),
    rm_refusal: Some("to remove configs, use: wharf config-object rm"),
    ..Description::new(Kind::Config, "config", "configs", &["config", "config-object", "config-objects"])
};

fn create_remove_request(kind: FileKind, Removal { request_id, name }: Removal) -> RemoveFileRequest {
    RemoveFileRequest { request_id, kind: kind.to_string(), name }
}

pub(super) const PAGE: Page = Page {
    kinds: &[Kind::Secret, Kind::Config],
    address: "secrets",
    label: "Secrets",
    icon: "M4 8h10v7H4zM6 8V5.5a3 3 0 016 0V8",
    title: "Secrets and configs",
    summary: "Only the containers that use a secret can read it.",
    empty: "There are no secrets or configs.",
    list_command: "wharf secret ls",
    commands: &[
        ("Store a secret", "wharf secret create NAME FILE"),
        ("Store a config", "wharf config create NAME FILE"),
    ],
};

impl Described for StoredFile {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        format!("{} {}", self.kind, self.name).into()
    }

    fn row(&self) -> Row {
        Row::default()
            .with("NAME", &self.name)
            .with("STACK", format_owner(&self.name, &self.stack, Some(&self.labels)))
            .with("SIZE", self.size)
            .with_wide("VERSION", &self.version)
            .with_wide("VERSIONS", self.versions)
            .with("USED BY", Value::Services(self.used_by.clone()))
            .with_wide("LABELS", format_labels(&self.labels))
            .with("UPDATED", Value::Age(self.updated))
            .with("AGE", Value::Age(self.created))
            .with("OUTDATED IN", Value::Services(self.outdated_in.clone()))
    }

    fn page_row(&self) -> Row {
        Row::default()
            .with("Name", &self.name)
            .with("Kind", &self.kind)
            .with("Stack", format_owner(&self.name, &self.stack, Some(&self.labels)))
            .with_wide("Size", Value::Size(self.size))
            .with("Used by", Value::Services(self.used_by.clone()))
            .with("Outdated in", Value::Services(self.outdated_in.clone()))
            .with_wide("Changed", Value::Age(self.updated))
    }
}
