//! Runs the stages of a build for one platform in parallel.
//!
//! Each stage is a shared future, so it runs at most once, however many later stages await its result.
//! [`Job::run`] starts the stages that the target needs. [`BuildState`] is what all stages share: it reports
//! their steps to the user, and pulls their base images.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;
use wharf_image::formats::config::{ConfigFile, History};
use wharf_image::formats::manifest::{Descriptor, MAX_DOCUMENT_SIZE};
use wharf_image::{
    CreatedLayer, Digest, ImageConfig, ImageName, ImageRecord, Images, Pins, Platform, PullOptions,
    PullPolicy,
};

use super::cache::Record;
use super::error::BuildError;
use super::remote::RemoteRecords;
use super::{BuildSpec, Builder, BuilderResources, stage};
use crate::events::{Event, EventHandler, StepWork};
use crate::graph::Origin;
use crate::tree::FileTree;

/// Result of a stage.
#[derive(Debug, Clone, Default)]
pub(super) struct StageResult {
    pub config: ImageConfig,
    /// Author of the image.
    pub author: Option<String>,
    /// Build arguments, which stages based on this one inherit.
    pub args: BTreeMap<String, String>,
    pub history: Vec<History>,
    pub layers: Vec<CreatedLayer>,
    /// OCI chain ID for each layer: a digest that identifies the layer together with all layers below it.
    pub chain_ids: Vec<Digest>,
    /// Creation time of the last layer.
    pub created: Option<String>,
    /// Layers of the base image, which may not be stored locally, with the image that contains them.
    pub remote_blobs: Vec<(ImageName, Descriptor)>,
}

/// Stage that runs when its result is awaited for the first time.
pub(super) type StageFuture = Shared<BoxFuture<'static, Result<Arc<StageResult>, BuildError>>>;

/// State that all stages of a build share.
pub(super) struct BuildState {
    /// Stores and caches that all builds of this node share.
    pub inner: Arc<BuilderResources>,
    /// The same image store as in `inner`, but with only those registry logins that the build's user may use.
    pub images: Images,
    pub spec: BuildSpec,
    pub events: Arc<dyn EventHandler>,
    /// Content that garbage collection must keep while the build or its result is in use.
    pub pins: Pins,
    /// Cached results that were imported from registries with `--cache-from`.
    pub remote_records: RemoteRecords,
    /// Results of this build's steps by cache key, whether created or cached. They are exported for
    /// `--cache-to`.
    pub records: Mutex<BTreeMap<Digest, Record>>,
    /// Number of steps that have started.
    started_steps: AtomicU32,
}

/// Step that has started.
pub(super) struct RunningStep {
    number: u32,
    started: Instant,
}

impl BuildState {
    /// Returns the files of a named context, or of the main context for all other origins.
    pub(super) fn context_files(&self, origin: &Origin) -> FileTree<'_> {
        let named_context = match origin {
            Origin::Context(Some(name)) => self.spec.contexts.get(name),
            _ => None,
        };
        FileTree::Context(named_context.unwrap_or(&self.spec.context), &self.inner.files)
    }

    pub(super) fn start_step(&self, name: String, work: StepWork) -> RunningStep {
        let number = self.started_steps.fetch_add(1, Ordering::Relaxed) + 1;
        self.events.handle_event(Event::Started { step: number, name, work: Some(work) });
        RunningStep { number, started: Instant::now() }
    }

    pub(super) fn finish_step(&self, running: &RunningStep, cached: bool) {
        let millis = u64::try_from(running.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.events.handle_event(Event::Done { step: running.number, cached, millis });
    }

    pub(super) fn fail_step(&self, running: &RunningStep, message: &str) {
        self.events.handle_event(Event::Failed { step: running.number, message: message.to_owned() });
    }

    /// Returns a function that receives a step's output.
    pub(super) fn step_output(&self, running: &RunningStep) -> super::Output {
        let events = self.events.clone();
        let step = running.number;
        Arc::new(move |bytes| events.handle_event(Event::Log { step, bytes: bytes.to_vec() }))
    }

    /// Pulls an image that is used as base or as source of files.
    pub(super) async fn pull(&self, name: &str, platform: &Platform) -> Result<StageResult> {
        let running = self.start_step(format!("pull {name}"), StepWork::Pull(name.to_owned()));
        match self.pull_image(name, platform).await {
            Ok(stage_result) => {
                // `false`: an image that is already stored does not count as a cached step.
                self.finish_step(&running, /* cached */ false);
                Ok(stage_result)
            }
            Err(error) => {
                self.fail_step(&running, &format!("{error:#}"));
                Err(error)
            }
        }
    }

    /// Pulls an image, protects it from garbage collection, and describes it as if it were the result of a
    /// stage.
    async fn pull_image(&self, name: &str, platform: &Platform) -> Result<StageResult> {
        let images = &self.images;
        let image_name: ImageName =
            images.registry().parse_name(name).with_context(|| format!("{name:.200}"))?;
        self.spec.check_image_read(&image_name)?;
        let options = PullOptions {
            policy: if self.spec.pull { PullPolicy::Always } else { PullPolicy::IfMissing },
            credentials: self.spec.credentials.get(image_name.registry()).cloned(),
            ..PullOptions::default()
        };
        let (image_name, image) = if let Err(refusal) = self.spec.check_registry(&image_name) {
            // An image that the node has already needs no request.
            let options = PullOptions { policy: PullPolicy::Never, ..options };
            let image = images.pull(&image_name, platform, &options).await.ok().ok_or(refusal)?;
            (image_name, image)
        } else {
            let image_name = self.choose_stored_name(image_name, platform, &options).await?;
            let image = images.pull(&image_name, platform, &options).await?;
            (image_name, image)
        };
        self.pins.add(image.blobs().chain(image.chain_ids.iter().copied()));
        let content = images.content().clone();
        let digest = image.config_digest;
        let read = tokio::task::spawn_blocking(move || content.read(&digest, MAX_DOCUMENT_SIZE));
        let bytes = read.await??;
        let file = ConfigFile::parse(&bytes).with_context(|| name.to_owned())?;
        let layers = image.layers.iter().zip(&file.rootfs.diff_ids);
        Ok(StageResult {
            config: image.config.clone(),
            author: file.author,
            args: BTreeMap::new(),
            history: file.history.clone(),
            layers: layers
                .map(|(blob, diff_id)| CreatedLayer { blob: blob.clone(), diff_id: *diff_id })
                .collect(),
            chain_ids: image.chain_ids.clone(),
            created: file.created,
            remote_blobs: image.layers.iter().map(|blob| (image_name.clone(), blob.clone())).collect(),
        })
    }

    /// Returns the name under which a base image is pulled and stored on this node.
    ///
    /// Usually that is `name`. But a tag must keep referring to the image that this node's containers use, so
    /// an image for a platform that this node cannot run gets a name with a digest. That digest is taken from
    /// the newest such image that is already stored. Without one, or with `--pull`, the registry is asked.
    async fn choose_stored_name(
        &self,
        name: ImageName,
        platform: &Platform,
        options: &PullOptions,
    ) -> Result<ImageName> {
        if name.digest().is_some() || Platform::host().includes(platform) {
            return Ok(name);
        }
        let images = &self.images;
        let is_suitable = |image: &Arc<ImageRecord>| {
            image.name.without_digest() == name && platform.match_score(&image.platform).is_some()
        };
        let stored = images.list().into_iter().filter(is_suitable).max_by_key(|image| image.stored_at);
        if !self.spec.pull
            && let Some(image) = stored
        {
            return Ok(image.name.clone());
        }
        let digest = images.registry().resolve_digest(&name, options.credentials.as_ref()).await;
        Ok(name.with_digest(digest?))
    }
}

/// Build in progress.
pub(super) struct Job {
    state: Arc<BuildState>,
    stages: Vec<StageFuture>,
}

impl Job {
    pub(super) fn new(
        builder: &Builder,
        spec: BuildSpec,
        events: Arc<dyn EventHandler>,
        pins: Pins,
        remote_records: RemoteRecords,
    ) -> Self {
        let count = spec.graph.stages.len();
        let state = Arc::new(BuildState {
            inner: builder.inner.clone(),
            images: builder.images.clone(),
            spec,
            events,
            pins,
            remote_records,
            records: Mutex::default(),
            started_steps: AtomicU32::new(0),
        });
        let mut stages: Vec<StageFuture> = Vec::with_capacity(count);
        for index in 0..count {
            // Each stage can wait for all stages before it.
            let built = stage::build_stage(state.clone(), index, stages.clone()).map_ok(Arc::new);
            stages.push(built.boxed().shared());
        }
        Job { state, stages }
    }

    pub(super) fn spec(&self) -> &BuildSpec {
        &self.state.spec
    }

    /// Returns the results of steps by cache key.
    pub(super) fn records(&self) -> BTreeMap<Digest, Record> {
        self.state.records.lock().clone()
    }

    /// Builds the required stages in parallel, and returns the result of the target stage.
    pub(super) async fn run(&self) -> Result<Arc<StageResult>, BuildError> {
        let graph = &self.state.spec.graph;
        // Each needed stage gets its own tokio task, so that it starts before a later stage awaits it.
        let mut tasks = Vec::new();
        for index in &graph.needed {
            tasks.push(AbortOnDropHandle::new(tokio::spawn(self.stages[*index].clone())));
        }
        let results = tasks.into_iter().map(|task| async move {
            // Joining fails if the task has panicked or was cancelled.
            task.await.unwrap_or_else(|_| Err(wharf_image::ImagesError::Stopped.into()))
        });
        // After the first error, the other tasks are dropped, which aborts them.
        futures::future::try_join_all(results).await?;
        self.stages[graph.target].clone().await
    }
}
