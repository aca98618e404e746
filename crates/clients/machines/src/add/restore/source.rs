//! Reads the repository of the lost cluster. restic runs on the first machine, which has to reach the
//! repository anyway, and gets only the passwords of the sections that it reads.

use crate::{
    failure::{Failure, Result},
    operations::state_backups::{choose_newest, decrypt_backup, parse_backups, read_key},
    options::RestoreOnMachine,
    shell::Shell,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use std::{fs::File, path::Path};
use wharf_identity::RepositoryKey;
use wharf_proto::v1::SavedCopy;
use wharf_replicated::backup::{
    REGISTRY_TAG, Repository, STATE_FILE, STATE_TAG, Section, reports_missing_repository,
};
use wharf_units::{MAX_TEXT_BYTES, read_text};

/// Purposes of the secrets, in the order in which `with_repository` of `restore.sh` takes them.
const PURPOSES: [&str; 4] = ["access_key", "secret_key", "ssh_key", "known_hosts"];

/// Repository, and all that opens it.
pub(super) struct Source {
    pub(super) location: String,
    /// Destination for `ssh`; empty unless the repository is on an SFTP server.
    server: String,
    key: RepositoryKey,
    /// Content of each of `PURPOSES`; empty if it is not given.
    secrets: [String; 4],
}

impl Source {
    /// Reads the files that the arguments name.
    pub(super) fn open(location: &str, args: &RestoreOnMachine) -> Result<Self> {
        let kind =
            Repository::parse(location).map_err(|reason| Failure::usage(format!("--restore {reason}")))?;
        let server = if let Repository::Sftp { destination } = kind { destination } else { String::new() };
        let mut secrets: [String; 4] = Default::default();
        for (purpose, path) in &args.secret_files {
            let Some(position) = PURPOSES.iter().position(|known| known == purpose) else {
                return Err(Failure::usage(format!(
                    "--secret-file {purpose}: use one of {}",
                    PURPOSES.join(", ")
                )));
            };
            let text = File::open(path)
                .and_then(|file| read_text(file, MAX_TEXT_BYTES))
                .map_err(Failure::of_file("read", Path::new(path)))?;
            secrets[position] = text.trim().replace('\r', "");
        }
        let key = read_key(args.password_file.as_deref())?;
        Ok(Source { location: location.to_owned(), server, key, secrets })
    }

    /// Returns the backup of the state with the id `wanted`, or the newest.
    pub(super) async fn choose_state(&self, shell: &Shell, wanted: Option<&str>) -> Result<SavedCopy> {
        let backups = self.list(shell, Section::State, STATE_TAG).await?;
        let id = match wanted {
            Some(id) => id.to_owned(),
            None => choose_newest(&self.location, backups.clone())?,
        };
        // Users may have the long id that restic can print.
        let found = backups.into_iter().find(|backup| id.starts_with(&backup.id));
        found.ok_or_else(|| {
            Failure::not_found(format!("{} has no backup {id} of a state; leave out --backup", self.location))
        })
    }

    /// Returns the decrypted backup of the state.
    pub(super) async fn read_state(&self, shell: &Shell, id: &str) -> Result<Vec<u8>> {
        let text =
            self.call(shell, Section::State, &["print_stored_file", id, &format!("/{STATE_FILE}")]).await?;
        // The decryption notices all damage.
        decrypt_backup(&self.key, id, &STANDARD.decode(text.trim()).unwrap_or_default())
    }

    /// Gives the machine the registry's store for a backup of the state. Returns the restored backup, or
    /// `None` if the repository has no images.
    pub(super) async fn restore_registry(
        &self,
        shell: &Shell,
        state: &SavedCopy,
    ) -> Result<Option<SavedCopy>> {
        let backups = match self.list(shell, Section::Registry, REGISTRY_TAG).await {
            Ok(backups) => backups,
            Err(failure) => {
                let errors = self.call(shell, Section::Registry, &["print_restic_errors"]).await?;
                return if reports_missing_repository(&errors) { Ok(None) } else { Err(failure) };
            }
        };
        let Some(chosen) = choose_images(&backups, state) else { return Ok(None) };
        eprintln!("{}: restoring the images of the registry", shell.name);
        self.call(shell, Section::Registry, &["restore_registry", &chosen.id]).await?;
        Ok(Some(chosen.clone()))
    }

    /// Returns the names of the volumes that have a section, or `None` if they cannot be listed, as in S3.
    pub(super) async fn list_volumes(&self, shell: &Shell) -> Option<Vec<String>> {
        let section = Section::Volume("");
        let location = section.locate(&self.location);
        let function = ["list_directory", find_path(&location)?, &self.server];
        let output = self.call(shell, section, &function).await.ok()?;
        Some(output.lines().map(Section::read_volume_name).collect())
    }

    /// Returns the time of a volume's newest backup, if it has one that can be read.
    pub(super) async fn find_last_backup(&self, shell: &Shell, volume: &str) -> Option<u64> {
        Some(self.list(shell, Section::Volume(volume), volume).await.ok()?.last()?.created)
    }

    async fn list(&self, shell: &Shell, section: Section<'_>, tag: &str) -> Result<Vec<SavedCopy>> {
        let output = self.call(shell, section, &["run_restic", "snapshots", "--json", "--tag", tag]).await?;
        parse_backups(output.as_bytes())
    }

    /// Calls a function of `restore.sh` that reads a section.
    async fn call(&self, shell: &Shell, section: Section<'_>, function: &[&str]) -> Result<String> {
        let location = section.locate(&self.location);
        let password = self.key.derive_password(&section.to_path());
        let mut words = vec!["with_repository", &location, &password, &self.server];
        words.extend(self.secrets.iter().map(String::as_str));
        words.extend_from_slice(function);
        shell.call(&words).await
    }
}

/// Returns the path in the location of a directory, on this machine or on an SFTP server.
fn find_path(location: &str) -> Option<&str> {
    let Some(address) = location.strip_prefix("sftp:") else {
        return location.starts_with('/').then_some(location);
    };
    let parts =
        address.strip_prefix("//").map_or_else(|| address.split_once(':'), |rest| rest.split_once('/'));
    parts.map(|(_, path)| path)
}

/// Returns the first backup of the registry that the same cluster has made since `state`, which has all its
/// images. Without one, the newest is the best. `backups` are sorted, the oldest first.
fn choose_images<'a>(backups: &'a [SavedCopy], state: &SavedCopy) -> Option<&'a SavedCopy> {
    let own: Vec<&SavedCopy> = backups.iter().filter(|backup| backup.cluster == state.cluster).collect();
    let since = own.iter().find(|backup| backup.created >= state.created);
    since.or(own.last()).copied().or(backups.last())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_have_a_path() {
        for location in ["/srv/b", "sftp:ann@box:/srv/b", "sftp://ann@box:23//srv/b"] {
            assert_eq!(find_path(location), Some("/srv/b"));
        }
        assert_eq!(find_path("s3:https://s3.test/b"), None);
    }

    #[test]
    fn the_images_are_those_of_the_state() {
        let create = |cluster: &str, created| SavedCopy {
            cluster: cluster.to_owned(),
            created,
            ..SavedCopy::default()
        };
        let backups = [create("home", 1), create("home", 3), create("home", 5), create("other", 9)];
        for (cluster, time, expected) in [("home", 3, 3), ("home", 2, 3), ("home", 7, 5), ("restored", 4, 9)]
        {
            assert_eq!(choose_images(&backups, &create(cluster, time)).unwrap().created, expected);
        }
        assert!(choose_images(&[], &create("home", 1)).is_none());
    }
}
