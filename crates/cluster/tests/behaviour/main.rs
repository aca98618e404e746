//! Tests of the data model, the state machine, the orchestrators and the scheduler through their public
//! interface. Most of them run a simulated cluster, which `world` contains. `random` runs random commands and
//! failures on it.
//!
//! Several modules test how tasks are replaced: `restarts` after they ended, `rollouts` by an update,
//! `successors` without stopping a task too early, `single_writer` without two writers of the same data, and
//! `returned_nodes` after their node was down. `convergence` tests commands that a failed leader left behind.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test; clippy only sees that of test functions")]

mod access;
mod affinities;
mod allowed_sources;
mod audit;
mod backup_coverage;
mod backup_safety;
mod branch_previews;
mod bridge_networks;
mod canaries;
mod changes;
mod cluster_repository;
mod compose_differences;
mod console_host;
mod containers;
mod controllers;
mod convergence;
mod csi;
mod dependencies;
mod device_shares;
mod devices;
mod differences;
mod directories;
mod dns_records;
mod docker_socket;
mod drain;
mod feasibility;
mod files;
mod ids;
mod image_choice;
mod image_rights;
mod image_updates;
mod image_volumes;
mod job_parameters;
mod jobs;
mod level_six;
mod levels;
mod local_ports;
mod move_obstacles;
mod namespaces;
mod network_connections;
mod networks;
mod node_trouble;
mod nodes;
mod one_offs;
mod own_files;
mod owners_and_issuers;
mod placeholders;
mod placement;
mod pre_start;
mod preview;
mod priorities;
mod project_directories;
mod projects;
mod random;
mod rebalance;
mod recovery;
mod redaction;
mod registries;
mod registry_roles;
mod releases;
mod requests;
mod restarts;
mod returned_nodes;
mod rollouts;
mod route_labels;
mod route_problems;
mod route_settings;
mod route_sources;
mod routes;
mod runs;
mod scaling;
mod scheduled_jobs;
mod services;
mod single_attempts;
mod single_services;
mod single_writer;
mod sleeping;
mod sources;
mod standby_arbiters;
mod standby_limits;
mod standbys;
mod state_invariants;
mod stop_order;
mod stop_reasons;
mod storage_and_jobs;
mod stored_names;
mod subnets;
mod successors;
mod taken_ports;
mod task_moves;
mod time_reset;
mod timetables;
mod trust;
mod volume_backups;
mod volume_data;
mod volume_plugins;
mod volumes;
mod world;
