//! Images: pulls them from registries, stores and verifies their content, prepares root filesystems, and
//! creates and pushes new images.
//!
//! [`Images`] is the main interface: a directory of images. Async methods run on tokio; blocking work runs on
//! separate threads.
//!
//! * [`storage`]: the stores of this directory; [`formats`]: documents, archives and names of images
//! * [`distribution`]: pulls and pushes; [`registry`]: the client for registries
//! * [`import`], [`bundle`], `load`, `create`: images from archives and from this machine
//! * [`rootfs`]: root filesystems of containers; [`filesystem`]: safe operations on their files
//!
//! Other systems than Linux only store images and copy files. They cannot unpack or mount layers.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "only the client is built for other systems"))]

mod create;
pub mod formats;
mod keyed_locks;
mod load;

pub mod bundle;
pub mod distribution;
pub mod filesystem;
pub mod images;
pub mod import;
pub mod registry;
pub mod rootfs;
pub mod storage;

pub use bundle::BundleError;
pub use distribution::neighbours::{BlobChunks, MAX_CHUNK_SIZE, Neighbour, NeighbourRequest, Neighbours};
pub use distribution::progress::{LayerPhase, Progress, ProgressEvent};
pub use distribution::pull::{PullError, PullOptions, PullPolicy};
pub use distribution::push::{PushError, PushOptions};
pub use distribution::transfer::{RegistryImage, Transfer, TransferError};
pub use filesystem::remove::{TempDirectory, remove_tree};
#[cfg(target_os = "linux")]
pub use filesystem::root_path::open_in_root;
pub use formats::config::{Healthcheck, ImageConfig};
pub use formats::digest::Digest;
pub use formats::platform::Platform;
pub use formats::reference::{ImageName, ImageNameError};
pub use formats::shared_name::{
    build_shared_name, build_shared_name_from_id, is_shared_repository, parse_shared_name,
};
pub use images::{Images, ImagesError, ImagesOptions};
pub use import::{ImportSource, ImportSpec};
pub use keyed_locks::KeyedLocks;
pub use registry::{Credentials, RegistryOptions, RegistrySettings};
pub use rootfs::layers::{Change, ChangeKind, ContainerView, CreatedLayer, LayerError};
#[cfg(target_os = "linux")]
pub use rootfs::layers::{load_changed_files, save_changed_files};
pub use storage::layer_sizes::measure_files;
pub use storage::local::{
    FindImageError, LocalImage, build_placeholder_name, create_temporary_name, find_image,
};
pub use storage::pins::Pins;
pub use storage::prune::{DiskThresholds, PruneResult, StoredImage};
pub use storage::snapshot::{Snapshot, SnapshotKey};
pub use storage::store::ImageRecord;
