//! Decrypts the files of a stack that SOPS has encrypted, between loading and planning it. The plain values
//! are then in the stack's secrets, and nowhere else.
//!
//! SOPS encrypts each file with a data key, and stores that key in the file, encrypted for each recipient.
//! The user's own keys are tried first. If none fits, the cluster decrypts the data key with the stack's key.
//! The file itself is always decrypted by this client.
//!
//! Only secrets and variables are decrypted. Encrypted configs and mounted files cause a warning.

use crate::{Client, Error, ErrorKind, Result, apply::Stack};
use std::collections::BTreeSet;
use wharf_compose::{Origin, convert};
use wharf_proto::{
    project::join_paths,
    v1::{FileSpec, Project, ProjectEntry, SopsKey, UnlockFileRequest, offered_mount::Meaning},
};
use wharf_sops::{DataKey, EncryptedFile, Identity, is_encrypted_value};

/// Keys with which files are decrypted.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Stack whose key in the cluster is used.
    pub stack: String,
    /// True to use the separate key for previews: the temporary stacks that are deployed from other branches
    /// of the stack's Git repository.
    pub previews: bool,
    /// Keys of the user, which are tried first.
    pub identities: Vec<Identity>,
}

impl Keys {
    /// Returns the cluster's key for a stack.
    #[must_use]
    pub fn of_stack(stack: &str) -> Self {
        Keys { stack: stack.to_owned(), previews: false, identities: Vec::new() }
    }

    /// Returns the cluster's key for the previews of a stack's source.
    #[must_use]
    pub fn of_previews(stack: &str) -> Self {
        Keys { previews: true, ..Keys::of_stack(stack) }
    }
}

/// Returns whether SOPS has encrypted a file, even if the file is damaged.
#[must_use]
pub fn is_encrypted(content: &[u8]) -> bool {
    // `Ok(None)` means a plain file. The file's name does not affect this result, so it is left empty.
    !matches!(EncryptedFile::parse("", content), Ok(None))
}

fn has_encrypted_content(file: &FileSpec) -> bool {
    file.data.as_deref().is_some_and(is_encrypted)
}

/// Returns a warning for each encrypted file that containers get through a mount.
fn describe_encrypted_mounts(project: &Project) -> BTreeSet<String> {
    let has_encrypted_chunks = |entry: &ProjectEntry| {
        let chunks = entry.chunks.iter().filter_map(|digest| project.chunks.get(digest));
        is_encrypted(&chunks.map(|chunk| &chunk[..]).collect::<Vec<_>>().concat())
    };
    // The listing has the files that were read to load the project, such as Compose files and `.env`.
    let loaded_entries = project.listing.iter().flat_map(|listing| &listing.entries);
    let loaded_paths: BTreeSet<&str> = loaded_entries.map(|entry| entry.path.as_str()).collect();
    // Mounts with `Meaning::Node` are paths of a node, not files of the project.
    let mut warnings = BTreeSet::new();
    for mount in project.mounts.iter().filter(|mount| mount.meaning() != Meaning::Node) {
        let Some(tree) = mount.path.as_ref().and_then(|path| project.trees.get(path)) else { continue };
        for entry in &tree.entries {
            // A mounted directory can contain a file that was also loaded, such as the stack's own `.env`.
            // That file is decrypted for its real use, so it causes no warning. The entry with an empty path
            // is the mount's source itself, to which this exception does not apply.
            let is_decrypted = !entry.path.is_empty()
                && loaded_paths.contains(join_paths(mount.path(), &entry.path).as_str());
            if !is_decrypted && has_encrypted_chunks(entry) {
                warnings.insert(format!(
                    "{} stays encrypted, because it is mounted; to decrypt it, declare it in secrets, and give it a target",
                    join_paths(&mount.source, &entry.path)
                ));
            }
        }
    }
    warnings
}

fn create_error(name: &str, cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Invalid, format!("cannot decrypt {name}: {cause}"))
}

/// Fails if a secret's `content` or `environment` is a single encrypted value, which cannot be decrypted
/// without the rest of its file. A secret's `file` is checked later, when it is parsed.
pub(crate) fn reject_ciphertext(project: &wharf_compose::Project) -> Result<()> {
    for secret in project.secrets.values() {
        if let Origin::Content(value) | Origin::Environment { value, .. } = &secret.origin
            && is_encrypted_value(value.trim_start())
        {
            let cause =
                "it is one value of an encrypted file; put the whole file into .env, or name it in `file`";
            return Err(create_error(&format!("secret {}", secret.name), cause));
        }
    }
    Ok(())
}

impl Stack {
    /// Returns a warning for each encrypted file that containers get as it is.
    #[must_use]
    pub fn describe_undecrypted_files(&self) -> Vec<String> {
        let configs = self.spec.configs.iter().filter(|(_, config)| has_encrypted_content(config));
        let of_configs = configs.map(|(name, _)| {
            format!("config {name} stays encrypted, because configs are not secret; to decrypt it, declare it in secrets")
        });
        self.spec.project.iter().flat_map(describe_encrypted_mounts).chain(of_configs).collect()
    }

    /// Returns whether [`Client::decrypt_stack`] needs a key.
    #[must_use]
    pub fn needs_key(&self) -> bool {
        convert::uses_encrypted_variables(&self.project)
            || self.spec.secrets.values().any(has_encrypted_content)
    }

    /// Returns the intact files that [`Client::decrypt_stack`] needs a key for.
    #[must_use]
    pub fn list_encrypted_files(&self) -> Vec<EncryptedFile> {
        let secrets = self.spec.secrets.values();
        let mut files: Vec<EncryptedFile> =
            secrets.filter_map(|file| EncryptedFile::parse("", file.data.as_deref()?).ok()?).collect();
        if convert::uses_encrypted_variables(&self.project) {
            files.extend(self.project.encrypted.files().into_iter().map(|(_, file)| file.clone()));
        }
        files
    }
}

impl Client {
    /// Decrypts the variables and secrets of a stack, and returns warnings. Makes no call if nothing is
    /// encrypted.
    ///
    /// # Errors
    /// As [`Client::call`]. The kind is [`ErrorKind::Invalid`] if a file is damaged, no key fits, or the
    /// password of a route, which is only known now, is unusable.
    pub async fn decrypt_stack(&self, stack: &mut Stack, keys: &Keys) -> Result<Vec<String>> {
        let warnings = self.decrypt_secrets(stack, keys).await?;
        let secrets = &stack.spec.secrets;
        convert::check_route_passwords(&stack.project, |name| secrets.get(name)?.data.as_deref())
            .map_err(|error| Error::new(ErrorKind::Invalid, format!("{error:#}")))?;
        Ok(warnings)
    }

    async fn decrypt_secrets(&self, stack: &mut Stack, keys: &Keys) -> Result<Vec<String>> {
        let mut warnings = stack.describe_undecrypted_files();
        let Stack { spec, project, .. } = stack;
        for secret in project.secrets.values() {
            if let Origin::File(path) = &secret.origin
                && let Some(FileSpec { data: Some(data), .. }) = spec.secrets.get_mut(&secret.name)
            {
                *data = self.decrypt_file(path, data.to_vec(), keys).await?.into();
            }
        }
        if !convert::uses_encrypted_variables(project) {
            return Ok(warnings);
        }
        let mut data_keys = Vec::new();
        for (name, file) in project.encrypted.files() {
            data_keys.push(self.find_data_key(name, file, keys).await?);
        }
        let decrypted = convert::decrypt_variables(project, &data_keys)
            .map_err(|error| Error::new(ErrorKind::Invalid, format!("{error:#}")))?;
        for (name, content) in decrypted.secrets {
            spec.secrets.entry(name).or_default().data = Some(content.into());
        }
        warnings.extend(decrypted.warnings);
        Ok(warnings)
    }

    /// Returns the plain content of the file `name`. A file that is not encrypted stays as it is.
    ///
    /// # Errors
    /// As [`Client::decrypt_stack`].
    pub async fn decrypt_file(&self, name: &str, content: Vec<u8>, keys: &Keys) -> Result<Vec<u8>> {
        let parsed = EncryptedFile::parse(name, &content).map_err(|error| create_error(name, error))?;
        let Some(file) = parsed else { return Ok(content) };
        let key = self.find_data_key(name, &file, keys).await?;
        file.decrypt(&key).map_err(|error| create_error(name, error))
    }

    /// Decrypts the data key of a file: with one of the user's keys if possible, otherwise by asking the
    /// cluster.
    async fn find_data_key(&self, name: &str, file: &EncryptedFile, keys: &Keys) -> Result<DataKey> {
        let unlocked = wharf_sops::unlock(&keys.identities, file.encrypted_keys());
        if let Some(key) = unlocked.map_err(|error| create_error(name, error))? {
            return Ok(key);
        }
        let request = &UnlockFileRequest {
            key: Some(SopsKey { stack: keys.stack.clone(), previews: keys.previews }),
            file: name.to_owned(),
            encrypted_keys: file.encrypted_keys().clone(),
        };
        let response = self.call(|mut api| async move { api.unlock_file(request.clone()).await }).await;
        let response = response.map_err(|mut error| {
            error.message = create_error(name, &error.message).message;
            error
        })?;
        // The response has no valid data key if the stack's key does not fit either.
        DataKey::try_from(&response.data_key[..]).map_err(|_| {
            let stack = &keys.stack;
            let flag = if keys.previews { " --previews" } else { "" };
            let cause = format!(
                "no key fits; add the recipient that `wharf secret recipient {stack}{flag}` prints to .sops.yaml, and run: \
                 sops updatekeys FILE"
            );
            create_error(name, cause)
        })
    }
}
