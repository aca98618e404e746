//! Builds images for `docker build`. The steps are:
//!
//! 1. Receive each build context as a tar archive, which can refer to stored contents (`context`).
//! 2. Create the build graph, and resolve the names of its images (`resolve`).
//! 3. Ask an interactive client for the credentials, secrets and SSH agents that the build needs (`grants`).
//!    Clients of BuildKit are interactive; clients of Docker's classic builder are not.
//! 4. Run the build and send its progress.
//! 5. Store the image, or send it to the client (`output`).

mod context;
mod grants;
mod output;
mod resolve;

use std::collections::BTreeMap;

use jiff::Timestamp;
use tonic::Code;
use wharf_build::context::ContextManifest;
use wharf_build::dockerfile::RunNetwork;
use wharf_build::exec::{BuildError, BuildSpec, CacheExport, CacheMode, CommandSettings, Event, StepWork};
use wharf_build::graph::BuildGraph;
use wharf_build::ssh::node::SshAgents;
use wharf_build::wire::Message;
use wharf_image::ImageName;
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::{BuildAnswers, BuildImage, BuildProgress, client_frame};

use super::super::build_progress::{BuildClient, run_build};
use super::super::frames::ClientFrames;
use super::{Action, to_credentials};
use crate::images::{ImageResult, UserImageError, create_temporary_name};
use resolve::ResolvedBuild;

impl Action<'_> {
    /// Builds an image, and stores it with its names or sends it to the client.
    pub(super) async fn build(&self, request: BuildImage, client: &mut ClientFrames) -> ImageResult {
        let names = parse_names(&request.names)?;
        let stored = self.answer_offer(&request, client).await?;
        let context = self
            .receive_context(&request, request.dockerfile_text.as_deref(), stored.clone(), client)
            .await?;
        let mut contexts = BTreeMap::new();
        for name in &request.contexts {
            // Only the main context has a Dockerfile. Passing an empty one keeps `receive_context` from
            // looking for it in the archive.
            let additional = self.receive_context(&request, Some(""), stored.clone(), client).await?;
            contexts.insert(name.clone(), additional.files);
        }
        let ResolvedBuild { graph, remote_images, instructions } =
            self.create_graph(&request, &context.dockerfile).await?;
        let answers = if request.interactive {
            // The registries of the build's images and of its remote caches may need credentials.
            let caches = request.cache_from.iter().chain([&request.cache_to]).filter(|name| !name.is_empty());
            self.ask_client(grants::find_needs(&graph, remote_images.iter().chain(caches)), client).await?
        } else {
            // Docker's classic builder shows the instructions as the steps of the build.
            self.reply(Reply::Instructions(instructions)).await;
            BuildAnswers::default()
        };
        let output = request.output();
        let epoch = request.epoch;
        let is_interactive = request.interactive;
        let (ssh, messages) = SshAgents::new(answers.agents.clone());
        let spec = create_build_spec(request, answers, graph, context.files)?;
        let spec = BuildSpec { contexts, ssh, limits: self.limits.for_build(), ..spec };
        // Only an interactive client sends frames during the build.
        let mut client = DockerClient { action: self, frames: is_interactive.then_some(client) };
        let built = run_build(self.builder, spec, Vec::new(), messages, &mut client).await?;
        self.deliver(&built, &names, output, epoch).await
    }

    /// Sends an event of the build to the client. Interactive clients learn how each step has ended, others
    /// only that the result of a step came from the cache.
    async fn report_event(&self, event: Event, is_interactive: bool) {
        let progress = match event {
            Event::Started { step, name, work } => {
                let started = BuildProgress { step, text: name, ..BuildProgress::default() };
                match work {
                    Some(StepWork::Pull(pulled_image)) => BuildProgress { pulled_image, ..started },
                    Some(StepWork::Instruction { stage, remaining }) => {
                        BuildProgress { stage: Some(stage as u32), remaining: remaining as u32, ..started }
                    }
                    None => started,
                }
            }
            Event::Log { step, bytes } => {
                BuildProgress { step, output: bytes.into(), ..BuildProgress::default() }
            }
            Event::Done { step, cached, .. } if cached || is_interactive => {
                BuildProgress { step, cached, ended: is_interactive, ..BuildProgress::default() }
            }
            Event::Failed { step, message } if is_interactive => {
                BuildProgress { step, ended: true, error: message, ..BuildProgress::default() }
            }
            Event::Note(text) => BuildProgress { text, ..BuildProgress::default() },
            // The classic builder reports neither. After a failure, its client gets the error of the whole
            // build.
            Event::Done { .. } | Event::Failed { .. } => return,
        };
        self.reply(Reply::Build(progress)).await;
    }
}

/// Client of a running build.
struct DockerClient<'a> {
    action: &'a Action<'a>,
    /// Frames of an interactive client. Other clients send nothing during the build.
    frames: Option<&'a mut ClientFrames>,
}

impl BuildClient for DockerClient<'_> {
    type Error = UserImageError;

    async fn send(&mut self, message: Message) -> ImageResult<()> {
        if let Message::Event(event) = message {
            self.action.report_event(event, self.frames.is_some()).await;
        } else if let Some(data) = grants::to_agent_data(message) {
            self.action.reply(Reply::Agent(data)).await;
        }
        Ok(())
    }

    async fn receive(&mut self) -> ImageResult<Message> {
        let Some(frames) = &mut self.frames else { return std::future::pending().await };
        loop {
            match frames.next().await.map_err(UserImageError::invalid)? {
                Some(client_frame::Frame::Input(data)) => return grants::from_agent_data(data),
                Some(_) => {}
                None => return Err(UserImageError::new(Code::Cancelled, "the client has disconnected")),
            }
        }
    }

    fn convert_error(error: BuildError) -> UserImageError {
        match error {
            BuildError::Dockerfile(error) => {
                UserImageError { exit_code: error.exit_code, ..UserImageError::invalid(error) }
            }
            error => UserImageError::internal(error),
        }
    }
}

fn parse_names(texts: &[String]) -> ImageResult<Vec<ImageName>> {
    Ok(texts.iter().map(|name| name.parse()).collect::<Result<_, _>>()?)
}

/// Creates the spec for the builder from the request and the answers of the client.
fn create_build_spec(
    request: BuildImage,
    answers: BuildAnswers,
    graph: BuildGraph,
    context: ContextManifest,
) -> ImageResult<BuildSpec> {
    let network = match request.network.as_str() {
        "" => RunNetwork::Default,
        "none" => RunNetwork::None,
        "host" => RunNetwork::Host,
        other => {
            return Err(UserImageError::invalid(format!(
                "network mode {other:?} is not supported by builds"
            )));
        }
    };
    let logins = request.logins.into_iter().chain(answers.logins);
    let credentials = logins.map(|login| (login.registry.clone(), to_credentials(login))).collect();
    let cache_mode = if request.cache_min { CacheMode::Min } else { CacheMode::Max };
    let cache_to = Some(request.cache_to).filter(|name| !name.is_empty());
    let cache_to: Option<ImageName> = cache_to.map(|name| name.parse()).transpose()?;
    Ok(BuildSpec {
        graph,
        context,
        // The caller fills in `contexts`, `ssh` and `limits`.
        contexts: BTreeMap::new(),
        // `deliver` in `output.rs` adds the requested names after the build.
        name: create_temporary_name(),
        labels: request.labels,
        secrets: answers.secrets.into_iter().map(|(id, secret)| (id, secret.into())).collect(),
        ssh: SshAgents::default(),
        command_settings: CommandSettings {
            network,
            allow_host_network: request.allow_host_network,
            hosts: request.extra_hosts.into_iter().map(|host| (host.name, host.address)).collect(),
            shm_size: Some(request.shm_size).filter(|size| *size > 0),
            ulimits: request
                .ulimits
                .into_iter()
                .map(|(name, limit)| (name, (limit.soft, limit.hard)))
                .collect(),
        },
        no_cache: request.no_cache,
        pull: request.pull,
        epoch: request.epoch,
        credentials,
        created: Timestamp::now().to_string(),
        cache_from: parse_names(&request.cache_from)?,
        cache_to: cache_to.map(|name| CacheExport { name, mode: cache_mode }),
        limits: None,
    })
}
