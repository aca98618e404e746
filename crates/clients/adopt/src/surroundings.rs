//! The machine around Docker's containers: what else starts them, or uses their data.
//!
//! The agent calls [`find_jobs`] with a view of its [`Machine`]. Command lines may contain secrets, so they
//! never leave the node: a [`Job`] has only a place and an effect.
//!
//! * `schedules`: units and jobs of cron; `scripts`, `words`: the commands that they run
//! * `effects`: what a command does to a container; `jobs`: joins these, and examines the processes
//! * `sentences`, `findings`: the refusals and warnings of a plan

mod effects;
mod findings;
mod jobs;
mod schedules;
mod scripts;
mod sentences;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::api::{Container, MountPoint};
use crate::layers::OwnDirectory;
use crate::projects::is_of_compose;

pub(crate) use findings::{check_group, report_gaps};
pub use jobs::{Process, find_jobs};
pub use schedules::SHOW_UNITS;

/// Paths that containers mount to reach the system, and not to keep data.
const SYSTEM_PATHS: [&str; 10] = [
    "/dev",
    "/etc/localtime",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/bin",
    "/var/lib/docker",
    "/var/run",
];

/// Findings of an agent about its machine, which Docker's API does not show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surroundings {
    /// Programs that concern containers.
    pub jobs: Vec<Job>,
    /// Reason why the units of systemd are unknown.
    pub unit_error: Option<String>,
    /// Data outside of the mounts of each container, by its id.
    pub own_directories: BTreeMap<String, Vec<OwnDirectory>>,
    /// Ports that are open only at the address for which `host-gateway` stands in Docker.
    pub gateway_ports: BTreeSet<u16>,
}

/// Program of a machine that starts a container or uses its data, now or later.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Job {
    /// Thing that runs it.
    pub source: Source,
    /// Script that has the command, if the source only calls it.
    pub script: Option<String>,
    /// Effect of the command.
    pub effect: Effect,
    /// Id of the container; `None` if the command names it only when it runs.
    pub container: Option<String>,
}

/// Thing that runs a [`Job`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Source {
    /// A running process, with its service of systemd.
    Process { pid: i32, program: String, unit: Option<String> },
    /// A service of the machine's or a user's systemd, with the timer or path that triggers it.
    Unit { name: String, user: Option<String>, trigger: Option<String>, is_running: bool },
    /// A line in a table of cron.
    Cron { file: String, line: usize },
    /// A file in `/etc/cron.daily` and its like, or `/etc/rc.local`.
    Script { file: String },
}

/// Effect of a [`Job`] on a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Effect {
    /// It starts the container, or one in its place.
    Starts,
    /// It starts another container that can write to a directory of this one.
    Writes { directory: String },
    /// It reads one of its volumes.
    Reads { volume: String },
    /// It runs a command in it, or copies its files.
    Enters,
    /// It runs a one-off container of its project.
    RunsService,
}

/// Read access to the files of a machine.
pub trait Machine {
    /// Returns the text of a small regular file.
    fn read(&self, path: &Path) -> Option<String>;
    /// Returns the names in a directory, or none if it does not exist.
    fn list(&self, directory: &Path) -> Vec<String>;
    /// Returns whether somebody may run a file.
    fn is_executable(&self, path: &Path) -> bool;
    /// Returns a path without links and dots, or unchanged if it does not exist.
    fn resolve(&self, path: &Path) -> PathBuf;
    /// Returns the socket of the Docker whose containers are examined.
    fn docker_socket(&self) -> &Path;
}

/// Names under which a command can refer to a container and its data.
#[derive(Debug, Clone)]
pub struct Subject {
    id: String,
    name: String,
    /// Its project and service in Compose, and its stack in Swarm, as far as it has them.
    project: String,
    service: String,
    swarm_stack: String,
    project_directory: Option<PathBuf>,
    /// Names of its volumes, with the directories of their data.
    volumes: Vec<(String, PathBuf)>,
    /// Paths of the machine to which it can write.
    directories: Vec<PathBuf>,
}

impl Subject {
    /// Describes a container of a machine.
    #[must_use]
    pub fn new(container: &Container, machine: &dyn Machine) -> Self {
        let label = |name: &str| if is_of_compose(container) { container.label(name) } else { "" };
        let resolve = |path: &str| machine.resolve(Path::new(path));
        let directory = label("com.docker.compose.project.working_dir");
        let volumes = container.mounts.iter().filter(|mount| mount.is_volume());
        Subject {
            id: container.id.clone(),
            name: container.name().to_owned(),
            project: label("com.docker.compose.project").to_owned(),
            service: label("com.docker.compose.service").to_owned(),
            swarm_stack: container.label("com.docker.stack.namespace").to_owned(),
            project_directory: (!directory.is_empty()).then(|| resolve(directory)),
            volumes: volumes.map(|mount| (mount.name.clone(), mount.source.clone().into())).collect(),
            directories: list_written_paths(&container.mounts).map(resolve).collect(),
        }
    }

    fn has_name(&self, word: &str) -> bool {
        word == self.name || (word.len() >= 12 && self.id.starts_with(word))
    }
}

/// Returns the paths of the machine in which bind mounts let a container keep data.
fn list_written_paths(mounts: &[MountPoint]) -> impl Iterator<Item = &str> {
    let binds = mounts.iter().filter(|mount| mount.is_bind() && mount.is_writable);
    binds.map(|mount| mount.source.as_str()).filter(|source| {
        let is_of_system = SYSTEM_PATHS.iter().any(|path| Path::new(source).starts_with(path));
        !is_of_system && !["/", "/tmp"].contains(source) && !source.ends_with(".sock")
    })
}

/// Returns the volume or the directory of an `adopted` container that another one with these `mounts` uses.
/// `copied` are the volumes of which Docker has only an old copy. Any other data stays in place, so reading
/// it does no harm.
#[must_use]
pub fn find_shared_data(adopted: &Container, copied: &[&str], mounts: &[MountPoint]) -> Option<String> {
    for own in adopted.mounts.iter().filter(|mount| mount.is_volume()) {
        let is_used = |mount: &MountPoint| {
            let is_inside = !own.source.is_empty() && Path::new(&mount.source).starts_with(&own.source);
            let is_harmful = copied.contains(&own.name.as_str()) || (own.is_writable && mount.is_writable);
            is_harmful && (mount.name == own.name || is_inside)
        };
        if mounts.iter().any(is_used) {
            return Some(format!("the volume {}", own.name));
        }
    }
    let is_written = |own: &&str| list_written_paths(mounts).any(|path| Path::new(path).starts_with(own));
    list_written_paths(&adopted.mounts).find(is_written).map(str::to_owned)
}
