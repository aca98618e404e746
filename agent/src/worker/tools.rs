//! Runs *tools*: containers of other images in the namespaces of a task, for `wharf exec --image`.
//!
//! Like a step of `pre_start`, a tool has a container and a root filesystem under an id that follows from the
//! task's. It is removed when its client leaves or its task ends. Nothing records it, so the next agent
//! removes it like any container that is not assigned.
//!
//! A tool can write to the task's volumes through `/proc/PID/root`. So a task counts as paused, or as ended,
//! only when its tools are.

use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use thiserror::Error;
use tokio::sync::oneshot;
use wharf_image::ImageRecord;
use wharf_model::ids::TaskId;
use wharf_proto::v1::Exec;
use wharf_runtime::api::{CreateError, CreateRequest, LogOptions, RuntimeError};
use wharf_runtime::spec::{ContainerSpec, Network};

use super::ordering::shared_namespaces::OpenNamespaces;
use super::{PreparedContainer, Worker};
use crate::error::format_error;
use crate::spec;

/// Largest number of tools beside one task. Each has the task's limits, so this bounds their sum.
const MAX_TOOLS: u64 = 4;
/// Time between two comparisons of a tool's pause with its task's.
const PAUSE_INTERVAL: Duration = Duration::from_millis(500);

/// Lock of a tool, which is held while it is started, paused, resumed, killed or removed.
pub(super) type ToolLock = Arc<tokio::sync::Mutex<()>>;

/// Returns the ids for the tools of a task. No task has them, because the cluster counts from 1, and no step
/// of `pre_start`.
fn list_tool_ids(task: TaskId) -> impl Iterator<Item = TaskId> {
    // The tool of an earlier agent is removed like a task, but has no tools itself.
    let count = if task.0 >> 60 == 0 { MAX_TOOLS } else { 0 };
    (1..=count).map(move |number| TaskId(task.0 | (number << 60)))
}

/// Treats a container that has ended, or has not started, as success.
fn ignore_absent(result: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
    match result {
        Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) => Ok(()),
        result => result,
    }
}

/// Reason why a tool was not started.
#[derive(Debug, Error)]
pub(crate) enum ToolError {
    /// The task's container cannot be entered.
    #[error(transparent)]
    Task(#[from] RuntimeError),
    /// The tool's container has not started.
    #[error(transparent)]
    Create(#[from] CreateError),
    #[error("it has {MAX_TOOLS} tools already; end one of them")]
    TooMany,
    #[error("{}", format_error(.0))]
    Other(anyhow::Error),
}

/// Tool that has started. Its container is removed when this is dropped.
pub(crate) struct Tool {
    pub(crate) container_id: String,
    _in_use: oneshot::Sender<()>,
}

impl Worker {
    /// Starts a tool beside a task. Its output waits until the caller attaches.
    pub(crate) async fn start_tool(
        self: &Arc<Self>,
        task: TaskId,
        image: Arc<ImageRecord>,
        exec: Exec,
    ) -> Result<Tool, ToolError> {
        let (id, lock) = self.reserve_tool_id(task).ok_or(ToolError::TooMany)?;
        let (in_use, released) = oneshot::channel::<()>();
        let (report, started) = oneshot::channel();
        let worker = self.clone();
        // The caller is dropped when its client leaves. That must interrupt neither the start nor the
        // removal.
        tokio::spawn(async move {
            let starting = lock.lock().await;
            let result = Box::pin(worker.create_tool(id, task, &image, &exec)).await;
            drop(starting);
            let has_started = result.is_ok();
            // Nobody listens if the client has left.
            let _ = report.send(result);
            if has_started {
                tokio::select! {
                    _ = released => {}
                    () = worker.follow_pauses(task, id, &lock) => {}
                }
            }
            let _removing = lock.lock().await;
            if let Err(error) = worker.remove_tool(id).await {
                // The id stays reserved, and the next agent repeats the removal.
                tracing::warn!(%task, error = format_error(&error), "cannot remove the container of a tool");
                return;
            }
            worker.tools.lock().remove(&id);
        });
        started.await.context("its start was interrupted").map_err(ToolError::Other)??;
        Ok(Tool { container_id: id.to_string(), _in_use: in_use })
    }

    fn reserve_tool_id(&self, task: TaskId) -> Option<(TaskId, ToolLock)> {
        list_tool_ids(task).filter(|id| !self.is_left_over(*id)).find_map(|id| {
            match self.tools.lock().entry(id) {
                Entry::Vacant(free) => Some((id, free.insert(ToolLock::default()).clone())),
                Entry::Occupied(_) => None,
            }
        })
    }

    /// Returns whether an id is that of an earlier agent's tool, which is still being removed.
    fn is_left_over(&self, id: TaskId) -> bool {
        self.tasks.lock().contains_key(&id)
    }

    fn find_tool_lock(&self, id: TaskId) -> Option<ToolLock> {
        self.tools.lock().get(&id).cloned()
    }

    /// Pauses or resumes the tools of a task, after that was done to the task. None starts beside a paused
    /// task.
    pub(super) async fn pass_pause_to_tools(&self, task: TaskId) -> Result<(), RuntimeError> {
        for id in list_tool_ids(task) {
            if let Some(lock) = self.find_tool_lock(id) {
                self.copy_pause(task, id, &lock).await?;
            } else if self.is_left_over(id) {
                self.kill_tool(id).await?;
            }
        }
        Ok(())
    }

    /// Keeps a tool as paused as its task, and never returns. A stop or a kill resumes only the task, which
    /// with cgroup v1 cannot end beside a paused tool.
    async fn follow_pauses(&self, task: TaskId, tool: TaskId, lock: &ToolLock) {
        loop {
            tokio::time::sleep(PAUSE_INTERVAL).await;
            // After an error, the next round repeats this.
            let _ = self.copy_pause(task, tool, lock).await;
        }
    }

    /// Pauses a tool if its task is paused, and resumes it otherwise.
    async fn copy_pause(&self, task: TaskId, tool: TaskId, lock: &ToolLock) -> Result<(), RuntimeError> {
        let _changing = lock.lock().await;
        let runtime = &self.components.runtime;
        let tool = tool.to_string();
        let copy = async {
            let is_paused = runtime.inspect(&task.to_string()).await?.paused;
            if runtime.inspect(&tool).await?.paused == is_paused {
                return Ok(());
            }
            runtime.set_paused(&tool, is_paused).await
        };
        ignore_absent(copy.await)
    }

    /// Kills the tools of a task that has ended, and waits for their end. The kernel does that only if the
    /// pid namespace is the task's own.
    pub(super) async fn end_tools(&self, task: TaskId) {
        for id in list_tool_ids(task) {
            let left_over = self.is_left_over(id).then(ToolLock::default);
            let Some(lock) = self.find_tool_lock(id).or(left_over) else { continue };
            let _changing = lock.lock().await;
            if let Err(error) = self.kill_tool(id).await {
                tracing::warn!(%task, %error, "cannot kill a tool of a task that has ended");
            }
        }
    }

    async fn kill_tool(&self, id: TaskId) -> Result<(), RuntimeError> {
        let (runtime, id) = (&self.components.runtime, id.to_string());
        ignore_absent(runtime.signal(&id, libc::SIGKILL).await)?;
        ignore_absent(runtime.wait(&id).await.map(drop))
    }

    async fn create_tool(
        &self,
        id: TaskId,
        task: TaskId,
        image: &ImageRecord,
        exec: &Exec,
    ) -> Result<(), ToolError> {
        let runtime = self.runtime();
        let task_id = task.to_string();
        let running = runtime.inspect(&task_id).await?;
        if running.paused {
            return Err(RuntimeError::Paused(task_id).into());
        }
        let Some(prepared) = PreparedContainer::load(&self.components.node_config.task_dir(task)) else {
            return Err(RuntimeError::NotRunning(task_id).into());
        };
        let users = prepared.container.users;
        let status = std::fs::read(format!("/proc/{}/status", running.pid)).unwrap_or_default();
        let first_id = users.map_or(0, |users| users.first);
        let Some(user) = spec::parse_process_user(&String::from_utf8_lossy(&status), first_id) else {
            return Err(RuntimeError::NotRunning(task_id).into());
        };
        let user_namespace = self.components.node_config.user_namespace.clone().filter(|_| users.is_some());
        let rootfs = self.components.images.prepare(id, image, user_namespace).await;
        let rootfs = rootfs.context("cannot mount the tool's image").map_err(ToolError::Other)?;
        let mut container =
            spec::create_tool_container(id, &rootfs, exec, &image.config, prepared.container, user);
        let namespaces = join_namespaces(&mut container, running.pid);
        // If the task has ended meanwhile, its process id may belong to another container.
        if runtime.inspect(&task_id).await?.pid != running.pid {
            return Err(RuntimeError::NotRunning(task_id).into());
        }
        let _namespaces = namespaces.context("cannot open its namespaces").map_err(ToolError::Other)?;
        let request =
            CreateRequest { spec: container, runtime: prepared.runtime, log: LogOptions::default() };
        runtime.create(request).await?;
        Ok(())
    }

    /// Kills the container of a tool, and removes it with its log and its root filesystem.
    async fn remove_tool(&self, id: TaskId) -> anyhow::Result<()> {
        let components = &self.components;
        components.runtime.delete(&id.to_string()).await?;
        components.runtime.remove_logs(&id.to_string()).await?;
        components.images.remove(id).await?;
        Ok(())
    }
}

/// Gives a container the namespaces of a process. The caller keeps the result until the container has
/// started.
fn join_namespaces(container: &mut ContainerSpec, pid: i32) -> std::io::Result<OpenNamespaces> {
    let mut namespaces = OpenNamespaces::default();
    let shared = &mut container.shared_namespaces;
    let has_own_users = container.users.is_some();
    if has_own_users {
        shared.user = Some(namespaces.open(pid, "user")?);
    }
    // The runtime enters the user namespace first, and then may not open the agent's files. It may open only
    // those of processes in that namespace, so a reused process id cannot lead it to another container.
    let mut locate = |kind: &str| -> std::io::Result<PathBuf> {
        if has_own_users { Ok(format!("/proc/{pid}/ns/{kind}").into()) } else { namespaces.open(pid, kind) }
    };
    shared.pid = Some(locate("pid")?);
    shared.ipc = Some(locate("ipc")?);
    shared.uts = Some(locate("uts")?);
    if container.network != Network::Host {
        container.network = Network::Path(namespaces.open(pid, "net")?);
    }
    Ok(namespaces)
}
