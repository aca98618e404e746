//! Rules that make the tasks of a node wait for each other.
//!
//! * `slot`: only one task of a slot writes to volumes at a time
//! * `permit`: limits the number of tasks that start or are cleaned up at the same time
//! * `shared_namespaces`: a container waits for the container whose namespaces it joins
//! * `links`: `docker run --link`
//! * `shutdown`: the order in which containers stop when the machine shuts down

pub(super) mod links;
pub(super) mod permit;
pub(super) mod shared_namespaces;
pub(super) mod shutdown;
pub(super) mod slot;
