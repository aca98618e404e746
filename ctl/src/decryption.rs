//! Decrypts files that SOPS has encrypted, with the user's age keys or with the cluster's key for their
//! stack. This module finds the user's keys in the places where `sops` looks for them.

use crate::{
    client::Client,
    failure::{Failure, Result},
    stored_files::read_text,
};
use std::{
    collections::BTreeSet,
    env,
    path::PathBuf,
    process::{Command, Stdio},
};
use wharf_client::{apply::Stack, decryption::Keys};
use wharf_sops::{EncryptedFile, Identity, unlock};

/// Decrypts the variables and secrets of a stack, and prints warnings.
///
/// # Errors
/// If a file is damaged, or no key fits.
pub(crate) async fn decrypt_stack(client: &Client, mut stack: Stack) -> Result<Stack> {
    let UserKeys { identities, failures } = find_user_keys(&stack.list_encrypted_files());
    let keys = Keys { identities, ..Keys::of_stack(&stack.spec.name) };
    let decrypted = client.decrypt_stack(&mut stack, &keys).await;
    for warning in decrypted.inspect_err(|_| print_failures(&failures))? {
        eprintln!("warning: {warning}");
    }
    Ok(stack)
}

/// Decrypts the content of a stack's file, if it is encrypted.
///
/// # Errors
/// If the file is damaged, or no key fits.
pub(crate) async fn decrypt_file(
    client: &Client,
    stack: &str,
    name: &str,
    content: Vec<u8>,
) -> Result<Vec<u8>> {
    // A parse error is ignored here, because `client.decrypt_file` reports it.
    let file = EncryptedFile::parse(name, &content).unwrap_or_default();
    let UserKeys { identities, failures } = find_user_keys(file.as_slice());
    let keys = Keys { identities, ..Keys::of_stack(stack) };
    Ok(client.decrypt_file(name, content, &keys).await.inspect_err(|_| print_failures(&failures))?)
}

/// Keys of the user.
#[derive(Default)]
struct UserKeys {
    identities: Vec<Identity>,
    /// Reasons why places have given no keys. They only matter if no other key fits.
    failures: BTreeSet<String>,
}

impl UserKeys {
    fn add(&mut self, place: &str, text: Result<String>) {
        match text {
            Ok(text) => self.identities.extend(Identity::parse_all(&text)),
            Err(failure) => {
                self.failures.insert(format!("{place}: {}", failure.message));
            }
        }
    }

    fn can_open(&self, file: &EncryptedFile) -> bool {
        matches!(unlock(&self.identities, file.encrypted_keys()), Ok(Some(_)))
    }
}

fn print_failures(failures: &BTreeSet<String>) {
    for failure in failures {
        eprintln!("warning: {failure}");
    }
}

/// Returns the keys for some files, from the places where `sops` looks for them.
fn find_user_keys(files: &[EncryptedFile]) -> UserKeys {
    let mut keys = UserKeys::default();
    if files.is_empty() {
        return keys;
    }
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    keys.identities.extend(Identity::parse_all(&variable("SOPS_AGE_KEY").unwrap_or_default()));
    if let Some(path) = variable("SOPS_AGE_KEY_FILE") {
        keys.add("SOPS_AGE_KEY_FILE", read_text(path.as_ref()));
    }
    let in_home = if cfg!(target_os = "macos") { "Library/Application Support" } else { ".config" };
    let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(format!("{}/{in_home}", variable("HOME")?)));
    let file = directory.map(|directory| PathBuf::from(directory).join("sops/age/keys.txt"));
    // A key file that is protected by a passphrase cannot be read as text. It is skipped, because the
    // cluster's key may still fit.
    let text = file.and_then(|file| read_text(&file).ok());
    keys.identities.extend(Identity::parse_all(&text.unwrap_or_default()));
    let Some(command) = variable("SOPS_AGE_KEY_CMD") else { return keys };
    // The command may ask for a password, so it runs only while a file lacks its key.
    let mut asked = BTreeSet::new();
    for file in files {
        // A recipient is a public key for which the file is encrypted. It comes from an untrusted file, and
        // is passed to a command that may be a shell script, so it must have only letters and digits.
        let is_plain = |recipient: &&String| recipient.bytes().all(|byte| byte.is_ascii_alphanumeric());
        for recipient in file.encrypted_keys().keys().filter(is_plain) {
            if !keys.can_open(file) && asked.insert(recipient) {
                keys.add("SOPS_AGE_KEY_CMD", run_key_command(&command, recipient));
            }
        }
    }
    keys
}

fn run_key_command(command: &str, recipient: &str) -> Result<String> {
    let words = shlex::split(command).unwrap_or_default();
    let (program, arguments) = words.split_first().ok_or_else(|| Failure::failed("expected a command"))?;
    let mut command = Command::new(program);
    let output =
        command.args(arguments).env("SOPS_AGE_RECIPIENT", recipient).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| Failure::failed(error.to_string()))?;
    if !output.status.success() {
        return Err(Failure::failed(output.status.to_string()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
