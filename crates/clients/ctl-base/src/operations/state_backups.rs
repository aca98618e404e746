//! Reads the backups of a cluster's state that a repository has, and activates a restored cluster.

use crate::{
    client::{Client, request_id},
    failure::{Failure, Result},
    output::{
        Table, print_line,
        time::{format_age, format_timestamp, now_millis},
    },
    prompts::confirm,
};
use serde::Deserialize;
use std::{collections::BTreeMap, fs::File, path::Path};
use wharf_client::{
    ErrorKind,
    repository::{MIN_PASSWORD_CHARS, derive_key},
};
use wharf_identity::RepositoryKey;
use wharf_proto::v1::{ActivateClusterRequest, SavedCopy};
use wharf_units::{MAX_TEXT_BYTES, read_text};

/// Derives the key of the repository from the password in a file. The password itself never leaves this
/// machine.
pub fn read_key(path: Option<&Path>) -> Result<RepositoryKey> {
    let path = path.ok_or_else(|| Failure::usage("the repository needs --password-file"))?;
    let text = File::open(path)
        .and_then(|file| read_text(file, MAX_TEXT_BYTES))
        .map_err(Failure::of_file("read", path))?;
    derive_key(&text).map_err(|error| match error.kind {
        ErrorKind::Invalid => Failure::usage(format!(
            "the password in {} has fewer than {MIN_PASSWORD_CHARS} characters; to create one: openssl rand -base64 24",
            path.display()
        )),
        _ => error.into(),
    })
}

/// Returns a table of backups.
pub fn format_backups(backups: &[SavedCopy]) -> String {
    let mut table = Table::new(&["BACKUP", "TIME", "AGE", "CLUSTER"]);
    for SavedCopy { id, created, cluster, .. } in backups {
        table.add_row(vec![id.clone(), format_timestamp(*created), format_age(*created), cluster.clone()]);
    }
    table.render().trim_end().to_owned()
}

/// Entry in the output of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    short_id: String,
    time: String,
    #[serde(default)]
    hostname: String,
}

/// Decrypts the backup `id`, which also proves that a controller has made it.
pub fn decrypt_backup(key: &RepositoryKey, id: &str, encrypted: &[u8]) -> Result<Vec<u8>> {
    key.decrypt_state(encrypted).map_err(|_| {
        Failure::failed(format!(
            "backup {id} was changed, or no controller has made it: choose another with --backup"
        ))
    })
}

/// Parses the output of `restic snapshots --json`, and returns the backups, the oldest first.
pub fn parse_backups(output: &[u8]) -> Result<Vec<SavedCopy>> {
    let found: Option<Vec<Snapshot>> = serde_json::from_slice(output)
        .map_err(|error| Failure::failed(format!("cannot read the output of restic: {error}")))?;
    let convert = |snapshot: Snapshot| SavedCopy {
        id: snapshot.short_id,
        created: snapshot
            .time
            .parse::<jiff::Timestamp>()
            .map_or(0, |time| time.as_millisecond().unsigned_abs()),
        // A cluster stores its backups under the host name `wharf-<cluster id>`.
        cluster: snapshot.hostname.trim_start_matches("wharf-").to_owned(),
        ..SavedCopy::default()
    };
    let mut backups: Vec<SavedCopy> = found.into_iter().flatten().map(convert).collect();
    backups.sort_by_key(|backup| backup.created);
    Ok(backups)
}

/// Returns the id of the newest backup. `backups` must be sorted, the oldest first. Fails, so that the user
/// has to choose, if the newest backup may be the wrong one:
///
/// * Several clusters have backups. One of them may be a copy that was restored for a recovery drill.
/// * Some backups, but not all, are dated in the future. They may be old ones, made while a clock was wrong.
pub fn choose_newest(location: &str, backups: Vec<SavedCopy>) -> Result<String> {
    let now = now_millis();
    let mut newest_by_group = BTreeMap::new();
    for backup in backups {
        let is_in_future = backup.created > now;
        // Each backup replaces the older one of its group.
        newest_by_group.insert((backup.cluster.clone(), is_in_future), backup);
    }
    let newest: Vec<SavedCopy> = newest_by_group.into_values().collect();
    match &newest[..] {
        [] => Err(Failure::not_found(format!("{location} has no backup of a cluster's state"))),
        [backup] => Ok(backup.id.clone()),
        _ => {
            eprintln!("{}", format_backups(&newest));
            Err(Failure::usage(format!(
                "{location} has backups of several clusters (a restored cluster counts as another), or with dates in the \
                 future; choose one with --backup ID"
            )))
        }
    }
}

/// Ends the silence of a restored cluster.
pub async fn activate(client: &Client, yes: bool) -> Result<()> {
    let question = format!(
        "Let the cluster of context {} take over the channels, schedules, DNS records and repositories of its original?",
        client.context
    );
    confirm(&question, yes).await?;
    let request = ActivateClusterRequest { request_id: request_id() };
    client.write(request, async |mut api, request| api.activate_cluster(request).await).await?;
    print_line("the cluster is no longer silent")
}
