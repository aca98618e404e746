//! Disaster recovery after the loss of controllers: [`restore`] and [`replacement`] load a backup,
//! [`recover`] makes one controller the only one, and [`inspect`] reads the log of a stopped controller.

pub(crate) mod api;
pub(crate) mod backup_file;
pub mod inspect;
pub mod recover;
pub mod replacement;
pub(crate) mod replay;
pub mod restore;
