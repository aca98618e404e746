//! Turns the encrypted variables of a project (from env files that SOPS has encrypted) into secrets.
//!
//! While a project is loaded, each encrypted value is represented by a mark, such as `<encrypted:PASSWORD>`.
//! The marks stay in the environment of the service's spec. The plain values go into one secret per service,
//! so the service is updated exactly when one of its values changes. This takes two steps:
//!
//! 1. `add_secret` makes the container refer to that secret. It needs no key.
//! 2. `decrypt_variables` creates the content of the secret: the value of each mark, by the mark's name.
//!
//! The node looks up the marks of the spec in that secret, so both steps must give a mark the same name. They
//! share no state. Instead, each calls `rename_marks` on the service's environment, which gives the same
//! result.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use wharf_model::{
    ENVIRONMENT_TARGET, FileKind, encode_marked_values, format_mark, insert_marked_values, replace_marks,
};
use wharf_sops::DataKey;

use super::{cluster, compose, files::stored_secrets};
use crate::{
    encrypted::{MAX_TOTAL_BYTES, MarkNames, extract_variable_name},
    parse::MAX_VARIABLE_SIZE,
};

/// Longest name of a secret.
const MAX_NAME_LENGTH: usize = 63;

/// Result of [`decrypt_variables`].
#[derive(Default)]
pub struct Decrypted {
    /// Contents of secrets, by their full names. The caller puts them into the stack's spec. There are two
    /// kinds:
    ///
    /// * the secret of each service with encrypted variables, which the spec does not have yet
    /// * secrets of the project that contained marks, whose content in the spec has to be replaced
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Warnings about the env files. They contain no decrypted values, so they can be shown.
    pub warnings: Vec<String>,
}

/// Renames the marks in a container's environment, and returns a map from old to new names. The old names are
/// numbered across the project (`PASSWORD#2`). The new names are numbered within this container, so that a
/// change in another service does not update this service.
///
/// The new names must depend only on `project` and `environment`, because `add_secret` and
/// `decrypt_variables` compute them separately.
fn rename_marks(
    project: &compose::Project,
    environment: &mut BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut names = MarkNames::default();
    let mut renamed = BTreeMap::<String, String>::new();
    for value in environment.values_mut() {
        *value = replace_marks(value, |old| {
            // A text that only looks like a mark stays as it is.
            if !project.encrypted.has_mark(old) {
                return None;
            }
            let new = renamed.entry(old.to_owned()).or_insert_with(|| names.add(extract_variable_name(old)));
            Some(format_mark(new))
        });
    }
    renamed
}

/// Returns the name of the secret with a service's encrypted variables. If that would be too long, a hash
/// replaces the service's name.
fn format_secret_name(project: &compose::Project, service: &str) -> String {
    let name = format!("{}_{service}.variables", project.name);
    if name.len() <= MAX_NAME_LENGTH {
        return name;
    }
    // FNV-1a. The result must never change, because that would update the service.
    let hash = service
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{}_{hash:08x}", project.name)
}

/// If a container's environment has marks, renames them, and adds a reference to the secret with their
/// values. Only `decrypt_variables` creates that secret, so the cluster rejects a stack that was not
/// decrypted.
pub(super) fn add_secret(
    project: &compose::Project,
    service: &str,
    container: &mut cluster::ContainerSpec,
) -> Result<()> {
    let renamed_marks = rename_marks(project, &mut container.environment);
    if renamed_marks.is_empty() {
        return Ok(());
    }
    let source = format_secret_name(project, service);
    ensure!(
        project.secrets.values().all(|secret| secret.name != source),
        "its encrypted variables need the secret {source}; choose another name for yours"
    );
    container.files.push(cluster::FileUse {
        kind: FileKind::Secret,
        source,
        // The cluster sets the version of the content.
        version: String::new(),
        // This target tells the node to insert the values into the environment. No file is created, so the
        // owner and the mode do not matter.
        target: ENVIRONMENT_TARGET.to_owned(),
        uid: 0,
        gid: 0,
        mode: 0,
    });
    Ok(())
}

/// Returns whether a service or a secret uses an encrypted variable.
#[must_use]
pub fn uses_encrypted_variables(project: &compose::Project) -> bool {
    let secrets = project.secrets.values().filter_map(|secret| match &secret.origin {
        compose::Origin::Environment { value: text, .. } | compose::Origin::Content(text) => Some(text),
        compose::Origin::File(_) | compose::Origin::External => None,
    });
    let variables = project.services.values().flat_map(|service| service.container.environment.values());
    variables.chain(secrets).any(|text| project.encrypted.find_variable(text).is_some())
}

/// Decrypts the env files of a project, and returns the contents of the secrets that need their values. Also
/// replaces the marks in the secrets of `project` itself. The marks in the services' environments stay.
///
/// `keys` has the data key for each of [`EncryptedVariables::files`](compose::EncryptedVariables::files).
///
/// # Errors
/// If a file is damaged, or a value is invalid or too large.
pub fn decrypt_variables(project: &mut compose::Project, keys: &[DataKey]) -> Result<Decrypted> {
    let mut decrypted = Decrypted::default();
    let mut budget = MAX_TOTAL_BYTES;
    let values = project.encrypted.decrypt(keys, &mut decrypted.warnings)?;
    // Returns a text with its marks replaced by their values. A short text can repeat a long value very
    // often, so all calls together may insert only as many bytes as `budget` allows.
    let mut insert_values = |text: &str| {
        insert_marked_values(text, &values, &mut budget)
            .context("the project is too large after decrypting it")
    };
    // Insert the values into the secrets that the project declares.
    let stored: Vec<String> = stored_secrets(project).map(|secret| secret.name.clone()).collect();
    for secret in project.secrets.values_mut() {
        if let compose::Origin::Environment { value: text, .. } | compose::Origin::Content(text) =
            &mut secret.origin
            && project.encrypted.find_variable(text).is_some()
        {
            *text = insert_values(text)?;
            // A secret that only builds use is not stored in the cluster.
            if stored.contains(&secret.name) {
                decrypted.secrets.insert(secret.name.clone(), text.clone().into_bytes());
            }
        }
    }
    // Create the secret of each service that has marks in its environment.
    for (name, service) in &project.services {
        let mut environment = service.container.environment.clone();
        for (variable, value) in &environment {
            // The node inserts the values when it starts the container. Here, the result is only measured, so
            // that a variable which is too long is reported at deployment.
            let decrypted_length = insert_values(value)?.len();
            ensure!(
                variable.len() + decrypted_length <= MAX_VARIABLE_SIZE,
                "services.{name}.environment: {variable:?} has more than the {MAX_VARIABLE_SIZE} bytes that Linux allows; use a secret"
            );
        }
        // This repeats the renaming of `add_secret` on a copy, to learn the names that the service's spec
        // has.
        let renamed = rename_marks(project, &mut environment).into_iter();
        let service_values: BTreeMap<String, String> =
            renamed.filter_map(|(old, new)| Some((new, values.get(&old)?.clone()))).collect();
        if !service_values.is_empty() {
            decrypted
                .secrets
                .insert(format_secret_name(project, name), encode_marked_values(&service_values));
        }
    }
    Ok(decrypted)
}
