//! The cluster's data model, its replicated state machine, and the decisions about it.
//!
//! All code here is pure: no clock, randomness, I/O or threads. Time arrives inside commands and the state
//! itself counts ids. So equal commands in equal order make equal states on every replica, and tests replay
//! exactly.
//!
//! * [`model`]: data types (nodes, stacks, services, tasks, controllers, tokens)
//! * [`keywords`]: the words for the values of enums, in messages and Compose files
//! * [`command`]: changes proposed to the state machine; [`event`]: their effects
//! * [`error`]: errors of checks and plans
//! * [`level`]: feature levels, so that controllers of different versions work together
//! * [`state`]: the state, [`state::derive_events`] (command to events, may reject) and [`state::apply`] (infallible)
//! * [`current_tasks`]: tasks that match the current template of their service
//! * [`dependency`]: conditions of `depends_on` that do not hold yet; [`change`]: services that are rolled back together
//! * [`directories`]: gives the writable relative paths of a stack their volumes
//! * [`docker_socket`]: paths of Docker's sockets in bind mounts
//! * [`local_name`]: names of objects that users create at the Docker socket of a node
//! * [`expand`]: Swarm's template placeholders in specs
//! * [`feasibility`]: checks whether a task may run on a node, for the scheduler and again when a placement
//!   is applied
//! * [`scheduler`]: chooses nodes for tasks, and explains why some tasks have none
//! * [`orchestrator`]: creates, stops and deletes tasks (replicas, global services, jobs, restarts, rollouts,
//!   reaping)
//! * [`canary`]: decides whether an update continues after its first tasks
//! * [`rebalance`]: moves running tasks so that the nodes have an even load
//! * [`timetable`]: calculates when jobs with a schedule are due
//! * [`access`]: decides what a user may do; [`audit`]: describes it for the audit log
//! * [`trust`]: decides which nodes may speak for the cluster
//! * [`backup`]: decisions about snapshots and backups of volumes
//! * [`image_updates`]: decides when services get new images; [`versions`]: ranges of versions in tags
//! * [`registry_refill`]: the images that the replacement of a lost registry needs
//! * [`registry_roles`]: the primary and the standbys of a replicated registry
//! * [`scaling`]: decides how many tasks the load of a service needs; [`sleep`]: which sleeping services are needed
//! * [`standby`]: copies of volumes on a second node, and the rules of a failover
//! * [`csi`]: decisions about the volumes of CSI drivers
//! * [`routing`]: the routes that services declare, and the certificates that they need
//! * [`sources`]: decisions about the Git repositories that stacks follow
//! * [`ways`]: how packets travel between two nodes: plainly, encrypted, or through a relay
//! * [`preview`]: predicts the effects of applying a stack
//! * [`planted_bugs`]: deliberate bugs that prove that the tests find such bugs; they are only compiled with the feature
//!   `planted-bugs`, which released programs do not enable

pub mod access;
pub mod audit;
pub mod backup;
pub mod canary;
pub mod change;
pub mod command;
pub mod csi;
pub mod current_tasks;
pub mod dependency;
pub mod directories;
pub mod docker_socket;
pub mod error;
pub mod event;
pub mod expand;
pub mod exposure;
pub mod feasibility;
pub mod ids;
pub mod image_updates;
pub mod keywords;
pub mod level;
pub mod local_name;
pub mod model;
pub mod orchestrator;
pub mod planted_bugs;
pub mod preview;
pub mod rebalance;
pub mod registry_refill;
pub mod registry_roles;
pub mod routing;
pub mod scaling;
pub mod scheduler;
pub mod sleep;
pub mod sources;
pub mod standby;
pub mod state;
mod text;
pub mod timetable;
pub mod trust;
pub mod versions;
pub mod ways;
