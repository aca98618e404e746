//! The machine that the agent runs on: its addresses, disk, directories, devices, user ids, processes and
//! shutdown.

pub mod cdi;
pub mod cloud;
pub(crate) mod connection;
pub(crate) mod directories;
pub(crate) mod disk;
pub mod local_address;
pub(crate) mod machine;
pub(crate) mod pending_reboot;
pub(crate) mod subprocess;
pub mod users;
