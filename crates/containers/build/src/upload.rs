//! Client side of a build session. The client sends, in this order:
//!
//! 1. the request;
//! 2. the file list of each context, to which the node replies with the digests that it lacks;
//! 3. the contents with these digests;
//! 4. the replies of SSH agents, until the build ends.
//!
//! Messages are defined in [`crate::wire`]. They are split into frames of the transport, which the caller
//! provides. The caller also reads the node's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use wharf_image::{Digest, Platform};

use crate::context::{ContextManifest, EntryKind};
use crate::dockerfile::{Dockerfile, DockerfileError};
use crate::graph::{BuildGraph, GraphOptions};
use crate::wire::{BATCH_SIZE, BuildRequest, Message};

/// Number of frames in which a message with a part of a file is sent.
const FRAMES_PER_CHUNK: usize = 8;

/// Passes the digests of the contents that the node lacks to an [`Upload`], once their list is complete.
pub type MissingSender = mpsc::Sender<Vec<Digest>>;

/// Directory whose files are sent to the node.
pub struct ContextFiles {
    /// Name in the Dockerfile, or `None` for the main build context.
    pub name: Option<String>,
    /// Its path.
    pub root: PathBuf,
    /// Its files.
    pub manifest: ContextManifest,
}

/// Upload of the request and the files to the node, in frames of the type `F`.
pub struct Upload<F> {
    /// Sender of the session.
    pub sender: mpsc::Sender<F>,
    /// Returns the frame with these bytes.
    pub create_frame: fn(Bytes) -> F,
    /// Largest number of bytes in a frame.
    pub frame_size: usize,
    /// Files of each build context.
    pub files: Vec<ContextFiles>,
    /// Messages of SSH agents, which are sent after the files.
    pub ssh_agent_messages: mpsc::Receiver<Message>,
}

impl BuildRequest {
    /// Returns the images that the Dockerfile uses. The node needs the logins for their registries.
    ///
    /// # Errors
    /// If the Dockerfile is invalid.
    pub fn list_used_images(&self) -> Result<BTreeSet<String>, DockerfileError> {
        Ok(self.create_graph()?.list_images())
    }

    /// Returns the image on which the built one is based; `None` for `scratch`.
    ///
    /// # Errors
    /// If the Dockerfile is invalid.
    pub fn find_base_image(&self) -> Result<Option<String>, DockerfileError> {
        Ok(self.create_graph()?.find_base_image().map(str::to_owned))
    }

    /// Returns the stages of the build for its first platform.
    ///
    /// # Errors
    /// If the Dockerfile is invalid.
    pub fn create_graph(&self) -> Result<BuildGraph, DockerfileError> {
        let options = GraphOptions {
            args: self.args.clone(),
            target: self.target.clone(),
            platform: self.platforms.first().cloned().unwrap_or_else(Platform::host),
            build_platform: Platform::host(),
            contexts: self.contexts.clone(),
        };
        BuildGraph::new(&Dockerfile::parse(&self.dockerfile)?, &options)
    }
}

impl<F: Send> Upload<F> {
    /// Runs the client side of the session (see the module's comment), and returns when the session ends.
    ///
    /// The caller reads from the node which contents it lacks, and passes their digests through `missing`.
    ///
    /// # Errors
    /// If a file cannot be read or changes, a message is too long, or the node requests an unknown content.
    pub async fn run(
        mut self,
        request: BuildRequest,
        mut missing: mpsc::Receiver<Vec<Digest>>,
    ) -> Result<()> {
        let context_names: Vec<String> = request.contexts.keys().cloned().collect();
        self.send(&Message::Request(Box::new(request))).await?;
        // The main context, which has no name, comes first.
        for name in std::iter::once(None).chain(context_names.into_iter().map(Some)) {
            // The name is sent even if the context has no local files. A node that does not support named
            // contexts rejects this message, instead of ignoring the contexts and building the wrong image.
            if let Some(name) = &name {
                self.send(&Message::Context(name.clone())).await?;
            }
            let Some(files) = self.files.iter().find(|files| files.name == name) else { continue };
            let entries: Vec<_> = files.manifest.entries().cloned().collect();
            for batch in entries.chunks(BATCH_SIZE) {
                self.send(&Message::Entries(batch.to_vec())).await?;
            }
        }
        self.send(&Message::EndOfEntries).await?;
        let Some(missing_digests) = missing.recv().await else { return Ok(()) };
        // Path and size of a local file with each digest.
        let mut paths: BTreeMap<Digest, (PathBuf, u64)> = BTreeMap::new();
        for files in &self.files {
            for entry in files.manifest.entries() {
                if let EntryKind::File { digest, size } = &entry.kind {
                    paths.insert(*digest, (files.root.join(&entry.path), *size));
                }
            }
        }
        // Small files share frames, because each frame costs the controller and the node a message.
        let mut pending = BytesMut::new();
        for digest in missing_digests {
            let Some((path, size)) = paths.get(&digest) else {
                return Err(anyhow!("the node requested {digest}, which is not in the build context"));
            };
            self.send_file(digest, path, *size, &mut pending).await?;
        }
        self.send_bytes(pending.freeze()).await;
        // Keep the stream open until the node has finished. Its end would mean that this client has exited.
        loop {
            tokio::select! {
                Some(message) = self.ssh_agent_messages.recv() => self.send(&message).await?,
                () = self.sender.closed() => return Ok(()),
            }
        }
    }

    async fn send_file(&self, digest: Digest, path: &Path, size: u64, pending: &mut BytesMut) -> Result<()> {
        let failed = |error: std::io::Error| anyhow!("cannot read {}: {error}", path.display());
        self.queue(&Message::Content(digest, size), pending).await?;
        let mut file = std::fs::File::open(path).map_err(failed)?;
        // The file may have changed since its digest was calculated, such as a log to which another program
        // writes.
        let changed = || {
            anyhow!(
                "{} changed while it was read; start the build again, or add the file to .dockerignore",
                path.display()
            )
        };
        let mut hasher = digest.hasher();
        let mut remaining = size;
        while remaining > 0 {
            let chunk_size =
                usize::try_from(remaining).unwrap_or(usize::MAX).min(FRAMES_PER_CHUNK * self.frame_size);
            let mut chunk = vec![0; chunk_size];
            let count = file.read(&mut chunk).map_err(failed)?;
            if count == 0 {
                return Err(changed());
            }
            chunk.truncate(count);
            remaining -= count as u64;
            hasher.update(&chunk);
            // The digest is checked before the last chunk is sent, so that the user sees this error instead
            // of the node's error about a wrong digest.
            if remaining == 0 && hasher.clone().finish() != digest {
                return Err(changed());
            }
            self.queue(&Message::Data(chunk), pending).await?;
        }
        Ok(())
    }

    /// Appends a message to `pending`, and sends the frames that are full.
    async fn queue(&self, message: &Message, pending: &mut BytesMut) -> Result<()> {
        pending.extend_from_slice(&message.encode()?);
        let full = pending.len() - pending.len() % self.frame_size;
        self.send_bytes(pending.split_to(full).freeze()).await;
        Ok(())
    }

    async fn send(&self, message: &Message) -> Result<()> {
        self.send_bytes(Bytes::from(message.encode()?)).await;
        Ok(())
    }

    async fn send_bytes(&self, bytes: Bytes) {
        for start in (0..bytes.len()).step_by(self.frame_size) {
            let chunk = bytes.slice(start..bytes.len().min(start + self.frame_size));
            if self.sender.send((self.create_frame)(chunk)).await.is_err() {
                // The session has ended. The receiving side reports the reason.
                return;
            }
        }
    }
}
