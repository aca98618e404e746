//! Stores and removes secrets and configs.

use tonic::{Code, Status};
use wharf_client::request_id;
use wharf_cluster::access::STACK_LABEL;
use wharf_proto::v1::{Kind, RemoveFileRequest, StoreFileRequest, StoredFile};

use super::Reply;
use crate::{
    api::{Result, Visitor},
    route::Fields,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreMode {
    /// Fails if the secret exists.
    Create,
    /// Gives an existing secret a new value, and keeps its labels.
    Replace,
}

/// Creates a secret or replaces its value.
pub(super) async fn store(visitor: &Visitor, form: &Fields, mode: StoreMode) -> Result<Reply> {
    let replace = mode == StoreMode::Replace;
    let name = form.get("name").trim();
    let stack = form.get("stack").trim();
    // Some browsers end the lines of a text area with CRLF.
    let value = form.get("value").replace("\r\n", "\n");
    if value.is_empty() {
        return Err(Status::invalid_argument("value: is empty"));
    }
    let mut labels = if replace {
        visitor.find::<StoredFile>(Kind::Secret, name).await?.labels
    } else {
        Default::default()
    };
    // The label assigns the secret to a stack, so that the roles in this stack apply to it.
    if !stack.is_empty() {
        labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    }
    let request = StoreFileRequest {
        request_id: request_id(),
        kind: "secret".to_owned(),
        name: name.to_owned(),
        labels,
        data: value.into(),
        replace,
    };
    visitor.api().store_file(request).await.map_err(|status| match status.code() {
        // The cluster's message suggests a command-line option, which does not help in the console.
        Code::AlreadyExists => Status::already_exists(format!(
            "there is already a secret {name}; choose another name, or replace it"
        )),
        _ => status,
    })?;
    if !replace {
        return Ok(Reply::done(&format!("Secret {name} is stored.")));
    }
    let outdated = visitor.find::<StoredFile>(Kind::Secret, name).await?.outdated_in.join(", ");
    Ok(Reply::done(&if outdated.is_empty() {
        format!("Secret {name} has its new value.")
    } else {
        format!(
            "Secret {name} is replaced. The new value reaches {outdated} only when you restart or run it."
        )
    }))
}

pub(super) async fn remove(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let kind = form.get("kind").to_owned();
    let name = form.get("name").to_owned();
    let done = format!("The {kind} {name} is removed.");
    visitor.api().remove_file(RemoveFileRequest { request_id: request_id(), kind, name }).await?;
    Ok(Reply::done(&done))
}
