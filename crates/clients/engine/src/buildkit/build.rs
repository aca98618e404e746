//! Runs one build of a BuildKit client (`docker build`) on a node. The engine (Wharf's server for Docker's
//! API) mediates between the two:
//!
//! 1. It waits for the images of other builds that this build uses as contexts.
//! 2. It reads the Dockerfile and `.dockerignore` from the client.
//! 3. It starts the build on the node, and sends it the files of the build contexts that it lacks.
//! 4. While the node builds, it reports progress, and fetches the credentials, secrets and SSH agents that
//!    the node requests from the client.
//! 5. It sends the result to the client, or pushes the image, if the client has asked for that.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::body::Body;
use futures::StreamExt;
use prost::Message;
use tonic::{Request, metadata::AsciiMetadataValue};
use wharf_proto::v1::{BuildImage, ImageDetails, image_reply::Reply, server_frame::Frame};
use wharf_units::parse_ignore_file;

use super::{
    api::upload::{BytesMessage, upload_client::UploadClient},
    archive::NodeInput,
    context::{FileCounts, ListedDirectory, start_build},
    digests::DirectoryKey,
    export::Export,
    files::{Selection, Transfer},
    grants,
    jobs::Job,
    options::{Attributes, BuildSource, Definition, Directory},
    output::{CacheExport, Output},
    progress::{NodeSteps, Progress},
    push::push,
    sessions::{ClientSession, origin},
    ssh::SshAgents,
};
use crate::{
    engine::Engine,
    error::ApiError,
    session::{FrameReceiver, FrameSender},
};

/// Name of the image's id in the result of a build.
pub(super) const IMAGE_ID_KEY: &str = "containerimage.config.digest";

const IGNORE_FILE: &str = ".dockerignore";
/// Largest size of a Dockerfile or `.dockerignore` in bytes, as in the builder.
const MAX_TEXT_BYTES: u64 = 1 << 20;

/// Build of a client.
pub(super) struct Build {
    pub(super) definition: Definition,
    /// Other builds whose images this build uses as contexts, by input name. An input name is the client's
    /// key for such a build, and `definition.inputs` maps each context to one.
    pub(super) inputs: BTreeMap<String, Arc<Job>>,
    pub(super) output: Output,
    pub(super) cache: CacheExport,
    /// Archive with context and Dockerfile that the client has sent in a request of its own. It replaces the
    /// source in the definition.
    pub(super) upload: Option<Body>,
}

/// Runs a build, and returns its result as clients expect it. `session` is the id of the client's session.
pub(super) async fn run(
    engine: &Engine,
    session: &str,
    build: Build,
    progress: &Progress,
) -> Result<Attributes, ApiError> {
    let client = &engine.buildkit.sessions.client(session).await?;
    let Build { definition, inputs, output, cache, upload } = build;
    let Definition { image: mut request, source, contexts, inputs: input_names } = definition;
    for (context, input) in input_names {
        let job = inputs.get(&input).ok_or_else(|| {
            ApiError::invalid(format!("build context {context}: the client has not sent the input {input}"))
        })?;
        let image_id = job.wait_for_image().await.map_err(|error| {
            ApiError::new(error.status, format!("build context {context}: {}", error.message))
        })?;
        request.image_contexts.insert(context, image_id);
    }
    let mut files = ClientFiles { engine, client, progress, excluded: Vec::new() };
    // If the context is an archive, the node reads the Dockerfile and `.dockerignore` from it.
    let has_upload = upload.is_some();
    if let BuildSource::Directories { context, dockerfile } = &source
        && !has_upload
    {
        request.dockerfile_text =
            Some(files.load_dockerfile(context, dockerfile, &request.dockerfile).await?);
    }
    request.names = output.names().to_vec();
    request.output = output.on_node().into();
    request.cache_to = cache.image;
    request.cache_min = cache.is_minimal;
    // The node asks for credentials, secrets and SSH agents when it needs them.
    request.interactive = true;
    let (sender, mut frames) = match upload {
        Some(body) => {
            let (sender, frames) = start_build(engine, request, &mut []).await?;
            send_body(body, &sender).await?;
            (sender, frames)
        }
        None => files.start_build(request, &source, &contexts).await?,
    };
    let mut steps = NodeSteps::new(progress);
    let built = answer_node(client, &output, &sender, &mut frames, &mut steps).await;
    // Steps that are still running end with the build's error, or successfully if the text is empty.
    steps.end(built.as_ref().err().map_or("", |error| error.message.as_str()));
    let Some(image) = built? else { return Ok(Attributes::new()) };
    // An image that is not pushed has no digest in a registry. Clients get its id instead.
    let mut digest = image.id.clone();
    if let Output::Image { names, push: is_pushed } = &output {
        for name in names {
            engine.events.publish_image("tag", &image.id, name);
        }
        if *is_pushed {
            for name in names {
                digest = push(engine, client, name, progress).await?;
            }
        }
    }
    Ok(describe(&image.id, digest, output.names()))
}

/// Describes an image with the names that BuildKit uses.
fn describe(id: &str, digest: String, names: &[String]) -> Attributes {
    let mut result = Attributes::from([
        (IMAGE_ID_KEY.to_owned(), id.to_owned()),
        ("containerimage.digest".to_owned(), digest),
    ]);
    if !names.is_empty() {
        result.insert("image.name".to_owned(), names.join(","));
    }
    result
}

/// Handles the messages of the node until the build ends: progress, requests for credentials, traffic for SSH
/// agents, and the result for the client. Returns the image, if the node keeps or sends one.
async fn answer_node(
    client: &ClientSession,
    output: &Output,
    sender: &FrameSender,
    frames: &mut FrameReceiver,
    steps: &mut NodeSteps<'_>,
) -> Result<Option<ImageDetails>, ApiError> {
    let mut agents = SshAgents::new(client.clone(), sender.clone());
    let mut image = None;
    let mut export = None;
    loop {
        match frames.next_frame().await? {
            Frame::Image(message) => match message.reply {
                Some(Reply::Build(step)) => steps.update(step),
                Some(Reply::Needs(needs)) => {
                    let answers = grants::collect(client, needs).await?;
                    let mut input = NodeInput::new(sender);
                    input.write(&answers.encode_to_vec()).await;
                    input.finish().await;
                }
                Some(Reply::Agent(data)) => agents.receive(data),
                Some(Reply::Details(details)) => image = Some(details),
                _ => {}
            },
            Frame::Output(part) => {
                let as_directory = *output == Output::Directory;
                // The transfer to the client starts with the first part of the result.
                export.get_or_insert_with(|| Export::start(client, as_directory)).write(part).await;
            }
            Frame::Ended(_) => break,
            _ => {}
        }
    }
    match (output, export) {
        (_, Some(export)) => export.finish().await?,
        (Output::Directory | Output::Files | Output::Archive { .. }, None) => {
            return Err(ApiError::internal("the node has not sent the result: update its agent"));
        }
        (Output::Image { .. }, None) if image.is_none() => {
            return Err(ApiError::internal("the node has not described the image"));
        }
        (Output::Image { .. } | Output::Cache, None) => {}
    }
    Ok(image)
}

/// Files of the client.
struct ClientFiles<'a> {
    engine: &'a Engine,
    client: &'a ClientSession,
    progress: &'a Progress,
    /// Patterns of files that are not part of the main context.
    excluded: Vec<String>,
}

impl ClientFiles<'_> {
    /// Returns the session that offers a directory. It can differ from the build's own session.
    async fn client_of(&self, directory: &Directory) -> Result<ClientSession, ApiError> {
        match &directory.session {
            Some(session) => self.engine.buildkit.sessions.client(session).await,
            None => Ok(self.client.clone()),
        }
    }

    /// Returns the text of the Dockerfile `name` in `directory`. Also sets `self.excluded` to the patterns of
    /// the `.dockerignore` file that applies to `context`.
    async fn load_dockerfile(
        &mut self,
        context: &Directory,
        directory: &Directory,
        name: &str,
    ) -> Result<String, ApiError> {
        // A Dockerfile can have a `.dockerignore` file of its own, which replaces the ignore file of the
        // context.
        let ignore_name = format!("{name}{IGNORE_FILE}");
        let mut names = vec![name.to_owned()];
        // As in BuildKit, the default name may also be in lower case.
        if name == "Dockerfile" {
            names.push("dockerfile".to_owned());
        }
        let loading = async {
            // Fetch both files in one transfer. `texts` has one entry for the Dockerfile and one for its
            // ignore file.
            let only = [names.clone(), vec![ignore_name.clone()]].concat();
            let selection = Selection { directory: &directory.name, only: &only, ..Selection::default() };
            let transfer = Transfer::start(&self.client_of(directory).await?, &selection).await?;
            let mut texts = transfer.read_texts(&[&names, &[ignore_name]], MAX_TEXT_BYTES).await?.into_iter();
            let text = texts.next().flatten().ok_or_else(|| {
                ApiError::invalid(format!(
                    "failed to read dockerfile: open {name}: no such file or directory"
                ))
            })?;
            Ok((text, texts.next().flatten()))
        };
        let step = format!("[internal] load build definition from {name}");
        let (text, dockerfile_ignore) = self.progress.run(&step, loading).await?;
        self.excluded = match dockerfile_ignore {
            Some(patterns) => parse_ignore_file(&patterns),
            None => {
                self.progress.run("[internal] load .dockerignore", self.load_ignore_file(context)).await?
            }
        };
        Ok(text)
    }

    /// Returns the patterns of the `.dockerignore` file in a directory.
    async fn load_ignore_file(&self, directory: &Directory) -> Result<Vec<String>, ApiError> {
        let only = [IGNORE_FILE.to_owned()];
        let selection = Selection { directory: &directory.name, only: &only, ..Selection::default() };
        let transfer = Transfer::start(&self.client_of(directory).await?, &selection).await?;
        let text = transfer.read_texts(&[&only], MAX_TEXT_BYTES).await?.pop().flatten();
        Ok(parse_ignore_file(&text.unwrap_or_default()))
    }

    /// Starts the build on a node, and sends the main context and the additional ones.
    async fn start_build(
        &self,
        request: BuildImage,
        source: &BuildSource,
        contexts: &[Directory],
    ) -> Result<(FrameSender, FrameReceiver), ApiError> {
        let step = self.progress.start("[internal] load build context");
        let mut counts = FileCounts::default();
        let started = self.send_contexts(request, source, contexts, &mut counts).await;
        let FileCounts { transferred, unchanged } = counts;
        if unchanged > 0 {
            step.add_output(format!("files: {transferred} transferred, {unchanged} unchanged\n").into());
        }
        step.end(started.as_ref().err().map_or("", |error| error.message.as_str()));
        started
    }

    async fn send_contexts(
        &self,
        mut request: BuildImage,
        source: &BuildSource,
        contexts: &[Directory],
        counts: &mut FileCounts,
    ) -> Result<(FrameSender, FrameReceiver), ApiError> {
        let mut directories = Vec::new();
        if let BuildSource::Directories { context, .. } = source {
            directories.push(self.list_directory(context, &self.excluded, &request).await?);
        }
        for context in contexts {
            let excluded = self.load_ignore_file(context).await?;
            directories.push(self.list_directory(context, &excluded, &request).await?);
        }
        request.plain_archives = true;
        let (sender, frames) = start_build(self.engine, request, &mut directories).await?;
        if let BuildSource::Archive(path) = source {
            send_archive(self.client, path, &sender).await?;
        }
        for directory in directories {
            directory.send(&sender, &self.engine.digests, counts).await?;
        }
        Ok((sender, frames))
    }

    async fn list_directory(
        &self,
        directory: &Directory,
        excluded: &[String],
        request: &BuildImage,
    ) -> Result<ListedDirectory, ApiError> {
        let client = self.client_of(directory).await?;
        let selection = Selection { directory: &directory.name, excluded, ..Selection::default() };
        let transfer = Transfer::start(&client, &selection).await?;
        let key = client.shared_key.map(|shared_key| DirectoryKey {
            shared_key,
            name: directory.name.clone(),
            repositories: list_repositories(&request.names),
        });
        Ok(ListedDirectory::new(transfer, key, &self.engine.digests, request.no_cache))
    }
}

/// Returns the names of images without their tags.
fn list_repositories(names: &[String]) -> BTreeSet<String> {
    let remove_tag = |name: &String| match name.rsplit_once(':') {
        // A colon before a slash belongs to the port of a registry.
        Some((repository, tag)) if !tag.contains('/') => repository.to_owned(),
        _ => name.clone(),
    };
    names.iter().map(remove_tag).collect()
}

/// Sends an archive that the client reads from its standard input.
async fn send_archive(client: &ClientSession, path: &str, node: &FrameSender) -> Result<(), ApiError> {
    let path = AsciiMetadataValue::try_from(format!("/{path}"))
        .map_err(|_| ApiError::invalid("the path of the uploaded build context is invalid"))?;
    // Only the client sends data in this call.
    let mut request = Request::new(futures::stream::pending::<BytesMessage>());
    request.metadata_mut().insert("urlpath", path);
    let mut service = UploadClient::with_origin(client.clone(), origin());
    let mut parts = service.pull(request).await?.into_inner();
    let mut input = NodeInput::new(node);
    while let Some(part) = parts.message().await? {
        input.write(&part.data).await;
    }
    input.finish().await;
    Ok(())
}

/// Sends an archive from the body of a request.
async fn send_body(body: Body, node: &FrameSender) -> Result<(), ApiError> {
    let mut parts = body.into_data_stream();
    let mut input = NodeInput::new(node);
    while let Some(part) = parts.next().await {
        let part = part.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
        input.write(&part).await;
    }
    input.finish().await;
    Ok(())
}
