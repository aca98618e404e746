//! Keeps attempts that may mix moments from counting as backups.
//!
//! Whether a streamed file has changed is known only after restic has stored its snapshot. So such an attempt
//! gets the tag of its volume only after that check. It has a tag of its own, which the node notes on its
//! disk until then. An attempt that fails its check, or whose job ends first, is deleted at once. After a
//! crash, the next backup deletes the noted attempts.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Deserialize;
use wharf_files::{Durability, if_exists, write_atomically};

use super::listing::find_replacement;
use super::{Attempt, LOCK_WAIT, Restic, SHORT_LOCK_WAIT, Snapshot, shorten_id};

/// Directory of the notes in the agent's data.
const NOTES_DIR: &str = "unconfirmed-backups";
/// Start of the tag of an attempt.
const ATTEMPT_TAG: &str = "attempt=";
/// Report of `restic tag` before version 0.18. Its exit code is 0 even if it has changed nothing.
const TAGGED: &str = "modified tags on 1 snapshots";

/// Notes of one repository: empty files, named after their tags, in a directory for each volume.
pub(super) struct Notes(PathBuf);

impl Notes {
    pub(super) fn new(agent_data: &Path, repository: &str) -> Self {
        let name = blake3::hash(repository.as_bytes()).to_hex();
        Notes(agent_data.join(NOTES_DIR).join(name.as_str()))
    }

    /// The name may come from a user, so it is no part of the path.
    fn locate(&self, volume: &str) -> PathBuf {
        self.0.join(blake3::hash(volume.as_bytes()).to_hex().as_str())
    }

    pub(super) fn list(&self, volume: &str) -> io::Result<Vec<String>> {
        let mut tags = Vec::new();
        for entry in if_exists(fs::read_dir(self.locate(volume)))?.into_iter().flatten() {
            tags.extend(entry?.file_name().into_string().ok().filter(|tag| tag.starts_with(ATTEMPT_TAG)));
        }
        Ok(tags)
    }

    pub(super) fn add(&self, volume: &str, tag: &str) -> io::Result<()> {
        let directory = self.locate(volume);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        write_atomically(&directory.join(tag), b"", 0o600, Durability::Full)
    }

    /// Removes a note for good: one that returned after a power failure would delete a good backup.
    pub(super) fn remove(&self, volume: &str, tag: &str) -> io::Result<()> {
        let directory = self.locate(volume);
        if if_exists(fs::remove_file(directory.join(tag)))?.is_some() {
            fs::File::open(&directory)?.sync_all()?;
        }
        Ok(())
    }
}

pub(super) fn create_tag() -> String {
    format!("{ATTEMPT_TAG}{:032x}", fastrand::u128(..))
}

/// Returns the id of the changed snapshot, which `restic tag --json` prints since version 0.18.
fn find_tagged_id(output: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Change {
        new_snapshot_id: String,
    }
    output.lines().find_map(|line| Some(serde_json::from_str::<Change>(line).ok()?.new_snapshot_id))
}

impl Restic {
    /// Gives an attempt the tag of its volume. Returns its new id.
    pub(super) async fn add_tag(&self, volume: &str, attempt: &Attempt) -> Result<String> {
        let before = self.list_snapshot_files().await;
        let args = ["tag", "--json", "--add", volume, attempt.id.as_str()];
        let output = self.run_with_lock(&args, /* directory */ None, LOCK_WAIT).await?;
        let output = String::from_utf8_lossy(&output);
        if let Some(id) = find_tagged_id(&output) {
            return Ok(shorten_id(&id));
        }
        if output.contains(TAGGED)
            && let Some((before, after)) = before.zip(self.list_snapshot_files().await)
            && let Some(id) = find_replacement(&before, &after, &attempt.id)
        {
            return Ok(shorten_id(id));
        }
        let tags = format!("{volume},{}", attempt.tag);
        let found: Option<Vec<Snapshot>> =
            self.query(&["snapshots", "--json", "--no-lock", "--tag", &tags]).await?;
        let snapshot = found.into_iter().flatten().next().context("restic has not tagged the backup")?;
        Ok(shorten_id(&snapshot.id))
    }

    async fn list_snapshot_files(&self) -> Option<BTreeSet<String>> {
        self.listing.as_ref()?.list_snapshots().await
    }

    /// Deletes the attempt that the end of its job has left unchecked, in the background.
    pub(crate) fn abandon(self) {
        let Some((volume, tag)) = self.history.lock().open.take() else { return };
        tokio::spawn(async move {
            if let Err(error) = self.forget_tagged(&volume, vec![tag]).await {
                let error = format!("{error:#}");
                tracing::warn!(
                    volume,
                    error,
                    "cannot delete the attempt of a backup; the next backup retries"
                );
            }
        });
    }

    /// Deletes the noted attempts. Their data stays until the repository is pruned.
    pub(super) async fn forget_attempts(&self, volume: &str) -> Result<()> {
        self.forget_tagged(volume, self.notes.list(volume)?).await
    }

    async fn forget_tagged(&self, volume: &str, tags: Vec<String>) -> Result<()> {
        if tags.is_empty() {
            return Ok(());
        }
        let mut args = vec!["snapshots", "--json", "--no-lock"];
        for tag in &tags {
            args.extend(["--tag", tag.as_str()]);
        }
        let found: Option<Vec<Snapshot>> = self.query(&args).await?;
        let found = found.unwrap_or_default();
        if !found.is_empty() {
            let mut args = vec!["forget", "--quiet", "--"];
            args.extend(found.iter().map(|snapshot| snapshot.id.as_str()));
            self.run_with_lock(&args, /* directory */ None, SHORT_LOCK_WAIT).await?;
        }
        for tag in &tags {
            self.notes.remove(volume, tag)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn only_a_new_restic_prints_the_id_of_a_tagged_snapshot() {
        let output = r#"create exclusive lock for repository
{"message_type":"changed","old_snapshot_id":"4f1c","new_snapshot_id":"9a02"}
{"message_type":"summary","changed_snapshots":1}"#;
        assert_eq!(find_tagged_id(output).as_deref(), Some("9a02"));
        assert_eq!(find_tagged_id(TAGGED), None);
    }

    #[test]
    fn the_note_of_level_9_is_found_by_its_volume() {
        let node = StoredNode::unpack(9);
        let notes = Notes(node.find(&format!("data/{NOTES_DIR}/*")));
        assert_eq!(notes.list("shop_wiki_state-1").unwrap().len(), 1);
    }
}
