//! Decides what is wrong in a cluster, why, and what helps. All functions are pure. Most of them take the
//! API's message types, so that a client can also call them when there is no leader to do so.
//! Clients depend on this crate, so what needs the leader's decisions is in `wharf-diagnosis`.
//!
//! * `kind`: kinds, severities and ids; `problem`: their common parts, and who may read them
//! * `machines`, `disks`, `clocks`, `services`, `jobs`, `containers`, `routes`, `certificates`, `backups`,
//!   `directories`: the problems of these objects
//! * `crash_loops`: decides for how long a service keeps failing
//! * `registries`: the cluster's registry, and tasks that cannot pull from it; `removed_nodes`: removed nodes
//!   that still connect
//! * `programs`: optional programs that a node lacks, although the cluster needs them
//! * `health_checks`: tasks that go on although they were never healthy
//! * `memory`: tasks that go on although the kernel kills their processes
//! * `replaced_files`: services that still have the earlier content of a secret or config
//! * `open_databases`: databases that an upgrade or an adoption has left open to everybody
//! * `splits`: services of a stack that run apart, although they belong together
//! * `backup_warnings`: what a good backup lacks
//! * `state_backups`: the backups of the cluster's own state; `silent_cluster`: a restored cluster
//! * `repaired_updates`: stopped updates whose version runs by now
//! * `trust`: a cluster without a trusted node
//! * `stored_texts`: the fact that proxies report only as text
//! * `states`: the state of a service or a stack in one word
//! * `causes`: finds the problem of which another problem is a consequence
//! * `tracker`: joins the problems of all objects to one list, and remembers when each began; `past`: those
//!   that have ended

mod backup_warnings;
mod backups;
mod causes;
mod certificates;
mod clocks;
mod containers;
mod crash_loops;
mod directories;
mod disks;
mod health_checks;
mod jobs;
mod kind;
mod machines;
mod memory;
mod missing_data;
mod open_databases;
mod past;
mod problem;
mod programs;
mod registries;
mod removed_nodes;
mod repaired_updates;
mod replaced_files;
mod repository_access;
mod routes;
mod services;
mod silent_cluster;
mod splits;
mod state_backups;
mod states;
mod stored_texts;
#[cfg(test)]
mod tests;
mod tracker;
mod trust;

pub use backup_warnings::{
    describe_failed_registry_backup, describe_unshared_repository, read_backup_warnings,
};
pub use backups::{
    advise_empty_start, explain_stranded_volume, find_backup_problem, find_ended_backups_problem,
    find_overdue_default_time, find_overdue_time, find_undecided_backups, find_unsaved_data_problems,
};
pub use certificates::find_certificate_problems;
pub use clocks::{Timing, find_clock_problem, find_timing_problems};
pub use crash_loops::is_settled;
pub use directories::{
    describe_hidden_volume, describe_split_path, describe_superseded_data, find_conflict_problem,
    find_split_problem,
};
pub use disks::{Disk, LargeContainer, find_disk_problem};
pub use kind::{
    BOOT_NOTICE, Kind, NO_BACKUP_NOTICE, OPEN_REBOOT_NOTICE, PAUSE_NOTICE, ProblemId, Severity, Subject,
    TypedProblem, find_subject,
};
pub use machines::{
    describe_loss_risk, describe_lost_leader, describe_proxy_failure, find_controller_problems,
    find_incomplete_adoption, find_node_problem, find_refused_copies, warn_about_volume_data,
};
pub use missing_data::find_missing_data_problem;
pub use open_databases::find_open_database_problem;
pub use past::{MAX_PAST_PROBLEMS, PastProblems};
pub use problem::{
    Work, advise, advise_constant, advise_on_machine, append_sentence, create_problem, find_logged_task,
    may_read, may_read_details, offer, offer_all_logs, offer_apply, offer_log, offer_node_removal,
    offer_rollback, select_problems, split_consequences,
};
pub use programs::list_needed_programs;
pub use registries::{
    describe_diverged_replicas, describe_moved_registry, describe_unreachable_registry,
    describe_waiting_primary, examine_registry_standbys,
};
pub use removed_nodes::describe_removed_node;
pub use replaced_files::find_replaced_file_problem;
pub use repository_access::{RepositoryReading, find_repository_problems};
pub use routes::{
    Traffic, blame_dependency, describe_lost_proxies, describe_missing_proxy, find_route_errors,
    find_route_problem,
};
pub use services::{
    ROLLBACK_RETENTION, SETTLING_TIME, find_ended_server, find_next_deadline, find_service_problem,
    select_suspects,
};
pub use silent_cluster::describe_silent_cluster;
pub use splits::{describe_split_network, describe_split_ports};
pub use state_backups::find_state_backup_problem;
pub use states::{Tone, find_tone, judge_service, judge_stack};
pub use tracker::{ProblemList, ProblemTracker, list_at_once};
pub use trust::find_trust_problem;
