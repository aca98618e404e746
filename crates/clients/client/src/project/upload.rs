//! Sends the existing data of a relative mount, such as a database in `./data`, to the node that will have
//! its volume. The plan of a stack lists the uploads that are needed. Before the stack is applied:
//!
//! 1. [`Client::locate_directory`] finds the uploads that can be skipped, because this machine is the node.
//! 2. [`Upload::list_all`] lists the files of the remaining uploads.
//! 3. [`Client::upload_directory`] streams the files. The last request marks the upload as complete, and is
//!    only sent if no file has changed since step 2.

use crate::{Client, Error, Result};
use bytes::Bytes;
use prost::Message;
use std::{
    fs::{self, File, Metadata},
    io::{self, Read},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use wharf_proto::{
    project::{CHUNK_BYTES, CONTENT_NAME, is_git_directory},
    v1::{
        DirectoryIdentity, FileAttributes, FileBlock, FileType, FileUpdate, FileUpdates,
        LocateDirectoryRequest, LocateDirectoryResponse, PlannedUpload, StackSpec, UploadDirectoryRequest,
        file_update::Update, project_api_client::ProjectApiClient,
    },
};

/// Bits of a mode with the type of a file.
const TYPE_MASK: u32 = 0o170_000;
/// Number of requests that are read in advance.
const QUEUED_REQUESTS: usize = 4;

/// Existing data that a plan needs.
#[derive(Debug)]
pub struct Upload {
    /// Entry of the plan that asks for this upload.
    pub planned: PlannedUpload,
    /// Size of all files.
    pub bytes: u64,
    /// Files, directories and links, each directory before its entries.
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    /// Path on this machine.
    location: PathBuf,
    /// Path in the volume.
    path: PathBuf,
    metadata: Metadata,
}

fn explain(path: &Path, error: &io::Error) -> Error {
    Error::failed(format!(
        "cannot read {}: {error}; run the command as a user who can, or set x-wharf-from: node to use a path of the node",
        path.display()
    ))
}

impl Upload {
    /// Lists the data of all uploads of a plan. It leaves out sockets, pipes, devices and `.git`. Blocks.
    ///
    /// # Errors
    /// If an upload is not the source of a mount in `spec`, or a directory cannot be read.
    pub fn list_all(spec: &StackSpec, uploads: &[PlannedUpload]) -> Result<Vec<Upload>> {
        let mut roots = Vec::new();
        for planned in uploads {
            // The cluster must not choose which files leave this machine, so only sources of the stack's own
            // mounts are accepted.
            if !has_source(spec, &planned.path) {
                return Err(Error::failed(format!(
                    "the plan asks for {}, which the stack does not mount",
                    planned.path
                )));
            }
            let path = Path::new(&planned.path);
            roots.push(path.canonicalize().map_err(|error| explain(path, &error))?);
        }
        uploads.iter().zip(&roots).map(|(planned, root)| Upload::list(planned, root, &roots)).collect()
    }

    /// Lists the files at `root`. `excluded` are the roots of all uploads, so that a nested upload is not
    /// sent twice.
    fn list(planned: &PlannedUpload, root: &Path, excluded: &[PathBuf]) -> Result<Upload> {
        let mut entries = Vec::new();
        // In the volume, the root of the upload has the name `CONTENT_NAME`.
        let mut waiting = vec![(root.to_owned(), PathBuf::from(CONTENT_NAME))];
        while let Some((location, path)) = waiting.pop() {
            let failed = |error: io::Error| explain(&location, &error);
            let metadata = fs::symlink_metadata(&location).map_err(failed)?;
            if metadata.is_dir() {
                for inner in fs::read_dir(&location).map_err(failed)? {
                    let inner = inner.map_err(failed)?;
                    let name = inner.file_name();
                    if !name.to_str().is_some_and(is_git_directory) && !excluded.contains(&inner.path()) {
                        waiting.push((inner.path(), path.join(name)));
                    }
                }
            } else if !metadata.is_file() && !metadata.is_symlink() {
                continue;
            }
            entries.push(Entry { location, path, metadata });
        }
        let bytes =
            entries.iter().filter(|entry| entry.metadata.is_file()).map(|entry| entry.metadata.len()).sum();
        Ok(Upload { planned: planned.clone(), bytes, entries })
    }

    /// Reads and sends all entries. Blocks. Also returns `Ok` if the call has ended early, because its
    /// response has the error.
    fn send_entries(&self, sender: &mut UpdateSender) -> Result<()> {
        // The empty path is the volume's own directory.
        sender.add(
            Path::new(""),
            Update::Attributes(FileAttributes { mode: 0o755, ..FileAttributes::default() }),
        );
        for entry in &self.entries {
            entry.send(sender).map_err(|error| explain(&entry.location, &error))?;
            if sender.requests.is_closed() {
                return Ok(());
            }
        }
        // Files that were copied at different moments may be inconsistent, so any change fails the upload.
        let size_and_mtime = |found: &Metadata| (found.len(), found.mtime(), found.mtime_nsec());
        let has_changed = |entry: &&Entry| {
            !fs::symlink_metadata(&entry.location)
                .is_ok_and(|now| size_and_mtime(&now) == size_and_mtime(&entry.metadata))
        };
        if let Some(entry) = self.entries.iter().find(has_changed) {
            return Err(Error::failed(format!(
                "{} has changed during the upload; stop the programs that write there, and try again",
                entry.location.display()
            )));
        }
        sender.flush();
        sender.send(UploadDirectoryRequest { is_complete: true, ..UploadDirectoryRequest::default() });
        Ok(())
    }
}

/// Returns whether `path` is the source of a bind mount that the project of the stack describes.
fn has_source(spec: &StackSpec, path: &str) -> bool {
    let offers = spec.project.iter().flat_map(|project| &project.mounts);
    let mut mounts = offers.filter_map(|offer| {
        let container = spec.services.get(&offer.service)?.template.as_ref()?.container.as_ref()?;
        container.mounts.iter().find(|mount| mount.target == offer.target)
    });
    mounts.any(
        |mount| matches!(&mount.kind, Some(wharf_proto::v1::mount::Kind::Bind(bind)) if bind.source == path),
    )
}

impl Entry {
    fn send(&self, sender: &mut UpdateSender) -> io::Result<()> {
        let Entry { location, path, metadata } = self;
        let mut file_type = FileType { mode: metadata.mode() & TYPE_MASK, ..FileType::default() };
        if metadata.is_symlink() {
            file_type.target = Bytes::copy_from_slice(fs::read_link(location)?.as_os_str().as_bytes());
        }
        sender.add(path, Update::Create(file_type));
        if metadata.is_file() {
            sender.add(path, Update::Size(metadata.len()));
            let mut file = File::open(location)?.take(metadata.len());
            for offset in (0..metadata.len()).step_by(CHUNK_BYTES) {
                let mut data = Vec::new();
                file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
                (sender.report)(data.len() as u64);
                if sender.requests.is_closed() {
                    break;
                }
                // Blocks of zeros are not sent. The file has its size already, so they become holes.
                if data.iter().any(|byte| *byte != 0) {
                    sender.add(path, Update::Block(FileBlock { offset, data: data.into(), hole: 0 }));
                }
            }
        }
        let attributes = FileAttributes {
            mode: metadata.mode() & !TYPE_MASK,
            user: metadata.uid(),
            group: metadata.gid(),
            seconds: metadata.mtime(),
            nanoseconds: metadata.mtime_nsec(),
            ..FileAttributes::default()
        };
        sender.add(path, Update::Attributes(attributes));
        Ok(())
    }
}

/// Sends updates, several in each request.
struct UpdateSender {
    requests: mpsc::Sender<UploadDirectoryRequest>,
    /// Updates for the next request.
    updates: Vec<FileUpdate>,
    /// Encoded size of `updates` in bytes.
    size: usize,
    /// Progress callback, which gets the size of each part of a file that was read.
    report: Box<dyn FnMut(u64) + Send>,
}

impl UpdateSender {
    fn add(&mut self, path: &Path, update: Update) {
        let update =
            FileUpdate { path: Bytes::copy_from_slice(path.as_os_str().as_bytes()), update: Some(update) };
        self.size += update.encoded_len();
        self.updates.push(update);
        if self.size >= CHUNK_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.size = 0;
        let updates = FileUpdates { updates: std::mem::take(&mut self.updates) }.encode_to_vec().into();
        self.send(UploadDirectoryRequest { updates, ..UploadDirectoryRequest::default() });
    }

    fn send(&self, request: UploadDirectoryRequest) {
        // If the call has ended, its response says why.
        let _ = self.requests.blocking_send(request);
    }
}

/// Creates the `missing_directories` of a plan, which this machine's node will use in place. They belong to
/// the user, who can then put files there. Blocks.
///
/// # Errors
/// If a path is not the source of a mount in `spec`, or cannot be created.
pub fn create_directories(spec: &StackSpec, paths: &[String]) -> Result<()> {
    for path in paths {
        if !has_source(spec, path) {
            return Err(Error::failed(format!("the plan asks for {path}, which the stack does not mount")));
        }
        fs::create_dir_all(path).map_err(|error| {
            Error::failed(format!(
                "cannot create {path}: {error}; create it yourself, and apply the stack again"
            ))
        })?;
    }
    Ok(())
}

impl Client {
    /// Asks the cluster whether a node has a directory of a plan, because this machine is that node. The
    /// answer has a node if the directory can be used in place, and an obstacle if it cannot, although this
    /// machine is a node.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn locate_directory(
        &self,
        spec: &StackSpec,
        planned: &PlannedUpload,
    ) -> Result<LocateDirectoryResponse> {
        if (planned.can_stay || !planned.copy_reason.is_empty())
            && has_source(spec, &planned.path)
            && let Some(directory) = DirectoryIdentity::read(&planned.path)
        {
            let request = &LocateDirectoryRequest {
                stack: spec.name.clone(),
                directory: Some(directory),
                earlier_path: planned.earlier_path.clone(),
            };
            let response = self.call_service(|transport| async move {
                ProjectApiClient::new(transport).locate_directory(request.clone()).await
            });
            let response = response.await?;
            if planned.can_stay || response == LocateDirectoryResponse::default() {
                return Ok(response);
            }
            return Ok(LocateDirectoryResponse {
                node: String::new(),
                obstacle: planned.copy_reason.clone(),
            });
        }
        Ok(LocateDirectoryResponse::default())
    }

    /// Uploads existing data for a stack that is about to be applied. `report` gets the size of each part
    /// that was read.
    ///
    /// # Errors
    /// As [`Client::call`], or if a file cannot be read or changes. The cluster then has nothing of the data.
    pub async fn upload_directory(
        &self,
        spec: &StackSpec,
        upload: Upload,
        report: impl FnMut(u64) + Send + 'static,
    ) -> Result<()> {
        let PlannedUpload { source, volume, node, .. } = upload.planned.clone();
        let first_request = &UploadDirectoryRequest {
            stack: spec.name.clone(),
            source,
            node,
            options: spec.volumes.get(&volume).map(|declared| declared.options.clone()).unwrap_or_default(),
            bytes: upload.bytes,
            ..UploadDirectoryRequest::default()
        };
        let opening = self.call_service(|transport| async move {
            let (requests, queue) = mpsc::channel(QUEUED_REQUESTS);
            // This cannot fail, because the queue is new.
            let _ = requests.try_send(first_request.clone());
            let response =
                ProjectApiClient::new(transport).upload_directory(ReceiverStream::new(queue)).await?;
            Ok::<_, tonic::Status>(response.map(|responses| (requests, responses)))
        });
        let (requests, mut responses) = opening.await?;
        let mut sender = UpdateSender { requests, updates: Vec::new(), size: 0, report: Box::new(report) };
        let reading = tokio::task::spawn_blocking(move || upload.send_entries(&mut sender));
        let response = responses.message().await;
        // Dropping the responses ends the call, which stops the reading thread if it is still sending.
        drop(responses);
        // A local error, such as a changed file, is reported in preference to the call's error.
        reading.await.map_err(|error| Error::failed(format!("the upload failed: {error}")))??;
        match response? {
            Some(_) => Ok(()),
            None => Err(Error::failed("the connection was lost during the upload; try again")),
        }
    }
}
