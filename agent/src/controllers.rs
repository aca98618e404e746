//! Connection to the controllers: the [`session`], the [`reports`] and the [`description`] that it sends, and
//! the [`streams`] that a controller requests.

pub(crate) mod address;
mod csi_plugins;
pub mod description;
pub(crate) mod disk_stamp;
pub(crate) mod limitations;
mod programs;
pub mod session;
pub mod streams;
pub mod trouble;

pub use crate::tasks::reports;
