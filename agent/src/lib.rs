//! The node agent: it connects to the controllers, runs the tasks that they assign, and reports their state.
//!
//! * [`program`]: starts the agent; [`controllers`]: its session with the leader; [`store`]: the local database
//! * [`worker`]: runs the assigned tasks, one step at a time; [`tasks`]: their states, and the decision on each step
//! * [`spec`]: creates the spec of a container from a task and its image
//! * [`images`], [`registries`]: the node's images, and access to registries; [`build`]: image builds
//! * [`volumes`]: copies and backups of volumes, and volume plugins
//! * [`network`], [`dns`]: networks of containers, and their DNS server; [`proxy`]: runs the proxy for routes
//! * [`interact`]: interactions of users with tasks, such as `wharf exec`
//! * `engine`: sockets of the Docker Engine API; `local_api`: the control API that they use
//! * `usage`: counters of the machine and its containers; `metrics_port`: serves them without controllers
//! * [`host`]: the machine; [`rootless`]: runs the agent without root privileges

pub mod build;
pub mod controllers;
pub mod dns;
mod engine;
pub mod host;
pub mod images;
pub mod interact;
mod local_api;
mod metrics_port;
pub mod network;
pub mod program;
pub mod proxy;
pub mod registries;
pub mod rootless;
pub mod spec;
pub mod store;
pub mod tasks;
mod usage;
pub mod volumes;
pub mod worker;
