//! Builds one stage of a Dockerfile: starts from its base, and executes its instructions in order.
//!
//! An instruction that can change files (`RUN`, `COPY`, `ADD`, `WORKDIR`) is a step. Each step computes cache
//! keys and calls [`StageBuild::run_cached`], which returns the cached layer, or executes the step in a
//! temporary root file system and turns the changes into a layer. A record is the cache entry of a step.
//!
//! Layers are identified by chain IDs, as in the OCI image spec: the digest of a layer together with all
//! layers below it.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use tokio::sync::Mutex;
use wharf_files::run_blocking;
use wharf_image::formats::config::{History, next_chain_id};
use wharf_image::registry::RegistryError;
use wharf_image::{CreatedLayer, Digest, ImageName, PullError};

use super::cache::Record;
use super::copy_step;
use super::error::BuildError;
use super::job::{BuildState, RunningStep, StageFuture, StageResult};
use super::owners::resolve_user_or_root;
use super::temporary_rootfs::TemporaryRootFs;
use super::{StepWork, rfc3339, run_step};
use crate::copy::root::TargetRoot;
use crate::dockerfile::{DockerfileError, LocatedInstruction};
use crate::graph::evaluate::{Evaluation, Step};
use crate::graph::{Base, Origin};
use crate::keys::CacheKey;
use crate::tree::FileTree;

/// Stage that is being built.
pub(super) struct StageBuild {
    pub state: Arc<BuildState>,
    /// Number of the stage.
    pub index: usize,
    /// Earlier stages, by number.
    earlier_stages: Vec<StageFuture>,
    /// Result of the instructions so far.
    pub stage_result: StageResult,
    /// Chain IDs of the layers of images that files were copied from, by image name.
    pulled_images: Mutex<BTreeMap<String, Vec<Digest>>>,
}

/// Dependency of a step on the earlier layers of its stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlierLayers {
    Used,
    /// The step has the same result on top of any layers, as with `COPY --link`.
    Ignored,
}

/// Result of a step.
pub(super) struct StepResult {
    layer: Option<CreatedLayer>,
    cached: bool,
    /// Creation time in the format of RFC 3339.
    created: String,
}

/// Converts the error of the instruction in `line`. Keeps the exit code of a failed command, and marks the
/// error as transient if a registry was unreachable or has limited the rate.
fn describe_failure(line: usize, error: &anyhow::Error) -> DockerfileError {
    let exit_code = error.downcast_ref::<run_step::CommandFailed>().map(|failed| failed.0);
    let registry_error = match error.downcast_ref::<PullError>() {
        Some(PullError::Registry(cause)) => Some(cause),
        Some(PullError::Undelivered { registry, .. }) => Some(&**registry),
        _ => error.downcast_ref::<RegistryError>(),
    };
    let is_transient = registry_error.is_some_and(RegistryError::is_transient);
    DockerfileError { exit_code, is_transient, ..DockerfileError::new(line, error) }
}

/// Builds stage `index`. `earlier_stages` are the stages before it.
pub(super) async fn build_stage(
    state: Arc<BuildState>,
    index: usize,
    earlier_stages: Vec<StageFuture>,
) -> Result<StageResult, BuildError> {
    let graph = &state.spec.graph;
    let resolved = &graph.stages[index];
    let stage_result = match &resolved.base {
        Base::Scratch => StageResult::default(),
        Base::Stage(stage) => (*earlier_stages[*stage].clone().await?).clone(),
        Base::Image(name) => state
            .pull(name, &resolved.platform)
            .await
            .map_err(|error| describe_failure(resolved.line, &error))?,
    };
    // The evaluation replaces variables in each instruction, tracks the image's config, and says what the
    // instruction does.
    let mut evaluation =
        Evaluation::new(graph, index, stage_result.config.clone()).with_args(stage_result.args.clone());
    let mut stage = StageBuild {
        state: state.clone(),
        index,
        earlier_stages,
        stage_result,
        pulled_images: Mutex::default(),
    };
    // The triggers (`ONBUILD`) of the base image come first.
    let mut instructions = evaluation.take_triggers()?;
    instructions.extend(resolved.instructions.iter().cloned());
    for (position, located) in instructions.iter().enumerate() {
        let step = evaluation.apply(located)?;
        // Instructions such as `ENV` only change the config, which `evaluation` has done already.
        if step == Step::Config {
            let empty_layer = true;
            stage.add_history(located, empty_layer);
            continue;
        }
        // The text is part of the name that users see, so it is shortened.
        let text: String = located.text.chars().take(300).collect();
        let name = format!("[{} {}/{}] {text}", resolved.label, position + 1, instructions.len());
        let remaining = instructions.len() - position - 1;
        let running = state.start_step(name, StepWork::Instruction { stage: index, remaining });
        let step_result = match &step {
            Step::Workdir(path) => stage.create_workdir(path, &evaluation.config.user).await,
            Step::Run(run) => run_step::execute_run(&stage, run, &running).await,
            Step::Copy(copy) => copy_step::execute_copy(&stage, copy).await,
            // Already handled above.
            Step::Config => continue,
        };
        stage.add_result(located, &running, step_result)?;
    }
    stage.stage_result.args = evaluation.args().clone();
    stage.stage_result.config = evaluation.config;
    if evaluation.author.is_some() {
        stage.stage_result.author = evaluation.author;
    }
    Ok(stage.stage_result)
}

impl StageBuild {
    /// Reports the end of a step to the user. If it has succeeded, adds its layer and its history entry to
    /// the stage.
    fn add_result(
        &mut self,
        located: &LocatedInstruction,
        running: &RunningStep,
        step_result: Result<StepResult>,
    ) -> Result<(), BuildError> {
        let step_result = match step_result {
            Ok(step_result) => step_result,
            Err(error) => {
                let failure = describe_failure(located.line, &error);
                self.state.fail_step(running, &failure.message);
                return Err(failure.into());
            }
        };
        self.state.finish_step(running, step_result.cached);
        let empty_layer = step_result.layer.is_none();
        if let Some(layer) = step_result.layer {
            self.stage_result.chain_ids.push(next_chain_id(&self.stage_result.chain_ids, layer.diff_id));
            self.stage_result.layers.push(layer);
            self.stage_result.created = Some(step_result.created);
        }
        self.add_history(located, empty_layer);
        Ok(())
    }

    /// Adds an instruction to the history of the image. `empty_layer` is set if it has created no layer.
    fn add_history(&mut self, located: &LocatedInstruction, empty_layer: bool) {
        self.stage_result.history.push(History {
            created: self.stage_result.created.clone(),
            created_by: Some(located.text.clone()),
            comment: Some("wharf".to_owned()),
            empty_layer,
        });
    }

    /// Creates a cache key for a kind of step. It includes the earlier layers if the step uses them.
    pub(super) fn new_key(&self, kind: &str, earlier_layers: EarlierLayers) -> CacheKey {
        let mut key = CacheKey::new(kind);
        // The epoch (`SOURCE_DATE_EPOCH`) limits the timestamps in the layer, so it affects the result.
        // `u64::MAX` stands for no epoch.
        key.add_number(self.state.spec.epoch.map_or(u64::MAX, |epoch| epoch as u64));
        key.add_digests(self.layers_below(earlier_layers));
        key
    }

    /// Returns the chain IDs of the layers that a step runs on.
    fn layers_below(&self, earlier_layers: EarlierLayers) -> &[Digest] {
        match earlier_layers {
            EarlierLayers::Used => &self.stage_result.chain_ids,
            EarlierLayers::Ignored => &[],
        }
    }

    /// Returns the chain IDs of the layers to copy from, or `None` for a build context. Waits for an earlier
    /// stage, or pulls an image on its first use.
    pub(super) async fn find_source_layers(&self, origin: &Origin) -> Result<Option<Vec<Digest>>> {
        match origin {
            Origin::Context(_) => Ok(None),
            Origin::Stage(stage) => {
                let stage_result = self.earlier_stages[*stage].clone().await;
                Ok(Some(stage_result?.chain_ids.clone()))
            }
            Origin::Image(name) => {
                let mut pulled_images = self.pulled_images.lock().await;
                if let Some(chain_ids) = pulled_images.get(name) {
                    return Ok(Some(chain_ids.clone()));
                }
                let platform = &self.state.spec.graph.stages[self.index].platform;
                let chain_ids = self.state.pull(name, platform).await?.chain_ids;
                pulled_images.insert(name.clone(), chain_ids.clone());
                Ok(Some(chain_ids))
            }
        }
    }

    /// Returns the cached result for a key, if it exists and its layer is available. Looks in this node's
    /// cache first, and then in the caches that were imported from registries.
    pub(super) async fn find_cached(&self, key: &Digest) -> Option<StepResult> {
        let inner = &self.state.inner;
        if self.state.spec.no_cache {
            return None;
        }
        let stored_key = self.state.spec.apply_cache_scope(key);
        if let Some(record) = inner.cache.get(&stored_key) {
            if let Some(step_result) = self.restore_record(key, &record, /* from */ None).await {
                return Some(step_result);
            }
            // The record's layer is no longer available.
            inner.cache.remove(&stored_key);
        }
        let (record, name) = self.state.remote_records.get(key)?;
        self.restore_record(key, record, Some(name)).await
    }

    /// Unpacks the layer of a record on top of the stage's layers, and returns the record's result. Returns
    /// `None` if the layer is not available. For a record from a registry, `from` is the cache image from
    /// which the layer is downloaded.
    async fn restore_record(
        &self,
        key: &Digest,
        record: &Record,
        from: Option<&ImageName>,
    ) -> Option<StepResult> {
        let images = &self.state.images;
        let pins = &self.state.pins;
        let layer = record.layer();
        if let Some(layer) = &layer {
            // Garbage collection keeps pinned content while the build or its result is in use.
            pins.add([layer.blob.digest]);
            let from = from.map(|name| (name, self.state.spec.credentials.get(name.registry())));
            let ensured = images.ensure_layer(layer, &self.stage_result.chain_ids, from, pins).await;
            // The unpacked layer is not enough: the compressed blob must exist too, because it is needed to
            // push the image.
            if ensured.is_err() || !images.content().contains(&layer.blob.digest) {
                return None;
            }
        }
        // `records` is what `--cache-to` exports, and that has to include the steps that were cached.
        self.state.records.lock().insert(*key, record.clone());
        Some(StepResult { layer, cached: true, created: record.created.clone() })
    }

    /// Returns the cached result of the first known key. If there is none, calls `execute` with a new root
    /// file system, and stores the result under all keys. The root file system contains the earlier layers if
    /// the step uses them, and is empty otherwise.
    pub(super) async fn run_cached<F>(
        &self,
        keys: &[Digest],
        earlier_layers: EarlierLayers,
        execute: impl FnOnce(PathBuf) -> F,
    ) -> Result<StepResult>
    where
        F: Future<Output = Result<()>>,
    {
        let inner = &self.state.inner;
        let last = keys.last().context("the step has no cache key")?;
        // The lock makes equal steps of parallel builds run only once. It uses the last key, which callers
        // compute from the step's actual input, so equal steps always share it. Their other keys can differ,
        // for example if equal files come from different layers.
        let _lock = inner.step_locks.lock(self.state.spec.apply_cache_scope(last).to_string()).await;
        for key in keys {
            if let Some(step_result) = self.find_cached(key).await {
                // From now on, the other keys find this result too.
                self.store_record(keys, &step_result);
                return Ok(step_result);
            }
        }
        let below = self.layers_below(earlier_layers).to_vec();
        let mounted = TemporaryRootFs::mount(&inner.images, below).await?;
        execute(mounted.rootfs.clone()).await?;
        let epoch = self.state.spec.epoch;
        let pins = &self.state.pins;
        // The temporary root file system becomes the unpacked form of the layer, so `keep` prevents its
        // removal.
        let layer = inner.images.convert_to_layer(&mounted.key, epoch, pins).await?;
        mounted.keep();
        // The layer was created without the earlier layers. It is also unpacked on top of them, for the next
        // step.
        if earlier_layers == EarlierLayers::Ignored
            && let Some(layer) = &layer
        {
            // `None`: the layer is stored on this node, so there is no registry to download it from.
            inner.images.ensure_layer(layer, &self.stage_result.chain_ids, /* from */ None, pins).await?;
        }
        let created = epoch.map_or_else(|| self.state.spec.created.clone(), rfc3339);
        let step_result = StepResult { layer, cached: false, created };
        self.store_record(keys, &step_result);
        Ok(step_result)
    }

    /// Stores a result under all keys, in this node's cache and in the records that `--cache-to` exports.
    fn store_record(&self, keys: &[Digest], step_result: &StepResult) {
        let record = Record::new(step_result.layer.as_ref(), &step_result.created);
        for key in keys {
            self.state.records.lock().insert(*key, record.clone());
            let stored_key = self.state.spec.apply_cache_scope(key);
            if let Err(error) = self.state.inner.cache.insert(stored_key, record.clone()) {
                tracing::warn!(%error, "cannot store the result of a step in the build cache");
            }
        }
    }

    /// Creates a directory and its parents, which belong to `user`. Existing directories keep their owner.
    async fn create_workdir(&self, path: &str, user: &str) -> Result<StepResult> {
        let mut key = self.new_key("workdir", EarlierLayers::Used);
        key.add_text(path);
        if !user.is_empty() {
            key.add_text("owner").add_text(user);
        }
        let path = path.to_owned();
        let user = user.to_owned();
        self.run_cached(&[key.finish()], EarlierLayers::Used, |rootfs| async move {
            run_blocking(move || {
                let owner = resolve_user_or_root(&user, &FileTree::Directory(rootfs.clone()));
                let created =
                    TargetRoot::open(&rootfs).and_then(|root| root.create_directories(&path, Some(owner)));
                created.map(drop).with_context(|| path.clone())
            })
            .await
        })
        .await
    }
}
