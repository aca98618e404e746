//! Standalone containers, which can be started several times: their `lifecycle`, `requests` of users, and
//! access to the files of a stopped container (`stopped_root`). [`crate::tasks::lifecycle`] shows the phases.

pub(super) mod container_image;
pub(super) mod lifecycle;
pub(super) mod requests;
pub(super) mod start_program;
pub(super) mod stopped_root;
