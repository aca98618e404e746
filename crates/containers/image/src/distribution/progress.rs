//! Progress reports of pulls, pushes and imports.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::formats::digest::Digest;

/// Progress of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProgressEvent {
    /// The image name was resolved.
    Resolved {
        /// Digest of the manifest.
        manifest: Digest,
        /// Number of layers.
        layers: usize,
        /// Total size of the layers, compressed, in bytes. If the configuration is transferred like a layer,
        /// it counts too.
        bytes: u64,
    },
    /// The image is used, but something about it is doubtful.
    Warning(String),
    /// The state of a layer has changed.
    Layer {
        /// Digest of the compressed blob.
        digest: Digest,
        /// Current phase.
        phase: LayerPhase,
        /// Number of compressed bytes processed in this phase.
        done: u64,
        /// Total number of compressed bytes.
        total: u64,
    },
}

/// Phase of a layer's transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerPhase {
    /// The layer already exists at the destination.
    AlreadyPresent,
    /// The layer is being downloaded.
    Downloading,
    /// The layer is being unpacked.
    Unpacking,
    /// The layer is being uploaded.
    Uploading,
    /// The layer is complete.
    Done,
}

/// Receiver of progress events. It is called often and from several threads, so it must return quickly.
pub trait Progress: Send + Sync {
    /// Receives an event.
    fn event(&self, event: &ProgressEvent);
}

impl<F: Fn(&ProgressEvent) + Send + Sync> Progress for F {
    fn event(&self, event: &ProgressEvent) {
        self(event);
    }
}

/// Receivers of one operation's events. Receivers can be added while the operation is running.
#[derive(Clone, Default)]
pub(crate) struct Listeners(Arc<Mutex<Vec<Arc<dyn Progress>>>>);

impl Listeners {
    pub(crate) fn add(&self, listener: Arc<dyn Progress>) {
        self.0.lock().push(listener);
    }

    pub(crate) fn send(&self, event: &ProgressEvent) {
        for listener in self.0.lock().iter() {
            listener.event(event);
        }
    }

    /// Sends a [`ProgressEvent::Layer`] to all receivers.
    pub(crate) fn layer(&self, digest: Digest, phase: LayerPhase, done: u64, total: u64) {
        self.send(&ProgressEvent::Layer { digest, phase, done, total });
    }
}
