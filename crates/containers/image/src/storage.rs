//! Stores of a directory of images, and the removal of what is not needed.
//!
//! [`content`] holds blobs, [`store`] a record for each image name, and [`snapshot`] unpacked layers and root
//! filesystems.

pub mod content;
pub(crate) mod disk_reserve;
pub(crate) mod gc;
pub(crate) mod layer_sizes;
pub(crate) mod local;
pub(crate) mod pins;
pub mod prune;
pub mod snapshot;
pub mod store;
pub(crate) mod unsynced;
