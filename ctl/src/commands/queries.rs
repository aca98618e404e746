//! Commands that show objects of any kind.

mod amounts;
pub(super) mod events;
mod filters;
pub(super) mod get;
pub(super) mod inspect;
pub(super) mod routes;
mod states;
pub(super) mod status;
mod watch;
