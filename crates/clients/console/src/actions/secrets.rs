//! Stores and removes secrets and configs.

use std::collections::BTreeMap;

use tonic::{Code, Status};
use wharf_client::request_id;
use wharf_proto::{
    convert::check_name,
    v1::{Kind, RemoveFileRequest, Stack, StoreFileRequest, StoredFile},
};
use wharf_replicated::access::{STACK_LABEL, find_owner};

use super::Reply;
use crate::{
    api::{Result, Visitor, list_request},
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
    let labels = if replace {
        let secret = visitor.find::<StoredFile>(Kind::Secret, name).await?;
        check_same_stack(&secret, stack)?;
        secret.labels
    } else if stack.is_empty() {
        BTreeMap::new()
    } else {
        check_stack(visitor, stack, /* is_new */ !form.get("new-stack").is_empty()).await?;
        // The label assigns the secret to a stack, so that the roles in this stack apply to it.
        BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())])
    };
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
        Code::Aborted if !replace => Status::already_exists(format!(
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

/// Refuses a replacement that names another stack, whose users would get the secret.
fn check_same_stack(secret: &StoredFile, stack: &str) -> Result<()> {
    let declaring = if secret.stack.is_empty() { None } else { Some(secret.stack.as_str()) };
    if stack.is_empty() || stack == find_owner(&secret.name, declaring, &secret.labels) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "stack: secret {} does not belong to this stack, and a replacement does not move it; empty the field",
        secret.name
    )))
}

/// Refuses a mistyped stack, because whoever creates one of that name could read the secret.
async fn check_stack(visitor: &Visitor, name: &str, is_new: bool) -> Result<()> {
    check_name("stack", name)?;
    let stacks: Vec<Stack> = visitor.get(list_request(Kind::Stack)).await?;
    if is_new || stacks.iter().any(|stack| stack.name == name) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "stack: there is no stack {name}; correct the name, or tick \"I will deploy this stack later\""
    )))
}

pub(super) async fn remove(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let kind = form.get("kind").to_owned();
    let name = form.get("name").to_owned();
    let done = format!("The {kind} {name} is removed.");
    visitor.api().remove_file(RemoveFileRequest { request_id: request_id(), kind, name }).await?;
    Ok(Reply::done(&done))
}
