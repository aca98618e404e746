//! Standalone containers (of `docker run` or `docker create`), whose program can be started several times.
//! [`crate::tasks::lifecycle`] shows their phases.
//!
//! * `lifecycle`: handles requests and exits; `start_program`: starts the program
//! * `requests`: passes the requests of users to the container's runner
//! * `container_image`: remembers the image from which a container was created
//! * `databases`: keeps two servers of a database from starting on the same files
//! * `stopped_root`: access to the files of a stopped container

pub(super) mod container_image;
mod databases;
pub(super) mod lifecycle;
pub(super) mod requests;
pub(super) mod start_program;
pub(super) mod stopped_root;
