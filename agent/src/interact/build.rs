//! Builds images for `wharf build`. The client and the node exchange `wharf_build::wire::Message`s inside the
//! input and output frames of the interaction:
//!
//! 1. The client sends the request, and then the list of files of each build context.
//! 2. The node answers with the digests of the files that it lacks, and the client sends these files.
//! 3. The node builds the image and sends progress events.
//! 4. The node pushes the image, or sends it to the client as files or as an archive.
//! 5. The node sends `Built`, with the image's digest and size.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};

use tokio::sync::mpsc;
use tonic::Code;
use tonic::codegen::Bytes;
use wharf_build::context::store::{FileStore, IncomingFile, MAX_SMALL_SIZE};
use wharf_build::context::{ContextManifest, Entry, MAX_FILES, ManifestError};
use wharf_build::dockerfile::{Dockerfile, DockerfileError};
use wharf_build::exec::{BuildError, BuildSpec, Builder, BuiltImage, CacheExport, Event};
use wharf_build::graph::{BuildGraph, GraphOptions};
use wharf_build::ssh::node::SshAgents;
use wharf_build::wire::{self, BATCH_SIZE, BuildRequest, Decoder, Message};
use wharf_files::run_blocking;
use wharf_image::rootfs::file_copy::chunk_writer;
use wharf_image::{Credentials, Digest, ImageName, Platform, create_temporary_name};
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{Cause, Ended, Refusal, client_frame};

use super::build_progress::{BuildClient, run_build};
use super::frames::{ClientFrames, FrameSender};
use super::limits::Limits;
use super::{InteractionResult, invalid_request, refusal};

/// Largest number of platforms of an image. They are built in parallel.
const MAX_PLATFORMS: usize = 16;
/// Largest number of small files that are stored together, because each write changes threads.
const FILES_PER_WRITE: usize = 32;

/// Builds an image for a client. `limits` says which image names the user may write.
pub(super) async fn build(
    builder: &Builder,
    limits: Limits<'_>,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let mut connection = BuildConnection { client, sender, decoder: Decoder::default() };
    let Message::Request(request) = connection.next().await? else {
        return Err(refusal(Code::InvalidArgument, "the first message of a build must be the request"));
    };
    let request = *request;
    // Check the request before the context is transferred.
    let dockerfile = Dockerfile::parse(&request.dockerfile).map_err(|e| invalid_dockerfile(&e))?;
    let (graph, other_platforms) = create_graphs(&dockerfile, &request)?;
    let names = parse_names(&request.names)?;
    let [first_name, other_names @ ..] = names.as_slice() else {
        return Err(refusal(Code::InvalidArgument, "the image has no name"));
    };
    let cache_to = parse_names(request.cache_to.as_slice())?.pop();
    if request.output == wire::ImageOutput::Push {
        for name in &names {
            limits.check_write(name)?;
        }
    }
    if let Some(cache_name) = &cache_to {
        limits.check_write(cache_name)?;
    }
    // The node stores the image under its names only if the user may write all of them. This also applies
    // without a push, because tasks on this node would run the stored image instead of the one in the
    // registry.
    let keeps_names = names.iter().all(|name| limits.may_write(name));
    let stored_name = if keeps_names { first_name.clone() } else { create_temporary_name() };
    // Commands of the build can use SSH agents of the client. `ssh_messages` has their traffic for the
    // client.
    let (ssh, ssh_messages) = SshAgents::new(request.ssh.iter().cloned());
    let (main_context, additional_contexts) =
        connection.receive_contexts(builder, request.contexts.keys()).await?;
    let spec = BuildSpec {
        graph,
        context: main_context,
        contexts: additional_contexts,
        name: stored_name.clone(),
        labels: request.labels.clone(),
        secrets: request.secrets.clone(),
        ssh,
        command_settings: request.command_settings.clone(),
        no_cache: request.no_cache,
        pull: request.pull,
        epoch: request.epoch,
        credentials: convert_credentials(&request.credentials),
        created: request.created.clone(),
        cache_from: parse_names(&request.cache_from)?,
        cache_to: cache_to.map(|name| CacheExport { name, mode: request.cache_mode }),
        limits: limits.for_build(),
    };
    let built = run_build(builder, spec, other_platforms, ssh_messages, &mut connection).await?;
    if keeps_names {
        for other in other_names {
            builder.images().tag(first_name, other).await.map_err(precondition_failed)?;
        }
    } else {
        // Removing the temporary name deletes no layers, because `built` pins them.
        builder.images().remove(&stored_name).await.map_err(precondition_failed)?;
    }
    let export = Export { builder, request: &request, names: &names, built: &built };
    export.run(&mut connection).await?;
    let size = built.layers.iter().map(|layer| layer.size).sum();
    let summary = wire::BuildSummary { digest: built.target.digest, size };
    connection.send_message(&Message::Built(summary)).await?;
    Ok(Ended::default())
}

/// Creates the graph of the build for each platform. Returns the first graph and the others.
fn create_graphs(
    dockerfile: &Dockerfile,
    request: &BuildRequest,
) -> Result<(BuildGraph, Vec<BuildGraph>), Refusal> {
    let (first, other_platforms) = match request.platforms.split_first() {
        Some((first, other_platforms)) => (first.clone(), other_platforms),
        None => (Platform::host(), &[][..]),
    };
    if other_platforms.len() >= MAX_PLATFORMS {
        let message = format!("an image can have at most {MAX_PLATFORMS} platforms");
        return Err(refusal(Code::InvalidArgument, message));
    }
    if !other_platforms.is_empty() && request.output == wire::ImageOutput::Files {
        let message = "files can only be written for one platform: select it with --platform";
        return Err(refusal(Code::InvalidArgument, message));
    }
    let create_graph = |platform: &Platform| {
        let options = GraphOptions {
            args: request.args.clone(),
            target: request.target.clone(),
            platform: platform.clone(),
            build_platform: Platform::host(),
            contexts: request.contexts.clone(),
        };
        BuildGraph::new(dockerfile, &options).map_err(|e| invalid_dockerfile(&e))
    };
    Ok((create_graph(&first)?, other_platforms.iter().map(create_graph).collect::<Result<_, _>>()?))
}

fn invalid_dockerfile(error: &DockerfileError) -> Refusal {
    let line_prefix = u32::try_from(error.to_string().len() - error.message.len()).unwrap_or(0);
    let cause = Cause { line: Some(error.line as u64), line_prefix, ..Cause::default() };
    // When the cluster deploys from Git, it does not retry a commit whose build has failed with
    // `InvalidArgument`. So a transient error gets another code.
    let refusal = if error.is_transient { precondition_failed(error) } else { invalid_request(error) };
    Refusal { cause: Some(Box::new(cause)), ..refusal }
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
fn precondition_failed(error: impl ToString) -> Refusal {
    refusal(Code::FailedPrecondition, error.to_string())
}

fn parse_names(texts: &[String]) -> Result<Vec<ImageName>, Refusal> {
    let parse = |text: &String| {
        text.parse().map_err(|e| refusal(Code::InvalidArgument, format!("image name {text:.200?}: {e}")))
    };
    texts.iter().map(parse).collect()
}

fn convert_credentials(all: &BTreeMap<String, (String, String)>) -> BTreeMap<String, Credentials> {
    let convert = |(registry, (username, password)): (&String, &(String, String))| {
        (registry.clone(), Credentials { username: username.clone(), password: password.clone() })
    };
    all.iter().map(convert).collect()
}

/// Connection to the client, for messages that may be longer than one frame.
struct BuildConnection<'a> {
    client: &'a mut ClientFrames,
    sender: &'a FrameSender,
    decoder: Decoder,
}

impl BuildConnection<'_> {
    /// Receives the next message.
    async fn next(&mut self) -> Result<Message, Refusal> {
        loop {
            if let Some(message) = self.decoder.next().map_err(|e| invalid_request(&e))? {
                return Ok(message);
            }
            match self.client.next().await {
                Ok(Some(client_frame::Frame::Input(bytes))) => self.decoder.push(&bytes),
                // Other frames, such as terminal sizes, signals and the end of input, mean nothing to a
                // build.
                Ok(Some(_)) => {}
                Ok(None) => return Err(refusal(Code::Cancelled, "the client has disconnected")),
                Err(error) => return Err(invalid_request(&error)),
            }
        }
    }

    async fn send_message(&self, message: &Message) -> Result<(), Refusal> {
        let bytes = Bytes::from(message.encode().map_err(precondition_failed)?);
        for start in (0..bytes.len()).step_by(FRAME_DATA_SIZE) {
            let chunk = bytes.slice(start..bytes.len().min(start + FRAME_DATA_SIZE));
            let sent = self.sender.send(Frame::Output(chunk)).await;
            sent.map_err(|_| refusal(Code::Cancelled, "the client has disconnected"))?;
        }
        Ok(())
    }

    /// Receives the file lists of all build contexts. Returns the list of the main context, which comes
    /// first. The other lists are added to `additional`, whose keys are the names that the client may use.
    async fn receive_file_lists(
        &mut self,
        additional: &mut BTreeMap<String, Vec<Entry>>,
    ) -> Result<Vec<Entry>, Refusal> {
        let mut main: Vec<Entry> = Vec::new();
        let mut current_list = &mut main;
        let mut total_entries = 0;
        loop {
            match self.next().await? {
                Message::Entries(entries) => {
                    total_entries += entries.len();
                    current_list.extend(entries);
                }
                // The next entries belong to the additional build context with this name.
                Message::Context(name) => {
                    let unknown =
                        || refusal(Code::InvalidArgument, format!("unknown build context {name:.200?}"));
                    current_list = additional.get_mut(&name).ok_or_else(unknown)?;
                }
                Message::EndOfEntries => break,
                _ => {
                    return Err(refusal(Code::InvalidArgument, "unexpected message in the list of files"));
                }
            }
            if total_entries > MAX_FILES {
                return Err(invalid_request(&ManifestError::TooManyFiles));
            }
        }
        Ok(main)
    }

    /// Receives the file lists of all build contexts, and then the files that this node does not have.
    /// Returns the main context, and the additional contexts with these `names`.
    async fn receive_contexts(
        &mut self,
        builder: &Builder,
        names: impl Iterator<Item = &String>,
    ) -> Result<(ContextManifest, BTreeMap<String, ContextManifest>), Refusal> {
        let mut additional_entries: BTreeMap<String, Vec<Entry>> =
            names.map(|name| (name.clone(), Vec::new())).collect();
        let main_entries = self.receive_file_lists(&mut additional_entries).await?;

        // Validate the lists, and find the digest and size of each file that the node's file store lacks.
        let files = builder.files().clone();
        let (main, additional, missing) = run_blocking(move || -> Result<_, Refusal> {
            let manifest = |entries| ContextManifest::new(entries).map_err(|e| invalid_request(&e));
            let main = manifest(main_entries)?;
            let additional =
                additional_entries.into_iter().map(|(name, entries)| Ok((name, manifest(entries)?)));
            let additional: BTreeMap<String, ContextManifest> = additional.collect::<Result<_, Refusal>>()?;
            let contents: BTreeMap<Digest, u64> =
                additional.values().chain([&main]).flat_map(ContextManifest::contents).collect();
            let missing: VecDeque<(Digest, u64)> =
                contents.into_iter().filter(|(digest, size)| !files.contains(digest, *size)).collect();
            Ok((main, additional, missing))
        })
        .await?;
        // Request the missing files. The client sends them in the same order.
        let digests: Vec<Digest> = missing.iter().map(|(digest, _)| *digest).collect();
        for batch in digests.chunks(BATCH_SIZE) {
            self.send_message(&Message::MissingContents(batch.to_vec())).await?;
        }
        self.send_message(&Message::EndOfMissingContents).await?;
        let mut small_files = Vec::new();
        for (digest, size) in missing {
            self.receive_file_header(digest, size).await?;
            if size > MAX_SMALL_SIZE {
                self.receive_large_file(builder.files(), digest, size).await?;
                continue;
            }
            let mut content = Vec::new();
            while (content.len() as u64) < size {
                content.extend(self.receive_data(size - content.len() as u64).await?);
            }
            small_files.push((digest, content));
            if small_files.len() == FILES_PER_WRITE {
                store_small_files(builder.files(), std::mem::take(&mut small_files)).await?;
            }
        }
        store_small_files(builder.files(), small_files).await?;
        Ok((main, additional))
    }

    /// Receives the beginning of a file of the build context, and checks that it is the expected one.
    async fn receive_file_header(&mut self, digest: Digest, size: u64) -> Result<(), Refusal> {
        let Message::Content(sent, length) = self.next().await? else {
            return Err(refusal(Code::InvalidArgument, "a file of the build context is missing"));
        };
        if (sent, length) != (digest, size) {
            return Err(refusal(
                Code::InvalidArgument,
                "the client sent another file of the build context than expected",
            ));
        }
        Ok(())
    }

    /// Receives the next part of a file, of which `remaining` bytes are missing.
    async fn receive_data(&mut self, remaining: u64) -> Result<Vec<u8>, Refusal> {
        let Message::Data(bytes) = self.next().await? else {
            return Err(refusal(Code::InvalidArgument, "a file of the build context is incomplete"));
        };
        if bytes.len() as u64 > remaining {
            return Err(refusal(
                Code::InvalidArgument,
                "a file of the build context is longer than announced",
            ));
        }
        Ok(bytes)
    }

    /// Receives a content, and writes it to the store while it arrives.
    async fn receive_large_file(
        &mut self,
        files: &FileStore,
        digest: Digest,
        size: u64,
    ) -> Result<(), Refusal> {
        let mut incoming: IncomingFile = files.create_file().map_err(write_error)?;
        while incoming.size() < size {
            let bytes = self.receive_data(size - incoming.size()).await?;
            incoming = run_blocking(move || -> Result<_, Refusal> {
                incoming.write_all(&bytes).map_err(write_error)?;
                Ok(incoming)
            })
            .await?;
        }
        run_blocking(move || incoming.commit(Some(&digest)).map(drop).map_err(write_error)).await
    }
}

async fn store_small_files(files: &FileStore, contents: Vec<(Digest, Vec<u8>)>) -> Result<(), Refusal> {
    let files = files.clone();
    run_blocking(move || {
        contents.iter().try_for_each(|(digest, content)| files.insert(digest, content)).map_err(write_error)
    })
    .await
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
fn write_error(error: io::Error) -> Refusal {
    precondition_failed(format!("cannot store a file of the build context: {error}"))
}

impl BuildClient for BuildConnection<'_> {
    type Error = Refusal;

    async fn send(&mut self, message: Message) -> Result<(), Refusal> {
        self.send_message(&message).await
    }

    async fn receive(&mut self) -> Result<Message, Refusal> {
        self.next().await
    }

    fn convert_error(error: BuildError) -> Refusal {
        match error {
            BuildError::Dockerfile(error) => invalid_dockerfile(&error),
            error => precondition_failed(error),
        }
    }
}

/// Pushes an image that was built, or sends it to the client.
struct Export<'a> {
    builder: &'a Builder,
    request: &'a BuildRequest,
    names: &'a [ImageName],
    built: &'a BuiltImage,
}

impl Export<'_> {
    /// Delivers the image as the client has requested.
    async fn run(&self, connection: &mut BuildConnection<'_>) -> Result<(), Refusal> {
        let images = self.builder.images();
        match self.request.output {
            wire::ImageOutput::Push => self.push(connection).await,
            wire::ImageOutput::Files => {
                let (writer, chunks) = chunk_writer(FRAME_DATA_SIZE);
                let exported = self.builder.export(self.built, self.request.epoch, writer);
                send_chunks(connection, chunks, async { exported.await.map_err(precondition_failed) }).await
            }
            wire::ImageOutput::Archive => {
                // A pull does not download a layer that is unpacked already, but the archive needs its
                // compressed blob.
                self.builder.fetch_missing_blobs(self.built).await.map_err(precondition_failed)?;
                let (mut writer, chunks) = chunk_writer(FRAME_DATA_SIZE);
                let content = images.content().clone();
                let target = &self.built.target;
                let named: Vec<_> = self.names.iter().map(|name| (name.clone(), target.clone())).collect();
                let saved = run_blocking(move || -> Result<_, Refusal> {
                    wharf_image::bundle::save(&content, &named, &mut writer).map_err(precondition_failed)?;
                    writer.flush().map_err(precondition_failed)
                });
                send_chunks(connection, chunks, saved).await
            }
        }
    }

    async fn push(&self, connection: &BuildConnection<'_>) -> Result<(), Refusal> {
        let credentials = convert_credentials(&self.request.credentials);
        for name in self.names {
            connection.send_message(&Message::Event(Event::Note(format!("pushing {name}")))).await?;
            let credentials = credentials.get(name.registry());
            self.builder.push(self.built, name, credentials).await.map_err(precondition_failed)?;
        }
        Ok(())
    }
}

/// Sends the chunks that `work` writes.
async fn send_chunks(
    connection: &BuildConnection<'_>,
    mut chunks: mpsc::Receiver<Bytes>,
    work: impl Future<Output = Result<(), Refusal>>,
) -> Result<(), Refusal> {
    // This owns the receiver, so a failed send closes the channel. Otherwise `work` would block on it
    // forever.
    let sending = async move {
        while let Some(chunk) = chunks.recv().await {
            connection.send_message(&Message::Data(chunk.into())).await?;
        }
        Ok::<(), Refusal>(())
    };
    let (result, sent) = futures::join!(work, sending);
    // The two run concurrently, so their errors are checked only when both have ended. If both have failed,
    // the error of sending is returned.
    sent?;
    result
}
