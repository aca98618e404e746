//! Tests of loading, merging and printing Compose files.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod allowed_sources;
mod backups;
mod budget;
mod canary;
mod common;
mod container_settings;
mod csi;
mod device_shares;
mod encrypted_files;
mod fixtures;
mod hidden_values;
mod image_policy;
mod merging;
mod moving_from_docker;
mod neighbours;
mod ofelia;
mod properties;
mod real_files;
mod references;
mod routes;
mod scale;
mod schedules;
