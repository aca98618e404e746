//! Reads and writes tar archives of images, in the formats of `docker save` and of OCI tools (an "OCI
//! layout"). An archive that is saved here has both formats at once.

mod load;
mod save;

use thiserror::Error;

pub use crate::bundle::load::{LoadedImage, load, load_without_large_blobs};
pub use crate::bundle::save::save;

use crate::filesystem::fs_error::FsError;
use crate::storage::content::ContentError;

/// File with the list of the images in an OCI layout.
const INDEX: &str = "index.json";
/// File with the version of the OCI layout.
const LAYOUT: &str = "oci-layout";
/// Docker's list of the images in an archive.
const DOCKER_MANIFEST: &str = "manifest.json";
/// Annotation of containerd with an image's name in an index.
const CONTAINERD_NAME: &str = "io.containerd.image.name";
/// Annotation of the OCI specification with an image's name or tag in an index.
const OCI_REF_NAME: &str = "org.opencontainers.image.ref.name";

/// Errors while reading or writing an archive of images.
#[derive(Debug, Clone, Error)]
pub enum BundleError {
    /// The archive is malformed.
    #[error("invalid archive: {0}")]
    BadArchive(String),
    /// The archive contains no images.
    #[error("the archive contains no images: it has neither {INDEX} nor {DOCKER_MANIFEST}")]
    NoImages,
    /// A part of an image is missing.
    #[error("the archive does not contain {0}")]
    Missing(String),
    /// The local content store failed.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// A file operation failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// The archive cannot be written.
    #[error("cannot write the archive: {0}")]
    Write(String),
}
