//! Keeps a key per stack for files that SOPS has encrypted with age.
//!
//! In age, an identity is a private key, and a recipient is its public key. SOPS encrypts a file with a
//! random data key, and stores that data key in the file, encrypted for each recipient. `get_recipient` tells
//! users which recipient to encrypt for, and `unlock_file` decrypts a file's data key when the stack is
//! deployed.
//!
//! A stack's key is stored as the secret `STACK/sops-key`, so it is encrypted, backed up, listed and removed
//! like other secrets. Requests cannot use a slash in the name of a secret, so no container can mount the key
//! and no other stack can take its name. The key never leaves the controllers: callers only get the data keys
//! of single files. This reveals nothing new, because they may deploy the stack and could read the values
//! from its containers.

use std::collections::BTreeMap;

use tonic::Status;

use crate::access::{Call, refuse, write_request::write};
use wharf_model::{AuditEntry, FileKind};
use wharf_proto::{
    attach_advice,
    convert::check_file_name,
    v1::{GetRecipientRequest, GetRecipientResponse, SopsKey, UnlockFileRequest, UnlockFileResponse},
};
use wharf_replicated::{
    access::{Action, STACK_LABEL},
    command::Command,
    state::State,
};
use wharf_sops::Identity;
use wharf_units::CommandLine;

/// Largest number of identities in an imported key.
const MAX_IDENTITIES: usize = 16;

/// Returns the recipients of a stack's key. If the key does not exist yet, stores the identities from the
/// request, or a newly generated one. Fails if the request has other identities than an existing key.
pub(super) async fn get_recipient(
    call: &Call,
    request: GetRecipientRequest,
) -> Result<GetRecipientResponse, Status> {
    let key = request.key.unwrap_or_default();
    let name = authorize(call, &key)?;
    let imported = Identity::parse_all(&request.identities);
    if !request.identities.is_empty() && !(1..=MAX_IDENTITIES).contains(&imported.len()) {
        return Err(Status::invalid_argument(format!(
            "identities: expected 1 to {MAX_IDENTITIES} lines with AGE-SECRET-KEY-1…, as age-keygen writes them"
        )));
    }
    let imported_recipients = list_recipients(&imported);
    let state = call.read_latest().await?.state;
    if state.file(FileKind::Secret, &name).is_none() {
        let command = create_command(call, &state, &name, &key.stack, imported)?;
        let written = write(call, &request.request_id, command).await;
        // The failure is ignored if a concurrent request has stored the key first.
        if call.published.state().file(FileKind::Secret, &name).is_none() {
            written?;
        }
    }
    let recipients = list_recipients(&read_identities(call, &call.read_latest().await?.state, &name)?);
    if !imported_recipients.is_empty() && imported_recipients != recipients {
        let command = CommandLine::wharf(["secret", "rm", &name]);
        let message = format!(
            "stack {} has a key already; when no file needs it any more, remove it with: {command}",
            key.stack
        );
        return Err(attach_advice(Status::already_exists(message), &[command]));
    }
    Ok(GetRecipientResponse { recipients })
}

/// Decrypts the data key of a file with a stack's key. The response is empty if the file is not encrypted for
/// that key.
pub(super) async fn unlock_file(
    call: &Call,
    request: UnlockFileRequest,
) -> Result<UnlockFileResponse, Status> {
    let key = request.key.unwrap_or_default();
    let name = authorize(call, &key)?;
    let identities = read_identities(call, &call.read_latest().await?.state, &name)?;
    let unlocked = wharf_sops::unlock(&identities, &request.encrypted_keys);
    let Some(data_key) = unlocked.map_err(|error| Status::invalid_argument(error.to_string()))? else {
        return Ok(UnlockFileResponse::default());
    };
    let entry = AuditEntry::new("secret.decrypt", request.file);
    call.record_decision(AuditEntry { stack: key.stack, detail: format!("with {name}"), ..entry }, Ok(()))
        .await?;
    Ok(UnlockFileResponse { data_key: data_key.to_vec().into() })
}

/// Returns the name of a key's secret, if the caller may use it.
fn authorize(call: &Call, key: &SopsKey) -> Result<String, Status> {
    // Stacks and secrets have the same rules for names.
    if check_file_name(FileKind::Secret, &key.stack).is_err() {
        return Err(Status::invalid_argument(format!("{:.80?} is not a valid name for a stack", key.stack)));
    }
    // A preview is a temporary copy of a stack for a Git branch. All previews share a second key of the
    // original stack (`preview.source`). When the cluster deploys a preview, the call has a role only in the
    // preview's own stack, so that role is checked instead.
    let preview = call.find_delegation().and_then(|delegation| delegation.preview.as_ref());
    let stack = match preview {
        Some(preview) if key.previews && *preview.source == *key.stack => &preview.stack,
        _ => &key.stack,
    };
    call.rights().check(Action::Deploy, stack).map_err(refuse)?;
    Ok(format!("{}/{}", key.stack, if key.previews { "sops-previews-key" } else { "sops-key" }))
}

/// Returns the command that stores these identities, or a new one if there are none.
fn create_command(
    call: &Call,
    state: &State,
    name: &str,
    stack: &str,
    mut identities: Vec<Identity>,
) -> Result<Command, Status> {
    if identities.is_empty() {
        identities.push(Identity::generate());
    }
    let text: String = identities.iter().map(|identity| identity.format_secret() + "\n").collect();
    let kind = FileKind::Secret;
    let version = call.vault.content_version(state, kind, name, text.as_bytes())?;
    Ok(Command::StoreFile {
        kind,
        name: name.to_owned(),
        // Only a label assigns the secret to the stack. So it outlives the stack's removal, as a volume does.
        labels: BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())]),
        data: call.vault.encode_content(state, kind, name, &version, text.as_bytes())?,
        size: text.len() as u64,
        replace: false,
        version,
    })
}

/// Returns the identities of a key. A missing key has none.
fn read_identities(call: &Call, state: &State, name: &str) -> Result<Vec<Identity>, Status> {
    if state.file(FileKind::Secret, name).is_none() {
        return Ok(Vec::new());
    }
    let text = call.vault.read_secret(state, name).map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(Identity::parse_all(&String::from_utf8_lossy(&text)))
}

fn list_recipients(identities: &[Identity]) -> Vec<String> {
    identities.iter().map(Identity::recipient).collect()
}
