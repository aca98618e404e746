//! Deterministic simulation of the control plane in one thread: the real Raft core, state machine, leader
//! decisions and steps of agents run on simulated clocks, disks, networks and containers. A seed determines
//! all faults and the whole run. Most modules add methods to [`world::World`], which holds the state of a
//! run.
//!
//! * [`run`]: one run of a seed; [`scenario`]: runs with chosen faults; [`checks`]: rules that hold after
//!   every event; [`convergence`]: the expected state after the faults
//! * [`features`]: runs with all features at once, and checks of what users see
//! * [`world`]: all machines and pending events; [`queue`], [`time`], [`rng`], [`trace`], [`stats`],
//!   [`options`], [`setup`]: its parts; [`recording`]: writes the logs of runs
//! * [`net`], [`packets`], [`stream`], [`agent_disk`]: connections and disks that can lose data
//! * [`controller`], [`observed_replica`], [`calls`], [`leader`], [`status_exchange`]: a controller;
//!   [`node`], [`node_task`], [`session`]: an agent; [`program`]: what containers do
//! * [`client`], [`workload`]: requests of clients; [`faults`]: faults; [`volumes`], [`moves`]: data of
//!   volumes, and moves of volumes and tasks

pub mod agent_disk;
pub mod calls;
pub mod checks;
pub mod client;
pub mod controller;
pub mod convergence;
pub mod faults;
pub mod features;
pub mod leader;
pub mod moves;
pub mod net;
pub mod node;
pub mod node_task;
pub mod observed_replica;
pub mod options;
pub mod packets;
pub mod program;
pub mod queue;
pub mod recording;
pub mod rng;
pub mod run;
pub mod scenario;
pub mod session;
pub mod setup;
pub mod stats;
pub mod status_exchange;
pub mod stream;
pub mod time;
pub mod trace;
pub mod volumes;
pub mod workload;
pub mod world;
