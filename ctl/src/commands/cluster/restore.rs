//! `wharf restore`: replaces the state of a new cluster by the state in a backup.

use super::backup_repository::download::download_backup;
use crate::{
    cli::Restore,
    client::{Api, Client, list_request},
    contexts::Contexts,
    failure::{Failure, Result, format_error},
    operations::state_backups::activate,
    output::{print_line, time},
    prompts::confirm,
    steps::backup_files::{self, TransferProgress},
};
use std::{
    fs::File,
    io::{Read, Seek},
    sync::Arc,
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use wharf_codec::backup::{Backup, Header};
use wharf_identity::{Credentials, CredentialsCell, Dialer, KeyAndRequest};
use wharf_proto::v1::{
    Kind, RestoreBegin, RestoreRequest, RestoreResponse, control_api_client::ControlApiClient,
    restore_request::Part,
};
use wharf_replicated::state::ACTIVATE_COMMAND;
use wharf_units::format_bytes;

/// Maximum number of bytes of the backup in one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of messages that wait to be sent to the controller.
const SEND_QUEUE: usize = 4;
/// Timeout of the upload, unless `--timeout` is given. Large backups have several gigabytes.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// Longest time until the restored cluster responds, unless `--timeout` is given.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to reach the restored cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Replaces a new, empty cluster by the cluster in a backup, and updates the context.
///
/// # Errors
/// If the backup is invalid, the cluster rejects it, or the restored cluster does not respond.
pub(crate) async fn restore(client: &Client, args: Restore, timeout: Option<Duration>) -> Result<()> {
    if args.original_is_gone {
        return activate(client, args.yes).await;
    }
    let (file, header, size) = open_backup(&args).await?;
    let file = Arc::new(file);
    // Check that the cluster is reachable before sending the file.
    client.get(&list_request(Kind::Controller)).await?;
    let description = format!(
        "cluster {} as of {}: {} nodes, {} stacks, {} services, {} tasks",
        header.cluster,
        time::format_timestamp(header.taken_at.0),
        header.nodes,
        header.stacks,
        header.services,
        header.tasks
    );
    confirm(&format!("Replace the new cluster of context {} by {description}?", client.context), args.yes)
        .await?;

    // The restored cluster has the CA from the backup, so the current certificate will stop working. The
    // upload therefore includes a signing request for a new key, and the response has its certificate.
    let key = KeyAndRequest::generate().map_err(|error| Failure::failed(format_error(&error)))?;
    let begin = RestoreBegin { csr_pem: key.csr_pem.clone(), size };
    let send = |api| upload(api, begin.clone(), file.clone(), size);
    let response = client.write_without_retry(timeout.unwrap_or(UPLOAD_TIMEOUT), send).await?;
    let credentials =
        Credentials::from_pem(&response.ca_pem, &response.cert_pem, &key.key_pem).map_err(|error| {
            Failure::failed(format!(
                "the restored cluster sent an invalid certificate: {}",
                format_error(&error)
            ))
        })?;
    update_context(client, &credentials)?;
    wait_until_reachable(client, credentials, timeout.unwrap_or(START_TIMEOUT)).await?;
    print_line(&format!("restored {description} ({})", format_bytes(size)))?;
    print_line(&format!(
        "context {} now refers to the restored cluster; next, check the nodes with wharf get nodes (see docs/disaster.md)",
        client.context
    ))?;
    if !response.is_silent {
        eprintln!(
            "warning: at its feature level, the cluster uses the channels, schedules, DNS records and repositories of \
             its original at once; stop it if the original still runs"
        );
        return Ok(());
    }
    print_line(&format!(
        "the cluster is silent: services run, but notifications, scheduled jobs, backups and all else that acts on \
         the outside world wait, and containers on new nodes reach nothing outside\nif the original is gone \
         for good, and this is no drill, run: {ACTIVATE_COMMAND}"
    ))
}

/// Returns the verified backup from a file or a repository, with its header and its size.
async fn open_backup(args: &Restore) -> Result<(File, Header, u64)> {
    if let Some(path) = &args.file {
        let Backup { header, size, .. } = backup_files::open(path)?;
        return Ok((File::open(path)?, header, size));
    }
    let location = args.repository.as_deref().unwrap_or_default();
    let file = download_backup(location, args.password_file.as_deref(), args.backup.as_deref()).await?;
    let verified = Backup::open(&file).map(|backup| (backup.header, backup.size));
    let (header, size) =
        verified.map_err(|error| Failure::failed(format!("cannot use the backup in {location}: {error}")))?;
    Ok((file, header, size))
}

/// Stores the credentials of the restored cluster in the context.
fn update_context(client: &Client, credentials: &Credentials) -> Result<()> {
    let contexts = Contexts::open()?;
    let mut context = contexts.load(&client.context)?;
    credentials.ca_pem().clone_into(&mut context.ca_pem);
    credentials.cert_pem().clone_into(&mut context.cert_pem);
    credentials.key_pem().clone_into(&mut context.key_pem);
    contexts.save(&context).map_err(|failure| Failure {
        message: format!(
            "the cluster was restored, but the context could not be updated ({}); on the controller's machine, add the file \
             admin.json in its data directory with: wharf context add",
            failure.message
        ),
        ..failure.into()
    })
}

async fn upload(
    mut api: Api,
    begin: RestoreBegin,
    file: Arc<File>,
    size: u64,
) -> std::result::Result<Response<RestoreResponse>, Status> {
    let (sender, stream) = mpsc::channel(SEND_QUEUE);
    let progress = Arc::new(TransferProgress::new("restore", Some(size)));
    let reader = tokio::task::spawn_blocking(move || send_file(&file, begin, &sender, &progress));
    let response = api.restore(Request::new(ReceiverStream::new(stream))).await;
    // If reading has failed, the controller only reports an incomplete upload. So the error of reading takes
    // precedence.
    match reader.await {
        Ok(Err(error)) => Err(Status::failed_precondition(format!("cannot read the backup: {error}"))),
        _ => response,
    }
}

fn send_file(
    mut file: &File,
    begin: RestoreBegin,
    sender: &mpsc::Sender<RestoreRequest>,
    progress: &TransferProgress,
) -> std::io::Result<()> {
    let message = |part| RestoreRequest { part: Some(part) };
    file.rewind()?;
    // The first message is `begin`. Each iteration sends one message, and reads the data for the next.
    let mut next = message(Part::Begin(begin));
    // Sending fails if the controller has ended the request, whose response has the reason.
    while sender.blocking_send(next).is_ok() {
        let mut data = Vec::new();
        file.take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
        if data.is_empty() {
            break;
        }
        progress.add(data.len());
        next = message(Part::Data(data.into()));
    }
    Ok(())
}

/// Waits until the restored cluster responds.
async fn wait_until_reachable(client: &Client, credentials: Credentials, limit: Duration) -> Result<()> {
    let dialer = Dialer::new(client.addresses(), CredentialsCell::new(credentials));
    let connected = async {
        loop {
            if let Ok(connected) = dialer.connect().await
                && ControlApiClient::new(connected.channel).get(list_request(Kind::Controller)).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, connected).await.map_err(|_| {
        Failure::unreachable(format!(
            "the cluster was restored, but it has not responded within {limit:?}; see the log of the controller"
        ))
    })
}
