//! Commands that change a single service.

pub(super) mod job;
pub(super) mod restart;
pub(super) mod rollout;
pub(super) mod scale;
pub(super) mod stop;
pub(super) mod update;
