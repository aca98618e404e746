//! Data formats of images: manifests, configurations, tar archives, digests and names. These modules depend
//! on neither the local stores nor registries.

pub mod archive;
pub(crate) mod compression;
pub mod config;
pub mod digest;
pub(crate) mod gzip;
pub mod manifest;
pub mod platform;
pub mod reference;
pub(crate) mod shared_name;
