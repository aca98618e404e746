//! Decrypts files of SOPS with the user's keys of age, or with the key that the cluster has for their stack.

use crate::{
    client::Client,
    failure::{Failure, Result},
    output::sanitize,
    stored_files::read_text,
};
use std::{
    env,
    path::PathBuf,
    process::{Command, Stdio},
};
use wharf_client::{
    apply::Stack,
    decryption::{Keys, is_encrypted},
};
use wharf_sops::Identity;

/// Decrypts the variables and secrets of a stack, and prints warnings.
///
/// # Errors
/// If a file is damaged, or no key fits.
pub(crate) async fn decrypt_stack(client: &Client, mut stack: Stack) -> Result<Stack> {
    // The user's command for keys may ask for a password.
    let identities = if stack.needs_key() { find_identities()? } else { Vec::new() };
    let keys = Keys { identities, ..Keys::of_stack(&stack.spec.name) };
    for warning in client.decrypt_stack(&mut stack, &keys).await? {
        eprintln!("warning: {}", sanitize(&warning));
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
    if !is_encrypted(&content) {
        return Ok(content);
    }
    let keys = Keys { identities: find_identities()?, ..Keys::of_stack(stack) };
    Ok(client.decrypt_file(name, content, &keys).await?)
}

/// Returns the keys in the places where `sops` looks for them.
fn find_identities() -> Result<Vec<Identity>> {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let mut texts: Vec<String> = variable("SOPS_AGE_KEY").into_iter().collect();
    if let Some(path) = variable("SOPS_AGE_KEY_FILE") {
        texts.push(read_text(path.as_ref())?);
    }
    if let Some(command) = variable("SOPS_AGE_KEY_CMD") {
        texts.push(run_key_command(&command)?);
    }
    let in_home = if cfg!(target_os = "macos") { "Library/Application Support" } else { ".config" };
    let directory = variable("XDG_CONFIG_HOME").or_else(|| Some(format!("{}/{in_home}", variable("HOME")?)));
    let file = directory.map(|directory| PathBuf::from(directory).join("sops/age/keys.txt"));
    // A file with a passphrase is no text. The cluster's key may still fit.
    texts.extend(file.and_then(|file| read_text(&file).ok()));
    Ok(Identity::parse_all(&texts.join("\n")))
}

fn run_key_command(command: &str) -> Result<String> {
    let failed = |cause: &dyn std::fmt::Display| Failure::failed(format!("SOPS_AGE_KEY_CMD: {cause}"));
    let words = shlex::split(command).unwrap_or_default();
    let (program, arguments) = words.split_first().ok_or_else(|| failed(&"expected a command"))?;
    let output = Command::new(program).args(arguments).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
