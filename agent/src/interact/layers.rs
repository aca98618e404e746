//! Files that a task has changed in its root filesystem: as a list (`docker diff`), as an image
//! (`docker commit`), and all files as an archive (`docker export`).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use tonic::Code;
use tonic::codegen::Bytes;
use wharf_build::change_config;
use wharf_build::exec::{Builder, rfc3339};
use wharf_image::formats::config::{ConfigFile, History};
use wharf_image::formats::manifest::MAX_DOCUMENT_SIZE;
use wharf_image::rootfs::file_copy::{FileHandle, MountedContent};
use wharf_image::{
    ChangeKind, ContainerView, CreatedLayer, Credentials, ImageConfig, ImageName, ImageRecord, Images,
    LayerError, Pins, PushOptions, SnapshotKey,
};
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{Changes, Commit, Committed, Ended, FileChange, Refusal, RegistryUser};

use super::frames::FrameSender;
use super::{InteractionResult, TaskHandle, copy, refusal};
use crate::error::format_error;
use crate::images::{UserImages, create_temporary_name};
use crate::spec::CONTAINER_MARK;

/// Approximate size of the paths in one frame, in bytes.
const FRAME_BYTES: usize = 32 << 10;
/// Approximate size of the fields of a `FileChange` other than its path, in bytes.
const CHANGE_OVERHEAD_BYTES: usize = 16;

/// Root filesystem of a task, as changes to its image.
pub(super) struct Layers<'a> {
    task_handle: &'a TaskHandle<'a>,
    /// Key of the task's root filesystem in the image store.
    key: SnapshotKey,
    images: &'a Images,
    /// User ids of the container, and the paths that do not count as changes, such as its mount points.
    view: ContainerView,
}

impl<'a> Layers<'a> {
    /// Mounts the root filesystem if necessary.
    pub(super) async fn open(
        task_handle: &'a TaskHandle<'a>,
        builder: Option<&'a Builder>,
    ) -> Result<Self, Refusal> {
        let builder = builder.ok_or_else(|| refusal(Code::Unimplemented, "this node builds no images"))?;
        let key = task_handle.container_id.parse().map_err(|error| failed(task_handle, error))?;
        let root = copy::open_task_root(task_handle).await?;
        let mut excluded = root.mounts;
        // This file marks the root filesystem as belonging to a container. Wharf has created it, not the
        // user.
        excluded.insert(PathBuf::from(CONTAINER_MARK));
        let view = ContainerView { ids: root.directory.id_maps().clone(), mounts: excluded };
        Ok(Layers { task_handle, key, images: builder.images(), view })
    }

    /// Sends the list of changed files.
    pub(super) async fn diff(&self, sender: &FrameSender) -> InteractionResult {
        let changes = self.images.changes(&self.key, self.view.clone()).await;
        let changes = changes.map_err(|error| failed(self.task_handle, error))?;
        let mut batch = Changes::default();
        let mut size = 0;
        for change in changes {
            let kind = match change.kind {
                ChangeKind::Added => "A",
                ChangeKind::Changed => "C",
                ChangeKind::Deleted => "D",
            };
            let path = std::os::unix::ffi::OsStrExt::as_bytes(change.path.as_os_str());
            let path = Bytes::from([b"/", path].concat());
            size += path.len() + CHANGE_OVERHEAD_BYTES;
            batch.changes.push(FileChange { kind: kind.to_owned(), path });
            if size >= FRAME_BYTES {
                size = 0;
                // A disconnected client is noticed by the caller.
                let _ = sender.send(Frame::Changes(std::mem::take(&mut batch))).await;
            }
        }
        // If the client has disconnected, the caller notices it when it sends the last frame.
        let _ = sender.send(Frame::Changes(batch)).await;
        Ok(Ended::default())
    }

    /// Sends all files as an archive.
    pub(super) async fn export(&self, sender: &FrameSender) -> InteractionResult {
        let snapshot =
            self.images.find_snapshot(&self.key).await.map_err(|error| failed(self.task_handle, error))?;
        let follow_link = true;
        let root = FileHandle::open_local(&snapshot.rootfs, follow_link)
            .map_err(|error| failed(self.task_handle, error))?;
        let name = PathBuf::from("./");
        let ids = self.view.ids.clone();
        copy::send_archive(&self.task_handle.to_place(), root, name, ids, MountedContent::Skipped, sender)
            .await
    }

    /// Creates an image from the changes. The request selects one of three destinations:
    ///
    /// | `local` | `store` | destination |
    /// |---|---|---|
    /// | false | | pushed to the registry in the image's name |
    /// | true | empty | stored on this node |
    /// | true | a registry | stored in the cluster's registry, so that all nodes can run it |
    pub(super) async fn commit(&self, request: Commit, sender: &FrameSender) -> InteractionResult {
        // Only an image that is pushed needs a name.
        let name: Option<ImageName> = if request.local && request.name.is_empty() {
            None
        } else {
            Some(request.name.parse::<ImageName>().map_err(invalid_argument)?)
        };
        let base = self.find_base_image().await?;
        // The settings are validated before the layer is created, because creating it may take long.
        let settings = self.change_settings(&base, &request)?;
        // The pins protect the blobs of the base image and of the new layer from garbage collection.
        let pins = self.images.new_pins();
        pins.add(base.blobs());
        let layer = self.create_layer(request.pause, &pins).await?;
        let is_stored_on_node = request.local && request.store.is_empty();
        if is_stored_on_node && let Some(layer) = &layer {
            // Containers of this node can use the image only if all its layers are unpacked. The new layer is
            // on this node, so no registry is given to download it from.
            let unpacked = self.images.ensure_layer(layer, &base.chain_ids, /* from */ None, &pins).await;
            unpacked.map_err(|error| failed(self.task_handle, error))?;
        }
        let config = self.create_config(&base, settings, &request, layer.as_ref())?;
        let layers = base.layers.iter().cloned().chain(layer.map(|layer| layer.blob)).collect();
        // A pull does not download a layer that is unpacked already, so its compressed blob may be missing.
        let completed = self.images.download_missing_blobs(&base, &pins).await;
        completed.map_err(|error| failed(self.task_handle, error))?;
        // A pushed image is created under its final name. A stored image gets a temporary name, which
        // `UserImages::add` replaces below.
        let stored_name = match &name {
            Some(name) if !request.local => name.clone(),
            _ => create_temporary_name(),
        };
        let created = self.images.create_image(config, layers, &stored_name, &pins).await;
        let created = created.map_err(|error| failed(self.task_handle, error))?;
        if request.local {
            let images = UserImages::new(self.images, &request.store);
            let added = images.add(&created, name.as_slice()).await;
            added.map_err(|error| refusal(error.code, error.message))?;
        } else {
            self.push(&stored_name, request.user, sender).await?;
        }
        let committed = Committed {
            digest: created.manifest.digest.to_string(),
            size: created.layers.iter().map(|layer| layer.size).sum(),
            id: created.config_digest.to_string(),
        };
        // A disconnected client is noticed by the caller.
        let _ = sender.send(Frame::Committed(committed)).await;
        Ok(Ended::default())
    }

    /// Returns the settings of the new image: the settings of the request or of the base image, with the
    /// requested changes.
    fn change_settings(&self, base: &ImageRecord, request: &Commit) -> Result<ImageConfig, Refusal> {
        let current = if request.config.is_empty() {
            self.read_config(base)?.config
        } else {
            serde_json::from_slice(&request.config).map_err(invalid_argument)?
        };
        change_config(current, &request.changes).map_err(invalid_argument)
    }

    /// Creates the configuration of the new image, which is the configuration of the base image with other
    /// `settings` and one more layer. `layer` is `None` if the task has changed no files.
    fn create_config(
        &self,
        base: &ImageRecord,
        settings: ImageConfig,
        request: &Commit,
        layer: Option<&CreatedLayer>,
    ) -> Result<ConfigFile, Refusal> {
        let mut config = self.read_config(base)?;
        let now = format_current_time();
        config.parent = Some(base.config_digest.to_string());
        config.config = settings;
        config.created = Some(now.clone());
        if !request.author.is_empty() {
            config.author = Some(request.author.clone());
        }
        config.history.push(History {
            created: Some(now),
            created_by: Some(self.describe_creation(request.local)),
            comment: Some(request.message.clone()).filter(|message| !message.is_empty()),
            empty_layer: layer.is_none(),
        });
        config.rootfs.diff_ids.extend(layer.map(|layer| layer.diff_id));
        Ok(config)
    }

    /// Describes how the changes were made. As in Docker, the history of a stored image contains the
    /// container's command.
    fn describe_creation(&self, is_stored: bool) -> String {
        let assigned = self.task_handle.worker.assignment(self.task_handle.task);
        let mut words: Vec<String> = Vec::new();
        if is_stored
            && let Some(task) = &assigned
            && let Ok(spec) = &task.container
        {
            words.extend(spec.entrypoint.iter().flatten().cloned());
            words.extend(spec.command.iter().flatten().cloned());
        }
        let command = words.join(" ");
        if command.is_empty() { format!("wharf commit {}", self.task_handle.name) } else { command }
    }

    async fn push(
        &self,
        name: &ImageName,
        user: Option<RegistryUser>,
        sender: &FrameSender,
    ) -> Result<(), Refusal> {
        // A disconnected client is noticed by the caller.
        let _ = sender.send(Frame::Note(format!("pushing {name}"))).await;
        let user = user.map(|user| Credentials { username: user.name, password: user.password });
        let options = PushOptions { credentials: user, ..PushOptions::default() };
        let pushed = self.images.push(name, &options).await;
        pushed.map_err(|error| failed(self.task_handle, format!("cannot push {name}: {error}")))?;
        Ok(())
    }

    /// Returns the image that the task's container was created from.
    async fn find_base_image(&self) -> Result<Arc<ImageRecord>, Refusal> {
        let worker = self.task_handle.worker;
        let task = self.task_handle.task;
        let assigned = worker.assignment(task);
        let spec = assigned.as_ref().and_then(|task| task.container.as_ref().ok());
        // A standalone container keeps its image, also if the image's name refers to another image by now.
        if let Some(spec) = spec.filter(|spec| spec.lifecycle.is_some()) {
            let image = worker.load_container_image(task, spec).await;
            return image.map_err(|error| failed(self.task_handle, format_error(&error)));
        }
        let name = spec.and_then(|spec| spec.image.parse::<ImageName>().ok());
        let image = name.and_then(|name| self.images.get(&name));
        image.ok_or_else(|| failed(self.task_handle, "its image is no longer on the node"))
    }

    /// Creates a layer from the changes. With `pause`, the task's processes are paused meanwhile, and always
    /// resumed, also if the client disconnects. `pins` protects the layer from garbage collection.
    async fn create_layer(&self, pause: bool, pins: &Pins) -> Result<Option<CreatedLayer>, Refusal> {
        let runtime = self.task_handle.worker.runtime();
        // Without a running program, there is nothing to pause. A container that is paused already must stay
        // paused.
        let container = runtime.inspect(&self.task_handle.container_id).await;
        let pause = pause && container.is_ok_and(|container| !container.paused);
        let id = self.task_handle.container_id.clone();
        let key = self.key.clone();
        let view = self.view.clone();
        let images = self.images.clone();
        let pins = pins.clone();
        // A separate Tokio task is not cancelled with this call, so the container is always resumed.
        let work = tokio::spawn(async move {
            if pause {
                runtime.set_paused(&id, true).await.map_err(LayerFailure::Runtime)?;
            }
            let created = images.create_container_layer(&key, view, &pins).await.map_err(LayerFailure::Layer);
            if pause {
                runtime.set_paused(&id, false).await.map_err(LayerFailure::Runtime)?;
            }
            created
        });
        match work.await.map_err(|error| failed(self.task_handle, error))? {
            Ok(created) => Ok(created),
            Err(LayerFailure::Runtime(error)) => Err(self.task_handle.to_refusal(error)),
            Err(LayerFailure::Layer(error)) => Err(failed(self.task_handle, error)),
        }
    }

    fn read_config(&self, base: &ImageRecord) -> Result<ConfigFile, Refusal> {
        let bytes = self.images.content().read(&base.config_digest, MAX_DOCUMENT_SIZE);
        let bytes = bytes.map_err(|error| failed(self.task_handle, error))?;
        ConfigFile::parse(&bytes).map_err(|error| failed(self.task_handle, error))
    }
}

/// Reason why no layer was created.
enum LayerFailure {
    Runtime(wharf_runtime::api::RuntimeError),
    Layer(LayerError),
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
fn invalid_argument(error: impl ToString) -> Refusal {
    refusal(Code::InvalidArgument, error.to_string())
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes errors by value")]
fn failed(task_handle: &TaskHandle<'_>, error: impl ToString) -> Refusal {
    refusal(Code::FailedPrecondition, format!("task {}: {}", task_handle.name, error.to_string()))
}

fn format_current_time() -> String {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    rfc3339(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}
