//! The [`Worker`] runs the tasks that are assigned to the node. The session passes each change of the
//! assignment to [`Worker::assign`], which stores it and forwards it to the tasks' runners. A *runner* is a
//! Tokio task that takes the steps for one task, as [`crate::tasks::next_step`] decides them. That module has
//! the diagram of the steps.
//!
//! The modules add methods to [`Worker`] and to the runner. They form no import cycle: the table lists them
//! from the highest layer to the lowest.
//!
//! | module | content |
//! |---|---|
//! | `recover` | takes over the tasks of an earlier agent |
//! | `tools` | containers of `wharf exec --image`, beside a task |
//! | `queries` | read access for the rest of the agent |
//! | `moving` | live migration and checkpoints |
//! | `standalone` | steps of standalone containers, which can be started again |
//! | `steps` | steps of all tasks: prepare, start, monitor, drain, clean up |
//! | `preparation_failure` | errors before the start of a container, and whether a retry can succeed |
//! | `ordering` | rules that make tasks wait for each other |
//! | `storage` | mounts and volumes |
//! | `networks` | keeps a running task in the networks of its assignment |
//! | `etc_files` | a container's `hosts`, `hostname` and `resolv.conf` |
//! | `execs` | commands that users run in containers |
//! | `ended_logs`, `removed_logs` | keep the logs of ended tasks, and of removed tasks |
//! | `controllers` | tracks whether a controller answers, and what may start without one |
//! | `local_restart` | restarts ended tasks while no controller answers |
//! | `only_node` | decides what a cluster's only node starts after a reboot without controllers |
//! | `runner` | the loop of one task |
//! | `entry` | what the worker stores for each task |
//! | `requests` | requests to a runner, and their results |
//! | `clients` | clients that attach to a standalone container, such as `docker run` |
//! | `prepared` | the record of what was prepared for a task |
//! | `slot_writer` | identifies the slot and the data that a task writes |
//! | `exit` | describes how a container has ended |
//! | `node_trouble` | marks the failures of tasks that the node has caused |

mod clients;
mod controllers;
mod ended_logs;
mod entry;
mod etc_files;
mod execs;
pub(crate) mod exit;
mod local_restart;
mod moving;
mod networks;
mod node_trouble;
mod only_node;
mod ordering;
mod preparation_failure;
mod prepared;
mod queries;
mod recover;
mod removed_logs;
mod requests;
mod runner;
mod slot_writer;
mod standalone;
mod steps;
mod storage;
mod tools;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Notify, Semaphore, watch};
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{DesiredState, TaskState, ids::TaskId};
use wharf_proto::v1::{self, Generation};
use wharf_runtime::api::{ContainerRuntime, LogDriver, RuntimeError};

use crate::error::format_error;
use crate::images::ImageSource;
use crate::network::ports::NodePort;
use crate::network::{Network, NetworkError};
use crate::registries::RegistryAccess;
use crate::store::Store;
use crate::tasks::next_step::{Step, next_steps};
use crate::tasks::reports::Reports;
use crate::tasks::secrets::Secrets;
use crate::tasks::task::{Status, TaskAssignment};
use crate::volumes::csi::CsiVolumes;
use crate::volumes::plugins::PluginVolumes;
use crate::volumes::standby::Standbys;

pub(crate) use clients::Registration;
use controllers::SessionStatus;
use ended_logs::EndedLogs;
use entry::{Assignment, TaskEntry};
pub(crate) use moving::MOVED_AWAY;
pub use node_trouble::FailureCause;
pub use prepared::PreparedContainer;
use removed_logs::RemovedLogs;
pub(crate) use requests::{
    ContainerRoot, RequestError, StartFailure, StartOutcome, StopOptions, StopOutcome,
};
pub use slot_writer::SlotWriter;
pub(crate) use storage::adopted_files::{AdoptedSlot, ChangedPaths};
pub(crate) use storage::adopted_volumes::{AdoptedCopy, measure_room};
use storage::data_memory::DataMemory;
pub(crate) use storage::data_memory::find_lasting_memory;
pub use storage::directories::TaskDirectories;
use storage::image_directories::DirectoryLock;
pub(crate) use storage::named_volumes::unmount_all;
use storage::new_volumes::VolumeUsers;
use storage::paused_writers::PauseCounts;
pub use storage::project_directories::Conflicts;
use storage::project_directories::ProjectDirectories;
use storage::start_gate::StartGate;
use storage::volume_inventory::VolumeInventory;
pub(crate) use storage::volume_inventory::{list_volumes, list_volumes_with_data};
use storage::volume_sizes::VolumeSizes;
pub(crate) use storage::volume_transfer::stream_data;
pub(crate) use tools::ToolError;

/// Number of tasks for each processor that are prepared and started at the same time. More of them would only
/// wait for processors and kernel locks.
const STARTS_PER_CPU: usize = 4;
/// Number of tasks for each processor that are cleaned up at the same time.
const CLEANUPS_PER_CPU: usize = 2;

/// Components that the worker uses.
pub struct Components {
    /// Runs containers.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Pulls images.
    pub images: Arc<dyn ImageSource>,
    /// Settings for registries.
    pub registries: Arc<RegistryAccess>,
    /// Connects containers to networks.
    pub network: Arc<dyn Network>,
    /// Stores secrets and configs.
    pub secrets: Arc<Secrets>,
    /// Stores the assignment and the tasks' states.
    pub store: Store,
    /// Collects task states for the controller.
    pub reports: Arc<Reports>,
    /// Paths and defaults of the node.
    pub node_config: NodeConfig,
}

/// Paths and defaults that apply to all containers of the node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Directory of the agent's data.
    pub data_dir: PathBuf,
    /// Directory of volumes.
    pub volumes_dir: PathBuf,
    /// Time without a session after which the node starts ended tasks again by itself.
    pub controller_timeout: Duration,
    /// Directory for files that are mounted into running containers, with a subdirectory for each task.
    pub tasks_dir: PathBuf,
    /// File that lists the node's name servers.
    pub resolv_conf: PathBuf,
    /// Address of the node's DNS server; if absent, containers use the node's name servers.
    pub dns_server: Option<IpAddr>,
    /// The node's hosts file, which is also used by containers in the node's own network.
    pub hosts_file: PathBuf,
    /// Parent of the containers' cgroups.
    pub cgroup_parent: String,
    /// Name of the node.
    pub name: String,
    /// Id of the node in the cluster.
    pub id: String,
    /// Log driver of tasks that select none.
    pub log_driver: Option<LogDriver>,
    /// User namespace of containers; if absent, they use the node's user ids.
    pub user_namespace: Option<UserNamespace>,
    /// Directories with CDI specifications of the node's devices.
    pub cdi_dirs: Vec<PathBuf>,
    /// Socket that leads to the cluster's endpoint of the Docker Engine API.
    pub cluster_socket: PathBuf,
    /// Directories with the same files on every node.
    pub shared_dirs: Vec<PathBuf>,
    /// Directories with the sockets or addresses of volume plugins.
    pub plugin_dirs: Vec<PathBuf>,
}

impl NodeConfig {
    /// Returns the directory for a task's files.
    pub(crate) fn task_dir(&self, task: TaskId) -> PathBuf {
        self.tasks_dir.join(task.to_string())
    }
}

/// Reason why an assignment was rejected.
#[derive(Debug, Error)]
pub enum AssignError {
    /// The id or the desired state of a task is not valid.
    #[error("the controller assigned a task that is not valid: {0}")]
    Malformed(String),
}

/// Change of the assignment.
#[derive(Debug, Clone, Default)]
pub struct AssignmentChange {
    /// Position in the sequence of changes.
    pub generation: Generation,
    /// Set if `tasks` is the complete assignment.
    pub is_complete: bool,
    /// New tasks, and known tasks with a new desired state or other networks.
    pub tasks: Vec<v1::AssignedTask>,
    /// Tasks to stop and remove.
    pub removed: Vec<TaskId>,
}

/// Runs the node's tasks.
///
/// Locks that are held together are taken in this order: `copy_pauses`, then `tasks`, then the locks inside
/// of a task's entry (a borrow of its `assignment` is one) or of `components`. The other `Mutex` fields of
/// this struct are not held together with `tasks`.
pub struct Worker {
    components: Components,

    // The assignment and its tasks.
    /// Position of the current assignment in the controllers' sequence of changes.
    generation: Mutex<Generation>,
    /// The assigned tasks, and tasks that are no longer assigned but whose removal has not finished.
    tasks: Mutex<BTreeMap<TaskId, TaskEntry>>,
    /// Notified when a task is assigned or changes its state.
    task_changed: Notify,

    // Logs that are kept, up to a limit, after their tasks have ended or were removed.
    ended_logs: EndedLogs,
    removed_logs: RemovedLogs,

    // Volumes and mounts.
    /// Volumes on this node, also empty ones.
    volumes: VolumeInventory,
    /// Tasks that use each volume.
    volume_users: Arc<VolumeUsers>,
    start_gate: StartGate,
    volume_sizes: VolumeSizes,
    /// Writable bind mounts of Compose projects' files, which are stored as volumes.
    project_directories: Arc<ProjectDirectories>,
    /// Lock for the directories of the paths that only images declare. It is taken before `tasks`.
    image_directories: Arc<DirectoryLock>,
    /// What the node has seen of the paths and volumes of its tasks.
    data_memory: DataMemory,
    plugin_volumes: PluginVolumes,
    csi_volumes: CsiVolumes,
    /// Volumes that are replicated to or from a second node.
    standbys: Arc<Standbys>,
    /// Directories that running tasks use through bind mounts.
    directories: watch::Sender<BTreeMap<TaskId, TaskDirectories>>,
    /// Numbers of volume moves that were cancelled. Data that still arrives for these moves is deleted.
    cancelled_moves: Mutex<BTreeSet<u64>>,

    // Tasks in a special situation.
    /// Tasks that are paused while their volumes are copied.
    copy_pauses: PauseCounts,
    /// Tasks whose memory is being saved or restored, for a live migration or a checkpoint.
    moving_tasks: Mutex<BTreeSet<TaskId>>,
    /// Tasks in which `exec` commands of users may be running.
    entered_tasks: Mutex<BTreeSet<TaskId>>,
    /// Containers of `wharf exec --image` that this agent has started, and not removed yet.
    tools: Mutex<BTreeMap<TaskId, tools::ToolLock>>,
    /// Tasks to which no node opens new connections any more, so that they may be stopped.
    released: Mutex<BTreeSet<TaskId>>,
    /// Ports at which each service listened before a release stopped it, with that time, by the id of the
    /// service.
    former_listeners: Mutex<BTreeMap<String, (tokio::time::Instant, BTreeSet<u16>)>>,
    /// Stacks whose tasks must not start, because their data is on its way from or to Docker.
    fenced_stacks: Mutex<BTreeSet<String>>,
    /// Stacks that were fenced, each with the end of its fence.
    unfenced_stacks: Mutex<Vec<(String, std::time::Instant)>>,
    /// Held while the own files of a task are saved for Docker.
    saving_files: tokio::sync::Mutex<()>,
    /// Tasks that are starting the server of a database, and whose status does not show that yet.
    starting_databases: Mutex<BTreeSet<TaskId>>,

    // Limits of concurrent work.
    /// Limits the number of tasks that are prepared and started at the same time, because both need
    /// processors and kernel locks.
    start_queue: ordering::start_queue::StartQueue,
    /// Limits the number of clean-ups separately, so that they never delay the start of tasks.
    cleanup_permits: Semaphore,

    // Conditions of the whole node, which the runners watch.
    /// `None` until the machine shuts down; then the tasks whose containers must not stop yet.
    stop_later: watch::Sender<Option<BTreeSet<TaskId>>>,
    /// Session with the leading controller.
    session: watch::Sender<SessionStatus>,
    /// False after a restart of the machine, until a controller has sent the assignment. The stored tasks may
    /// have been replaced on other nodes meanwhile.
    is_assignment_confirmed: watch::Sender<bool>,
}

impl Worker {
    /// Starts the worker, and takes over the tasks of an earlier agent.
    ///
    /// # Errors
    /// If the existing containers, files or records cannot be read.
    pub async fn start(components: Components) -> anyhow::Result<Arc<Self>> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        // Examining many containers can take longer than the lease that the previous agent has left.
        let _renewals = components.renew_leases();
        let tasks = recover::recover(&components).await?;
        let generation = components.store.generation()?;
        // After a restart of the machine, a controller has to confirm the stored tasks, if there are any.
        let is_confirmed = tasks.is_empty() || controllers::was_assigned_since_boot(&components.node_config);
        if !is_confirmed {
            tracing::info!("the machine was restarted: services start when a controller has confirmed them");
            controllers::mark_unconfirmed(&components.node_config)
                .context("cannot write to the run directory")?;
        }
        let NodeConfig { plugin_dirs, volumes_dir, .. } = &components.node_config;
        let is_active = |id| {
            tasks.contains_key(&id)
                && components.reports.get(id).is_none_or(|status| !status.state.is_final())
        };
        let plugin_volumes = PluginVolumes::new(plugin_dirs.clone(), volumes_dir.clone(), is_active);
        // Like the leases, this directory is beside `tasks_dir`, so a restart of the machine empties it.
        let csi_grants = components.node_config.tasks_dir.with_file_name("csi");
        let logs_dir = find_logs_dir(components.runtime.as_ref());
        let removed_logs = RemovedLogs::load(&logs_dir, |id| tasks.contains_key(&id));
        let worker = Arc::new(Worker {
            removed_logs,
            plugin_volumes,
            csi_volumes: CsiVolumes::new(volumes_dir.clone(), csi_grants),
            standbys: components.load_standbys(),
            volume_sizes: VolumeSizes::default(),
            project_directories: Arc::default(),
            image_directories: Arc::default(),
            data_memory: DataMemory::open(&components.node_config.data_dir),
            copy_pauses: PauseCounts::default(),
            start_gate: StartGate::default(),
            moving_tasks: Mutex::default(),
            tools: Mutex::default(),
            // Commands outlive an agent, so any recovered task may have some.
            entered_tasks: Mutex::new(tasks.keys().copied().collect()),
            volumes: VolumeInventory::new(&components.node_config.volumes_dir),
            volume_users: Arc::new(VolumeUsers::new(&components.node_config.volumes_dir)),
            directories: watch::Sender::default(),
            cancelled_moves: Mutex::default(),
            components,
            generation: Mutex::new(generation),
            tasks: Mutex::new(tasks),
            ended_logs: EndedLogs::default(),
            released: Mutex::default(),
            former_listeners: Mutex::default(),
            fenced_stacks: Mutex::default(),
            unfenced_stacks: Mutex::default(),
            saving_files: tokio::sync::Mutex::default(),
            starting_databases: Mutex::default(),
            task_changed: Notify::new(),
            start_queue: ordering::start_queue::StartQueue::new(STARTS_PER_CPU * cpus),
            cleanup_permits: Semaphore::new(CLEANUPS_PER_CPU * cpus),
            stop_later: watch::Sender::default(),
            session: watch::Sender::new(SessionStatus::new()),
            is_assignment_confirmed: watch::Sender::new(is_confirmed),
        });
        for (id, status) in worker.components.store.statuses()? {
            // Logs of ended tasks are kept for a limited time, which a restart of the agent does not extend.
            if status.state.is_final() {
                worker.retain_log(id, status.at).await;
            }
        }
        // The previous agent may have ended in the middle of a job. Its incomplete copies of volumes are
        // first marked as removed, so that the next call deletes them.
        storage::named_volumes::mark_incomplete_removed(&worker.components.node_config.volumes_dir);
        worker.delete_removed_volumes();
        if let Err(error) = crate::volumes::points::Loaded::remove_abandoned(worker.volumes_dir()) {
            tracing::warn!(%error, "cannot remove the data of an interrupted restore");
        }
        tokio::spawn(worker.clone().expire_points());
        // It may also have left containers paused, for the copy of a volume or for a live migration.
        worker.resume_after_interrupted_copies().await;
        worker.end_interrupted_moves();
        // The default generation means that no assignment is stored. Runners would then take all containers
        // as unassigned, and stop them. So they start only when a controller has sent an assignment.
        if generation != Generation::default() {
            worker.start_needed_runners();
        }
        Ok(worker)
    }

    /// Returns the generation of the current assignment.
    pub fn generation(&self) -> Generation {
        *self.generation.lock()
    }

    /// Stores a change of the assignment, then starts to apply it.
    ///
    /// # Errors
    /// If the change is not valid. In this case, nothing is changed.
    pub async fn assign(self: &Arc<Self>, change: AssignmentChange) -> Result<(), AssignError> {
        let mut assigned = BTreeMap::new();
        let mut records = Vec::with_capacity(change.tasks.len());
        for record in change.tasks {
            let task = TaskAssignment::try_from(record.clone())
                .map_err(|error| AssignError::Malformed(format_error(&error)))?;
            records.push((task.id, record));
            assigned.insert(task.id, task);
        }
        let mut removed: BTreeSet<TaskId> = change.removed.into_iter().collect();
        if change.is_complete {
            removed.extend(self.tasks.lock().keys().filter(|id| !assigned.contains_key(id)));
        }
        let removed: Vec<TaskId> = removed.into_iter().collect();
        // The logs of removed tasks are kept under the tasks' names. These names are only in the assignment,
        // so they are recorded before the assignment changes.
        self.record_removals(&removed).await;
        for (id, _) in &records {
            self.forget_removal(*id).await;
        }
        // The change is written to the disk before a runner sees it; `forward_to_runners` says why.
        self.components.store.assign(&change.generation, &records, &removed);
        // If the disk rejects the write, the store repeats it later.
        let write_error = self.components.store.flush().await.err().map(|error| error.to_string());
        let changed: Vec<TaskId> = assigned.keys().copied().collect();
        self.forward_to_runners(assigned, &removed, write_error.as_deref());
        *self.generation.lock() = change.generation;
        // The remaining calls must follow `forward_to_runners`. They read the new assignment, or they let
        // runners continue, which must not act on the old one.
        self.remove_unused_secrets();
        self.name_image_volumes(&changed);
        self.confirm_assignment();
        self.start_needed_runners();
        self.task_changed.notify_waiters();
        // The next message may remove the volume that this data has become, and must find it.
        for id in removed {
            if self.status(id).is_some_and(|status| status.state.is_final()) {
                // The removal of the task tries again, and logs the error.
                let _ = self.rescue_image_directories(id).await;
            }
        }
        Ok(())
    }

    /// Passes new and changed assignments to the tasks' runners, and unassigns the `removed` tasks.
    ///
    /// `write_error` is set if the assignment could not be stored. A container may start only if its task is
    /// stored, so that a restarted agent knows it. So new tasks are then rejected, while changes of known
    /// tasks still apply. A user's restart may be what frees the disk, and the controllers stop the old task
    /// only when the new one is ready. So that task is accepted, and must be stored just before its start.
    fn forward_to_runners(
        &self,
        assigned: BTreeMap<TaskId, TaskAssignment>,
        removed: &[TaskId],
        write_error: Option<&str>,
    ) {
        let mut tasks = self.tasks.lock();
        for (id, mut task) in assigned {
            if let Some(reason) = write_error
                && !tasks.contains_key(&id)
                && !task.may_free_disk()
            {
                self.reject(id, reason);
            }
            // The entry of a rejected task begins with that final state, so the task never starts.
            let entry = tasks
                .entry(id)
                .or_insert_with(|| TaskEntry::for_new_task(self.status(id).map(|status| status.state)));
            // The desired state only moves forward (ready, running, shutdown, remove), even if a controller
            // sends an earlier state.
            let previous_desired = entry.assignment.borrow().desired();
            if let Some(previous_desired) = previous_desired {
                task.desired = previous_desired.max(task.desired);
            }
            let records_data = task.accepted_data.is_some();
            let previous = entry.assignment.send_replace(Assignment { task: Some(Arc::new(task)) });
            // The controllers have dropped the findings so far, because their feature level was too low.
            if records_data && previous.task.is_some_and(|task| task.accepted_data.is_none()) {
                self.components.reports.repeat(id);
            }
        }
        for entry in removed.iter().filter_map(|id| tasks.get(id)) {
            entry.assignment.send_replace(Assignment { task: None });
        }
    }

    /// Rejects a new task before anything is created for it.
    fn reject(&self, id: TaskId, reason: &str) {
        let status = Status { never_started: true, ..Status::new(TaskState::Rejected, reason) };
        if let Err(error) = self.components.store.set_status(id, &status) {
            tracing::error!(task = %id, %error, "cannot store the status of a task");
        }
        self.components.reports.set(id, status);
    }

    /// Applies a change of the cluster's networks.
    ///
    /// # Errors
    /// If the node cannot apply the change.
    pub async fn apply_network_update(&self, update: v1::NetworkNews) -> Result<(), NetworkError> {
        self.components.network.apply_update(update).await
    }

    /// Returns the ports that other programs of the node occupy; see [`Network::watch_taken_ports`].
    pub(crate) fn watch_taken_ports(&self) -> Option<watch::Receiver<BTreeSet<NodePort>>> {
        self.components.network.watch_taken_ports()
    }

    /// Marks tasks to which no node opens new connections any more. They may be stopped now.
    pub fn mark_released(&self, tasks: impl Iterator<Item = TaskId>) {
        self.released.lock().extend(tasks);
        self.task_changed.notify_waiters();
    }

    /// Removes the secrets, configs and files of Compose projects that are no longer needed. Only tasks whose
    /// desired state is `Ready` or `Running` need them.
    fn remove_unused_secrets(&self) {
        let assigned = self.assignments();
        let active = assigned.iter().filter(|task| task.desired <= DesiredState::Running);
        let specs = active.filter_map(|task| task.container.as_ref().ok());
        let secrets = &self.components.secrets;
        secrets.retain(specs.clone().flat_map(|spec| &spec.files));
        secrets.project_files().retain(specs.flat_map(wharf_model::ContainerSpec::project_versions));
    }

    /// Starts a runner for every idle task whose next step is not `Wait`. A task is *idle* while it has no
    /// runner. The step may be any, also to stop or remove the task.
    fn start_needed_runners(self: &Arc<Self>) {
        let mut tasks = self.tasks.lock();
        let mut assigned = BTreeMap::new();
        let mut observed = BTreeMap::new();
        for (id, entry) in tasks.iter() {
            let Some(idle) = &entry.idle else { continue };
            if let Some(desired) = entry.assignment.borrow().desired() {
                assigned.insert(*id, desired);
            }
            observed.insert(*id, idle.observed);
        }
        for (id, step) in next_steps(&assigned, &observed) {
            // A task that the shutdown has ended has no step, but the only node may start it again.
            let may_start_again = !self.is_confirmed() && assigned.get(&id) == Some(&DesiredState::Running);
            if step == Step::Wait && !may_start_again {
                continue;
            }
            if let Some(entry) = tasks.get_mut(&id) {
                runner::start_if_idle(self, id, entry);
            }
        }
    }

    /// Pauses or resumes a task's container. The runner then reports the new state.
    ///
    /// # Errors
    /// If the container does not run or is held, or the runtime fails. A container is *held* while a live
    /// migration or a checkpoint has paused it to save its memory. Nobody else may resume it then.
    pub async fn set_paused(&self, task: TaskId, paused: bool) -> Result<(), RuntimeError> {
        self.check_not_held(task)?;
        self.set_paused_ignoring_hold(task, paused).await
    }

    /// Pauses or resumes a container, even a held one, and notifies its runner. `moving/departure.rs` calls
    /// this function directly, to begin and end a hold.
    async fn set_paused_ignoring_hold(&self, task: TaskId, paused: bool) -> Result<(), RuntimeError> {
        self.components.runtime.set_paused(&task.to_string(), paused).await?;
        if let Some(entry) = self.tasks.lock().get(&task) {
            entry.pauses.send_replace(());
        }
        self.pass_pause_to_tools(task).await
    }
}

/// Returns the directory that contains the log directories of all tasks.
fn find_logs_dir(runtime: &dyn ContainerRuntime) -> PathBuf {
    // The runtime only tells the directory of one container, `LOGS/ID`. It merely joins the path, so no
    // container with this id has to exist.
    const ANY_ID: &str = "0";
    wharf_files::parent(&runtime.log_dir(ANY_ID)).to_owned()
}
