//! Harness of the tests on real clusters. Each program runs on its own host, a network namespace connected to
//! a switch in another namespace. Tests kill, pause, disconnect and restart the programs. Requires root.
//!
//! The programs come from `WHARF_BIN_DIR`. By default, the tests use the programs in their own build
//! directory (`target/release` or `target/debug`).
//!
//! [`linear`] is more than a harness: it checks whether reads and writes on such a cluster are linearizable.

mod cluster;
mod console;
mod cpu_limit;
mod crafted_image;
mod criu;
mod disk_space;
mod distant_site;
mod docker;
mod dockerd;
mod file_search;
mod git_server;
mod host;
mod http;
mod image;
pub mod ledger;
pub mod linear;
mod log_scan;
mod membership;
pub mod node_resources;
mod ntfy;
mod partition;
mod password_registry;
mod power;
mod process;
mod queries;
mod routes;
mod run_directory;
mod servers;
mod settings;
mod shared_root;
mod slow_link;
pub mod stack;
pub mod standby;
mod strace;
mod terminal;
mod test_user;
pub mod traffic;
mod view;
mod volatile_disk;
mod wait;

pub use cluster::{Cluster, Options, find_clusters_directory, program_directory};
pub use console::Console;
pub use cpu_limit::CpuLimit;
pub use crafted_image::push_image_with_layer;
pub use criu::Criu;
pub use disk_space::fill_disk;
pub use distant_site::DistantSite;
pub use docker::Docker;
pub use dockerd::{Dockerd, Engine};
pub use file_search::directory_contains;
pub use git_server::{GitRepository, GitServer};
pub use host::{ALL_PACKETS, Direction, Host, Switch};
pub use http::{HttpLoad, RequestCounts, fetch};
pub use image::{busybox_rootfs, compile_guest, import_busybox, import_hello, import_program};
pub use ntfy::{Ntfy, NtfyMessage, find_message_tool};
pub use password_registry::PasswordRegistry;
pub use process::{Process, is_running};
pub use routes::find_route_tool;
pub use run_directory::RunDirectory;
pub use servers::Versions;
pub use settings::read_number;
pub use shared_root::share_root_mount;
pub use strace::{Strace, Syscall};
pub use terminal::Terminal;
pub use test_user::TestUser;
pub use view::{ControllerView, EventView, NodeView, ServiceView, TaskView};
pub use wait::{wait_for, wait_until};
