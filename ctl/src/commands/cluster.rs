//! Commands about the cluster itself: access to it, its machines, and its backups.

pub(super) mod audit;
pub(super) mod backup;
pub(super) mod backup_repository;
mod balance_settings;
pub(super) mod certificate;
pub(super) mod context;
pub(super) mod controller;
pub(super) mod node;
pub(super) mod notify;
pub(super) mod proxy;
pub(super) mod rebalance;
pub(super) mod restore;
pub(super) mod token;
mod traefik_file;
pub(super) mod version;
