//! Runs a build on a node, through one interactive session:
//!
//! 1. The client sends the request and the list of the context's files.
//! 2. The node answers with the digests of the contents that it lacks, and the client uploads them.
//! 3. The node builds. It sends progress events, requests for the user's SSH agents, and, unless it pushes
//!    the image, the output archive.
//! 4. The node sends a summary, and ends the session.
//!
//! A spawned task does all the sending, while `MessageHandler` processes what the node sends.

use crate::{
    client::Client,
    failure::{Failure, Result},
    interact,
    steps::build::{
        display::Display,
        job::{Job, Output, dockerfile_error},
        output::OutputWriter,
    },
};
use futures::FutureExt;
use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::mpsc;
use tonic::Status;
use wharf_build::{
    dockerfile::DockerfileError,
    events::FailedOutput,
    ssh::client::{LocalSshAgents, SshAgentConnections},
    upload::Upload,
    wire::{self, Decoder, Message},
};
use wharf_image::Digest;
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{Build, BuildPushes, Cause, Interaction, client_frame, interaction::What, server_frame::Frame},
};

/// Time for the upload to report its own error, after the node has ended the build with an error.
const UPLOAD_ERROR_TIMEOUT: Duration = Duration::from_millis(100);

/// Builds an image on a node of the cluster.
///
/// # Errors
/// If the Dockerfile or the context is invalid, or the build fails.
pub(crate) async fn run_job(client: &Client, job: Job) -> Result<wire::BuildSummary> {
    run_recorded_job(client, job, &mut FailedOutput::default()).await
}

/// Works as [`run_job`], and leaves the output of a failed step in `failed_output`.
pub(crate) async fn run_recorded_job(
    client: &Client,
    mut job: Job,
    failed_output: &mut FailedOutput,
) -> Result<wire::BuildSummary> {
    job.resolve_images(client).await?;
    let dockerfile = job.load_dockerfile()?;
    let dockerfile_name = dockerfile.name.clone();
    let job = Arc::new(job);
    let scanned_job = job.clone();
    let files = tokio::task::spawn_blocking(move || scanned_job.scan()).await;
    let files = files.map_err(|error| Failure::failed(error.to_string()))??;
    let registries = dockerfile.registries.iter().cloned().collect();
    let default_ssh_agent = std::env::var_os("SSH_AUTH_SOCK").map(PathBuf::from);
    let agents =
        LocalSshAgents::open(&job.ssh, default_ssh_agent.as_deref()).await.map_err(Failure::failed)?;
    let request = job.create_request(dockerfile, agents.ids())?;
    // The handler passes the node's requests to the connections, and the upload task sends the SSH agents'
    // replies.
    let (ssh_agent_connections, ssh_agent_messages) = agents.serve();
    let platforms: Vec<String> = job.platforms.iter().map(ToString::to_string).collect();
    let build = Build {
        name: job.names.first().cloned().unwrap_or_default(),
        platform: platforms.join(","),
        registries,
        pushes: Some(BuildPushes { images: job.list_pushes() }),
    };
    let interaction = Interaction { target: job.node.clone(), what: Some(What::Build(build)) };
    let (sender, mut frames) = interact::open_session(client, interaction).await?.split();
    // Carries the digests that the node lacks from the handler to the upload task.
    let (missing_sender, missing_receiver) = mpsc::channel(1);
    let upload = Upload {
        sender,
        create_frame: |bytes| client_frame::Frame::Input(bytes).into(),
        frame_size: FRAME_DATA_SIZE,
        files,
        ssh_agent_messages,
    };
    let upload_task = tokio::spawn(async move { upload.run(request, missing_receiver).await });
    let upload_task = tokio_util::task::AbortOnDropHandle::new(upload_task);
    // Resolves to the error of the upload, or to `None` if it has none.
    let upload_error =
        async { upload_task.await.ok()?.err().map(|error| Failure::failed(error.to_string())) };
    let mut upload_error = pin!(upload_error.fuse());
    let mut handler = MessageHandler {
        display: Display::new(job.progress),
        writer: OutputWriter::open(&job.output),
        missing_sender: Some(missing_sender),
        missing: Vec::new(),
        ssh_agent_connections,
        result: None,
    };
    let received = tokio::select! {
        received = receive_messages(&mut frames, &mut handler, &dockerfile_name, failed_output) => received,
        // Give up if the upload fails, because the node would keep waiting for the rest of the files.
        Some(failure) = &mut upload_error => return Err(failure),
    };
    if let Err(failure) = received {
        // The build has failed. If the upload has failed too, for example because a file is unreadable, that
        // is the cause, so it is reported instead. Dropping the handler closes `missing_sender`, which wakes
        // an upload that still waits for the missing digests.
        drop(handler);
        let upload_failure = tokio::time::timeout(UPLOAD_ERROR_TIMEOUT, upload_error).await;
        return Err(upload_failure.ok().flatten().unwrap_or(failure));
    }
    handler.finish(&job.output).await
}

/// Passes the messages of the node to `handler`, until the build ends.
async fn receive_messages(
    frames: &mut wharf_client::Frames,
    handler: &mut MessageHandler,
    dockerfile_name: &str,
    failed_output: &mut FailedOutput,
) -> Result<()> {
    let mut decoder = Decoder::default();
    loop {
        let frame = frames.next().await.map_err(|status| build_error(dockerfile_name, &status))?;
        let Some(frame) = frame else {
            return Err(Failure::failed("the controller closed the connection before the build finished"));
        };
        match frame {
            Frame::Output(bytes) => decoder.push(&bytes),
            Frame::Ended(_) => return Ok(()),
            _ => continue,
        }
        while let Some(message) = decoder.next().map_err(|error| Failure::failed(error.to_string()))? {
            if let Message::Event(event) = &message {
                failed_output.record(event);
            }
            handler.handle(message).await?;
        }
    }
}

/// Converts the error of a build. The node reports errors in the Dockerfile without the file's name.
fn build_error(dockerfile_name: &str, status: &Status) -> Failure {
    let cause = Cause::read(status);
    let Some(line) = cause.line.and_then(|line| usize::try_from(line).ok()) else {
        return status.clone().into();
    };
    let text = status.message().get(cause.line_prefix as usize..).unwrap_or(status.message());
    dockerfile_error(dockerfile_name, &DockerfileError::new(line, text))
}

/// Handler for the messages of the node.
struct MessageHandler {
    display: Display,
    writer: Option<OutputWriter>,
    /// Passes the digests of missing files to the upload, once the list is complete.
    missing_sender: Option<mpsc::Sender<Vec<Digest>>>,
    missing: Vec<Digest>,
    /// Connections of the build to the SSH agents of this machine.
    ssh_agent_connections: SshAgentConnections,
    result: Option<wire::BuildSummary>,
}

impl MessageHandler {
    async fn handle(&mut self, message: Message) -> Result<()> {
        match message {
            Message::Event(event) => self.display.show(&event),
            Message::MissingContents(digests) => self.missing.extend(digests),
            Message::EndOfMissingContents => {
                if let Some(sender) = self.missing_sender.take() {
                    // If the upload has failed, its error is reported at the end.
                    let _ = sender.send(std::mem::take(&mut self.missing)).await;
                }
            }
            Message::Data(bytes) => {
                if let Some(writer) = &self.writer {
                    writer.write(bytes).await;
                }
            }
            Message::Built(result) => self.result = Some(result),
            Message::SshOpen(..) | Message::SshData(..) | Message::SshClose(_) => {
                self.ssh_agent_connections.receive(message);
            }
            _ => {
                return Err(Failure::failed(
                    "the node sent an unexpected message; check that client and agent have compatible versions",
                ));
            }
        }
        Ok(())
    }

    async fn finish(self, output: &Output) -> Result<wire::BuildSummary> {
        let result =
            self.result.ok_or_else(|| Failure::failed("the node ended the build without a result"))?;
        if let Some(writer) = self.writer {
            writer.finish().await?;
        }
        match output {
            Output::Local(path) | Output::Tar(path) | Output::Oci(path) if path != Path::new("-") => {
                eprintln!("written to {}", path.display());
            }
            _ => {}
        }
        Ok(result)
    }
}
