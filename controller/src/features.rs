//! The features. Each module has the state, the leader's loops and the API of one feature. `README.md` says
//! what each does, which may import which, and how to add a feature.

mod adoption;
mod audit_log;
mod canaries;
mod csi;
pub mod disaster;
pub mod history;
pub(crate) mod image_updates;
pub(crate) mod login;
mod neighbours;
mod notify;
pub mod plans;
pub mod problems;
pub mod projects;
mod proxy;
pub(crate) mod rebalance;
pub(crate) mod registry_lookup;
pub(crate) mod registry_replicas;
pub(crate) mod scaling;
pub(crate) mod sources;
pub(crate) mod standbys;
pub(crate) mod volume_jobs;

use crate::leader::Features;

/// The only place where features are registered. A feature without hooks needs no entry.
pub(crate) const ALL: Features = &[
    &adoption::Hooks,
    &audit_log::Hooks,
    &canaries::Hooks,
    &csi::Hooks,
    &history::Hooks,
    &image_updates::Hooks,
    &login::Hooks,
    &neighbours::Hooks,
    &notify::Hooks,
    &problems::Hooks,
    &projects::Hooks,
    &proxy::Hooks,
    &rebalance::Hooks,
    &scaling::Hooks,
    &sources::Hooks,
    &standbys::Hooks,
    &volume_jobs::Hooks,
];
