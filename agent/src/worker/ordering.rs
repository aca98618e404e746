//! Rules that make the tasks of a node wait for each other.
//!
//! * `slot`: a task that writes data waits for the tasks that it replaces
//! * `databases`: keeps two servers of a database from starting on the same files
//! * `start_queue`: limits the number of tasks that start at the same time
//! * `permit`: a slow start or clean-up gives its place to other tasks
//! * `shared_namespaces`: a container waits for the container whose namespaces it joins
//! * `links`: `docker run --link`
//! * `dependencies`: the order in which tasks start after a reboot
//! * `shutdown`: the order in which containers stop when the machine shuts down

mod databases;
pub(super) mod dependencies;
pub(super) mod links;
pub(super) mod permit;
pub(super) mod shared_namespaces;
pub(super) mod shutdown;
pub(super) mod slot;
pub(super) mod start_queue;
