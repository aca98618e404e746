//! Root filesystems: unpacks and mounts layers, creates layers from changes, and copies files in and out.

pub mod file_copy;
pub mod layers;
pub mod mounts;
pub(crate) mod overlay;
pub mod unpack;
