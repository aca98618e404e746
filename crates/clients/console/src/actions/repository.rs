//! Sets the cluster's repository for backups, and starts its jobs.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tokio::{task::spawn_blocking, time::timeout};
use tonic::Status;
use wharf_client::{
    repository::{STATE_RETENTION, STATE_SCHEDULE, derive_key},
    request_id,
};
use wharf_proto::v1::{
    BackupJobRequest, BackupPolicy, DefaultBackups, NewClusterRepository, NoArguments, Schedule,
    backup_job_request::What,
};
use wharf_replicated::{access::Action, backup::NIGHTLY_SCHEDULE};

use super::{Reply, volumes::wait_for_end};
use crate::{
    api::{Result, Visitor},
    pages::repository::{KINDS, fetch},
    route::Fields,
};

/// Longest wait for the end of a job. After it, the page shows the job's progress and its result.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);

/// Makes a backup of the state in a repository. The cluster stores the settings only if that works.
pub(super) async fn set(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    // The API checks this too, but only after the costly derivation of the key.
    visitor.require(Action::Manage)?;
    let (repository, credentials) = read_storage(form)?;
    let password = form.get("password").to_owned();
    if password != form.get("repeated") {
        return Err(Status::invalid_argument("the two passwords differ"));
    }
    let key = spawn_blocking(move || derive_key(&password)).await;
    let key = key.map_err(|error| Status::internal(error.to_string()))??;
    // The form has no fields for the schedule and the retention, so those of a former repository stay.
    let BackupPolicy { schedule, keep, .. } =
        fetch(visitor).await?.policy.unwrap_or_else(create_default_policy);
    let key = Bytes::copy_from_slice(key.bytes());
    let what = What::SetRepository(NewClusterRepository { repository, schedule, keep, key, credentials });
    run_job(visitor, what, /* default_backups */ None, "The repository works, and has its first backup.")
        .await
}

pub(super) async fn back_up_state(visitor: &Visitor) -> Result<Reply> {
    run_job(
        visitor,
        What::CreateBackup(NoArguments {}),
        /* default_backups */ None,
        "The state is saved.",
    )
    .await
}

pub(super) async fn set_volume_backups(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let (schedule, done) = match form.get("volumes") {
        "nightly" => (Some(create_schedule(NIGHTLY_SCHEDULE)), "Written volumes are saved each night."),
        "off" => (None, "The nightly backups are off."),
        _ => return Err(Status::invalid_argument("volumes: is unknown; load the page again")),
    };
    run_job(visitor, What::KeepRepository(NoArguments {}), Some(DefaultBackups { schedule }), done).await
}

async fn run_job(
    visitor: &Visitor,
    what: What,
    default_backups: Option<DefaultBackups>,
    done: &str,
) -> Result<Reply> {
    let request = BackupJobRequest { request_id: request_id(), what: Some(what), default_backups };
    let progress = visitor.api().run_backup_job(request).await?.into_inner();
    // After the timeout, the spawned reader keeps running, so the leader does not cancel the job.
    match timeout(REPLY_TIMEOUT, tokio::spawn(wait_for_end(progress, /* omissions */ None))).await {
        Ok(Ok(result)) => result.map(|_| Reply::done(done)),
        // This is no success: the storage may hang, and the form must keep its input for another attempt.
        _ => Err(Status::deadline_exceeded(
            "the storage has not answered yet; the cluster keeps trying, and the page of the repository shows the result",
        )),
    }
}

fn create_schedule(cron: &str) -> Schedule {
    Schedule { cron: cron.to_owned(), ..Schedule::default() }
}

fn create_default_policy() -> BackupPolicy {
    let parse = |rule: &str| {
        let (name, number) = rule.split_once('=')?;
        Some((name.to_owned(), number.parse::<u32>().ok()?))
    };
    let keep = STATE_RETENTION.split(',').filter_map(parse).collect();
    BackupPolicy { schedule: Some(create_schedule(STATE_SCHEDULE)), keep, ..BackupPolicy::default() }
}

/// Returns the location and the credentials of the chosen kind of storage. The browser also sends the hidden
/// fields of the other kinds.
fn read_storage(form: &Fields) -> Result<(String, BTreeMap<String, Bytes>)> {
    let chosen = KINDS.into_iter().find(|(kind, ..)| *kind == form.get("kind"));
    let (kind, _, prefix) = chosen.ok_or_else(|| Status::invalid_argument("choose a kind of storage"))?;
    let address = form.get(kind).trim();
    if address.is_empty() {
        return Err(Status::invalid_argument("enter the location of the repository"));
    }
    if kind == "sftp" && form.get("known_hosts").trim().is_empty() {
        return Err(Status::invalid_argument("enter the keys of the server, as ssh-keyscan prints them"));
    }
    if kind == "s3" && ["access_key", "secret_key"].into_iter().any(|key| form.get(key).trim().is_empty()) {
        return Err(Status::invalid_argument("enter the access key and the secret key"));
    }
    let purposes: &[&'static str] = match kind {
        "s3" => &["access_key", "secret_key"],
        "sftp" => &["ssh_key", "known_hosts"],
        _ => &[],
    };
    // `ssh` needs a line feed at the end of a key, and browsers may end lines with CRLF.
    let ending = if kind == "sftp" { "\n" } else { "" };
    let mut credentials = BTreeMap::new();
    for &purpose in purposes {
        let text = form.get(purpose).trim().replace("\r\n", "\n");
        if !text.is_empty() {
            credentials.insert(purpose.to_owned(), Bytes::from(text + ending));
        }
    }
    Ok((format!("{prefix}{}", address.strip_prefix(prefix).unwrap_or(address)), credentials))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fields_of_the_chosen_storage_count() {
        let read = |kind: &str| {
            let form = format!(
                "kind={kind}&s3=s3:host/a&sftp=u@host:/a&access_key=a&secret_key=+b+&ssh_key=c%0D%0Ad&known_hosts=e"
            );
            read_storage(&Fields::parse(form.as_bytes())).map(|storage| format!("{storage:?}"))
        };
        assert_eq!(read("s3").unwrap(), r#"("s3:host/a", {"access_key": b"a", "secret_key": b"b"})"#);
        assert_eq!(
            read("sftp").unwrap(),
            r#"("sftp:u@host:/a", {"known_hosts": b"e\n", "ssh_key": b"c\nd\n"})"#
        );
        assert!(read("directory").is_err() && read("password").is_err());
        assert_eq!(create_default_policy().keep.len(), 3);
    }

    #[test]
    fn s3_needs_both_keys() {
        let refusal = read_storage(&Fields::parse(b"kind=s3&s3=host/a&secret_key=b")).unwrap_err();
        assert!(refusal.message().contains("access key"), "{refusal}");
    }

    #[test]
    fn sftp_needs_the_keys_of_the_server() {
        let refusal = read_storage(&Fields::parse(b"kind=sftp&sftp=u@host:/a&known_hosts=+")).unwrap_err();
        assert!(refusal.message().contains("ssh-keyscan"), "{refusal}");
    }
}
