//! Tests of the image crate with a registry server on loopback, archives and mounts. They require root.

#![allow(clippy::unwrap_used, reason = "failed tests should stop")]

mod bundles;
mod catalog;
mod compressed_archives;
mod copies;
mod disk_full;
mod fill;
mod hostile_documents;
mod hostile_layers;
mod import_push;
mod layers;
mod local;
mod neighbours;
mod platforms;
mod proxies;
mod prune;
mod public_registries;
mod pull;
mod pull_faults;
mod snapshots;
mod streams;
mod support;
mod tls;
mod tokens;
mod uploads;
