//! The options of `wharf backup` for the cluster's repository: a restic repository to which the cluster backs
//! up its state on a schedule.
//!
//! The user has a single password. This client derives the repository's key from it, and sends only the key
//! to the cluster. The repository has a *section* for the state and one for each volume. Each section has its
//! own restic password, which is derived from that key.

pub(in crate::commands) mod download;

use crate::{
    cli::{Backup, Format, InspectFormat},
    client::{Api, Client, request_id},
    failure::{Failure, Result},
    operations::{
        state_backups::{format_backups, read_key},
        volume_jobs::follow_job,
    },
    output::{print_line, print_sentence, print_value},
};
use std::{fs, path::Path};
use wharf_proto::v1::{
    BackupJobRequest, DefaultBackups, NewClusterRepository, NoArguments, SavedCopy, Schedule,
    backup_job_request::What,
};
use wharf_replicated::backup::{NIGHTLY_SCHEDULE, Section};

/// Runs an action of `wharf backup` that uses no backup file.
pub(super) async fn run<'a>(open_client: impl Fn() -> Result<&'a Client>, args: &Backup) -> Result<()> {
    if let Some(volume) = &args.restic_password {
        let key = read_key(args.password_file.as_deref())?;
        return print_line(&key.derive_password(&Section::Volume(volume).to_path()));
    }
    if args.off {
        run_job(open_client()?, What::RemoveRepository(NoArguments {}), args).await?;
        return print_line("the cluster has no repository any more; its backups were not deleted");
    }
    if args.list {
        let backups = run_job(open_client()?, What::ListBackups(NoArguments {}), args).await?;
        return match args.output {
            InspectFormat::Json => print_value(&backups, Format::Json),
            InspectFormat::Table => print_line(&format_backups(&backups)),
        };
    }
    let what = match &args.repository {
        Some(location) => What::SetRepository(read_settings(location, args)?),
        None if args.volumes.is_some() => What::KeepRepository(NoArguments {}),
        None => What::CreateBackup(NoArguments {}),
    };
    for backup in run_job(open_client()?, what, args).await? {
        print_sentence(&format!("created backup {} of the cluster's state", backup.id))?;
    }
    if let Some(location) = &args.repository {
        print_line(&format!(
            "the cluster now backs up its state to {location} ({}); keep the password outside of the cluster, because nobody \
             can read the backups without it",
            args.schedule
        ))?;
    }
    Ok(())
}

/// Has the cluster run an operation on its repository, and shows the progress until it ends. Returns the
/// backups that the operation has created or listed.
async fn run_job(client: &Client, what: What, args: &Backup) -> Result<Vec<SavedCopy>> {
    let default_backups = args.volumes.as_deref().map(parse_default_backups);
    if default_backups.is_some() {
        client.check_controllers().await?;
    }
    let request = BackupJobRequest { request_id: request_id(), what: Some(what), default_backups };
    let call = |mut api: Api, request| async move { api.run_backup_job(request).await };
    Ok(follow_job(client.write(request, call).await?).await?.copies)
}

fn parse_default_backups(word: &str) -> DefaultBackups {
    let cron = match word {
        "off" => None,
        "nightly" => Some(NIGHTLY_SCHEDULE),
        cron => Some(cron),
    };
    DefaultBackups { schedule: cron.map(|cron| Schedule { cron: cron.to_owned(), ..Schedule::default() }) }
}

fn read_settings(location: &str, args: &Backup) -> Result<NewClusterRepository> {
    let mut settings = NewClusterRepository {
        repository: location.to_owned(),
        schedule: Some(Schedule { cron: args.schedule.clone(), ..Schedule::default() }),
        keep: args.keep.iter().cloned().collect(),
        key: read_key(args.password_file.as_deref())?.bytes().to_vec().into(),
        ..NewClusterRepository::default()
    };
    for (purpose, path) in &args.secret_files {
        let content = fs::read(path).map_err(Failure::of_file("read", Path::new(path)))?;
        settings.credentials.insert(purpose.clone(), content.into());
    }
    Ok(settings)
}
