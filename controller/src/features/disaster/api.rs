//! Backups: sends the complete state to a client while the cluster runs, and restores a backup in a new
//! cluster.

use std::{
    io::{self, Write},
    path::Path,
    sync::Arc,
    thread::Builder,
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use crate::{
    access::{ResponseStream, gate::Caller},
    base::settings::Timings,
    core::{
        Core,
        authority::{ADMIN_LIFETIME, sign_certificate},
    },
    features::disaster::{
        backup_file::{create_header, write_backup},
        replacement::{ClusterReplacement, check_cluster_is_empty},
        restore::{BackupStager, VerifiedBackup},
    },
    replica::View,
};
use wharf_identity::{Authority, Identity, Role};
use wharf_proto::v1::{BackupChunk, RestoreRequest, RestoreResponse, restore_request::Part};
use wharf_replicated::state::State;

/// Largest number of bytes of a backup in one message.
const CHUNK_SIZE: usize = 256 << 10;
/// Capacity of the queue of messages to a client.
const QUEUE_CAPACITY: usize = 4;
/// Longest time until the next message of a client that sends a backup.
const NEXT_MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a backup of the current state.
pub(crate) async fn send_backup(core: &Core) -> Result<ResponseStream<BackupChunk>, Status> {
    let View { index, state } = core.read_latest().await?;
    let header = create_header(core, &state, index)?;
    let (sender, stream) = mpsc::channel(QUEUE_CAPACITY);
    // Runs on a separate thread, because it waits while the client is slow.
    let thread = Builder::new().name("backup".to_owned()).spawn(move || {
        let writer = ChunkWriter { sender: sender.clone(), buffer: Vec::with_capacity(CHUNK_SIZE) };
        match write_backup(writer, &header, &state) {
            Ok(()) => tracing::info!(index, "sent a backup to a client"),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                tracing::info!(index, "a client has cancelled its backup");
            }
            Err(error) => {
                tracing::error!(%error, "cannot write a backup");
                // Fails only if the client has disconnected.
                let _ =
                    sender.blocking_send(Err(Status::internal(format!("cannot write a backup: {error}"))));
            }
        }
    });
    thread.map_err(|error| Status::resource_exhausted(format!("cannot start a thread: {error}")))?;
    Ok(Box::pin(ReceiverStream::new(stream)))
}

/// Writer that sends its content to the client in messages, and blocks while the client is slow.
struct ChunkWriter {
    sender: mpsc::Sender<Result<BackupChunk, Status>>,
    buffer: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_SIZE - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == CHUNK_SIZE {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_SIZE));
        let sent = self.sender.blocking_send(Ok(BackupChunk { data: Bytes::from(buffer) }));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Replaces this cluster, which has to be empty, by the one in a backup. The response contains a certificate
/// for the restored cluster, because its certificate authority is different.
pub(crate) async fn restore(
    core: &Arc<Core>,
    request: Request<Streaming<RestoreRequest>>,
) -> Result<RestoreResponse, Status> {
    let caller = Caller::from_extensions(&request)?;
    let remote = caller.remote_address();
    let admin = caller
        .identity()
        .cloned()
        .ok_or_else(|| Status::unauthenticated("only an admin can restore a backup"))?;
    let _restore_lock = core.extension::<ClusterReplacement>().lock()?;
    // Checked before the client sends the backup. `replace_with` checks it again when no more writes are
    // possible.
    check_cluster_is_empty(&core.read_latest().await?.state)?;

    let mut stream = request.into_inner();
    let Some(Part::Begin(begin)) = next_message(&mut stream).await? else {
        return Err(Status::invalid_argument(
            "the first message of a restore must contain a certificate request and the file's size",
        ));
    };
    // The stager writes the backup to the data directory, from which the controller restores it at its next
    // start.
    let (stager, backup) = receive(core, stream, begin.size).await?;
    let response = issue_certificate(&backup.state, core, &begin.csr_pem, &admin.id)?;
    tracing::warn!(%remote, %admin, cluster = response.cluster_id, "replacing this cluster by one from a backup");
    let task_core = core.clone();
    let result = tokio::spawn(async move {
        // Runs as a separate tokio task, so that the replacement completes even if the client disconnects.
        // The controller then starts again with the restored state.
        task_core
            .extension::<ClusterReplacement>()
            .replace_with(&task_core.raft, &task_core.published, stager)
            .await
    });
    result.await.map_err(|error| Status::internal(format!("the restore failed: {error}")))??;
    Ok(response)
}

async fn next_message(stream: &mut Streaming<RestoreRequest>) -> Result<Option<Part>, Status> {
    let message = timeout(NEXT_MESSAGE_TIMEOUT, stream.message()).await;
    let message = message
        .map_err(|_| Status::deadline_exceeded("the next part of the backup did not arrive in time"))??;
    Ok(message.and_then(|message| message.part))
}

/// Receives the complete backup and verifies it.
async fn receive(
    core: &Core,
    mut stream: Streaming<RestoreRequest>,
    size: u64,
) -> Result<(BackupStager, VerifiedBackup), Status> {
    let to_status = |error| Status::internal(format!("the restore failed: {error}"));
    let data_dir = core.extension::<ClusterReplacement>().data_dir.clone();
    let mut stager =
        spawn_blocking(move || BackupStager::create(&data_dir, size)).await.map_err(to_status)??;
    while let Some(part) = next_message(&mut stream).await? {
        let Part::Data(data) = part else {
            return Err(Status::invalid_argument(
                "only the first message of a restore may contain a certificate request",
            ));
        };
        let written = spawn_blocking(move || stager.write(&data).map(|()| stager));
        stager = written.await.map_err(to_status)??;
    }
    // Errors of the verification name the backup's file. A streamed backup has none, so this text takes its
    // place.
    let name = Path::new("the backup");
    let verified = spawn_blocking(move || stager.verify(name).map(|backup| (stager, backup)));
    Ok(verified.await.map_err(to_status)??)
}

/// Creates the client's certificate for the restored cluster.
fn issue_certificate(state: &State, core: &Core, csr: &str, admin: &str) -> Result<RestoreResponse, Status> {
    let authority: Authority = crate::core::authority::load_authority(state)?;
    let identity = Identity::new(authority.cluster(), Role::Admin, admin)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let timings = Timings { certificate_lifetime: ADMIN_LIFETIME, ..core.timings };
    Ok(RestoreResponse {
        // `&[]`: an admin's certificate contains no host names.
        cert_pem: sign_certificate(&authority, &timings, csr, &identity, &[])?,
        ca_pem: authority.certificate_pem().to_owned(),
        cluster_id: authority.cluster().to_owned(),
        is_silent: true,
    })
}
