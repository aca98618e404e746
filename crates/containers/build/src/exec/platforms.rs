//! Entry point of a build. It imports the caches of `--cache-from`, builds one image for each platform
//! concurrently, combines several images into an index, and exports the cache for `--cache-to`. The finished
//! image can then be pushed.

use std::collections::BTreeMap;
use std::sync::Arc;

use wharf_image::formats::config::{ConfigFile, RootFs};
use wharf_image::formats::manifest::Descriptor;
use wharf_image::{Credentials, Digest, ImageName, ImageRecord, Pins, RegistryImage, Transfer};

use super::cache::Record;
use super::remote::{self, CacheExport, RemoteRecords};
use super::{BuildError, BuildSpec, Builder, BuiltImage, MAX_STORED_CONTEXT_SIZE, job, rfc3339};
use crate::events::{Event, EventHandler};
use crate::graph::BuildGraph;

/// Image for one platform.
struct PlatformImage {
    image: Arc<ImageRecord>,
    /// Layers of the base image, which may not be stored locally, with the image that contains them.
    remote_blobs: Vec<(ImageName, Descriptor)>,
    /// Results of the steps by cache key.
    records: BTreeMap<Digest, Record>,
}

/// Values that the builds for all platforms share.
struct SharedValues {
    /// Protection of the images' content from garbage collection.
    pins: Pins,
    /// Build caches in registries.
    remote: RemoteRecords,
    /// Set if the images become part of an index.
    in_index: bool,
}

impl Builder {
    /// Builds an image and stores it under its name. `spec` contains the graph of stages for the first
    /// platform, and `other_platforms` the graph for each further platform. With several platforms, the
    /// result is an index of images. Dropping the future cancels the build.
    ///
    /// # Errors
    /// Returns the first error. The builds for other platforms are stopped.
    pub async fn build_platforms(
        &self,
        spec: BuildSpec,
        other_platforms: Vec<BuildGraph>,
        events: Arc<dyn EventHandler>,
    ) -> Result<BuiltImage, BuildError> {
        for note in &spec.graph.notes {
            events.handle_event(Event::Note(note.clone()));
        }
        let images = &self.images;
        let pins = images.new_pins();
        let remote = self.read_remote_caches(&spec, &*events, &pins).await;
        let shared = SharedValues { pins: pins.clone(), remote, in_index: !other_platforms.is_empty() };
        let name = spec.name.clone();
        let cache_to = spec.cache_to.clone();
        let credentials = spec.credentials.clone();
        let platform_count = other_platforms.len() as u32 + 1;
        let other_specs: Vec<BuildSpec> =
            other_platforms.into_iter().map(|graph| BuildSpec { graph, ..spec.clone() }).collect();
        let builds = std::iter::once(spec).chain(other_specs).zip(0..).map(|(spec, position)| {
            let platform = spec.graph.globals.get("TARGETPLATFORM").cloned().unwrap_or_default();
            // With several platforms, the events of each are marked with its name.
            let platform_events: Arc<dyn EventHandler> = match platform_count {
                1 => events.clone(),
                count => Arc::new(PlatformEvents { platform, position, count, events: events.clone() }),
            };
            self.build_platform(spec, platform_events, &shared)
        });
        let platform_images = futures::future::try_join_all(builds).await?;
        let images_by_platform: Vec<Arc<ImageRecord>> =
            platform_images.iter().map(|built| built.image.clone()).collect();
        // `target` is what the name refers to: the manifest of the only image, or a new index of all images.
        let (image, target) = match images_by_platform.as_slice() {
            [image] => (image.clone(), image.manifest.clone()),
            several => images.create_index(several, &name, &pins).await?,
        };
        let mut built_image =
            BuiltImage { image, target, layers: Vec::new(), remote_blobs: Vec::new(), credentials, pins };
        let mut step_records = BTreeMap::new();
        for platform_image in platform_images {
            built_image.layers.extend(platform_image.image.layers.iter().cloned());
            built_image.remote_blobs.extend(platform_image.remote_blobs);
            step_records.extend(platform_image.records);
        }
        if let Some(export) = &cache_to {
            self.export_cache(export, step_records, &built_image).await?;
            events.handle_event(Event::Note(format!("cache exported to {}", export.name)));
        }
        // Shrinks the store of context files in the background. The build does not wait for that.
        let files = self.inner.files.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = files.remove_least_recently_used(MAX_STORED_CONTEXT_SIZE) {
                tracing::warn!(%error, "cannot remove old context files");
            }
        });
        Ok(built_image)
    }

    /// Uploads the results of the steps for `--cache-to`.
    async fn export_cache(
        &self,
        export: &CacheExport,
        step_records: BTreeMap<Digest, Record>,
        built: &BuiltImage,
    ) -> Result<(), BuildError> {
        let records = export.mode.select(step_records, &built.layers);
        let exported =
            remote::write_cache(&self.images, &export.name, &records, &built.credentials, &built.pins).await;
        exported
            .map_err(|cause| BuildError::Cache { name: export.name.familiar(), cause: format!("{cause:#}") })
    }

    /// Runs the stages for one platform, and stores the resulting image.
    async fn build_platform(
        &self,
        spec: BuildSpec,
        events: Arc<dyn EventHandler>,
        shared: &SharedValues,
    ) -> Result<PlatformImage, BuildError> {
        let images = &self.inner.images;
        let pins = &shared.pins;
        let job = job::Job::new(self, spec, events, pins.clone(), shared.remote.clone());
        let stage_result = job.run().await?;
        let spec = job.spec();
        let created = match (spec.epoch, &stage_result.created) {
            (Some(epoch), _) => rfc3339(epoch),
            // The image has the creation time of its last layer, so it does not change if all steps were
            // cached.
            (None, Some(created)) => created.clone(),
            (None, None) => spec.created.clone(),
        };
        let mut config = stage_result.config.clone();
        config.labels.extend(spec.labels.clone());
        let platform = &spec.graph.stages[spec.graph.target].platform;
        let file = ConfigFile {
            parent: None,
            created: Some(created),
            author: stage_result.author.clone(),
            architecture: platform.architecture.clone(),
            os: platform.os.clone(),
            variant: platform.variant.clone(),
            config,
            rootfs: RootFs {
                kind: "layers".to_owned(),
                diff_ids: stage_result.layers.iter().map(|layer| layer.diff_id).collect(),
            },
            history: stage_result.history.clone(),
        };
        let layers = stage_result.layers.iter().map(|layer| layer.blob.clone()).collect();
        // The image for one of several platforms is not stored under the name, which will refer to the index.
        let image = if shared.in_index {
            images.create_platform_image(file, layers, &spec.name, pins).await?
        } else {
            images.create_image(file, layers, &spec.name, pins).await?
        };
        Ok(PlatformImage { image, remote_blobs: stage_result.remote_blobs.clone(), records: job.records() })
    }

    /// Uploads an image that was built, with all its platforms, as `name`.
    ///
    /// # Errors
    /// If the registry returns an error or is unreachable.
    pub async fn push(
        &self,
        built: &BuiltImage,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<(), BuildError> {
        self.fetch_missing_blobs(built).await?;
        let images = &self.images;
        let credentials = images.push_client().credentials_or_stored(credentials, name).await;
        // `None`: no progress is reported, because the caller shows only the start of the upload.
        let transfer =
            Transfer::new(images.push_client().clone(), images.content().clone(), /* progress */ None);
        let to = RegistryImage { name, credentials: credentials.as_ref() };
        let pushed = transfer.upload(&built.target, to).await;
        pushed.map(drop).map_err(|e| BuildError::Push { name: name.to_string(), cause: e.to_string() })
    }
}

/// Passes on the events of the build for one platform. It adds the platform to names and notes, and renumbers
/// the steps so that they do not collide with the steps of other platforms.
struct PlatformEvents {
    platform: String,
    /// Position of the platform, counted from 0.
    position: u32,
    /// Number of platforms.
    count: u32,
    events: Arc<dyn EventHandler>,
}

impl EventHandler for PlatformEvents {
    fn handle_event(&self, event: Event) {
        // Steps are counted from 1. With two platforms, one gets the odd numbers, and the other platform the
        // even numbers.
        let number = |step: u32| (step - 1) * self.count + self.position + 1;
        self.events.handle_event(match event {
            Event::Started { step, name, work } => {
                // `[build 2/5] RUN make` becomes `[linux/arm64 build 2/5] RUN make`, and `pull alpine`
                // becomes `pull alpine for linux/arm64`.
                let name = match name.strip_prefix('[') {
                    Some(rest) => format!("[{} {rest}", self.platform),
                    None => format!("{name} for {}", self.platform),
                };
                Event::Started { step: number(step), name, work }
            }
            Event::Log { step, bytes } => Event::Log { step: number(step), bytes },
            Event::Done { step, cached, millis } => Event::Done { step: number(step), cached, millis },
            Event::Failed { step, message } => Event::Failed { step: number(step), message },
            Event::Note(note) => Event::Note(format!("{}: {note}", self.platform)),
        });
    }
}
