//! Standalone containers (of `docker run` or `docker create`), whose program can be started several times.
//! [`crate::tasks::lifecycle`] shows their phases.
//!
//! * `lifecycle`: handles requests and exits; `start_program`: starts the program
//! * `requests`: passes the requests of users to the container's runner
//! * `container_image`: remembers the image from which a container was created
//! * `stopped_root`: access to the files of a stopped container

pub(super) mod container_image;
pub(super) mod lifecycle;
pub(super) mod requests;
pub(super) mod start_program;
pub(super) mod stopped_root;
