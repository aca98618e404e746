//! Commands that apply and remove stacks.

pub(super) mod apply;
pub(super) mod config;
pub(super) mod down;
pub(super) mod download;
mod node_loss;
pub(super) mod outdated;
pub(super) mod plan;
pub(super) mod rm;
