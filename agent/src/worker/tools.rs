//! Runs *tools*: containers of other images in the namespaces of a task, for `wharf exec --image`.
//!
//! Like a step of `pre_start`, a tool has a container and a root filesystem under an id that follows from the
//! task's. It is removed when its client leaves or its task ends. Nothing records it, so the next agent
//! removes it like any container that is not assigned.

use std::sync::Arc;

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
    #[error(
        "it has a user namespace, which a tool cannot join; copy a static program into it with wharf cp, and \
         run that with wharf exec"
    )]
    UserNamespace,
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
        let id = self.reserve_tool_id(task).ok_or(ToolError::TooMany)?;
        let (in_use, released) = oneshot::channel::<()>();
        let (report, started) = oneshot::channel();
        let worker = self.clone();
        // The caller is dropped when its client leaves. That must interrupt neither the start nor the removal.
        tokio::spawn(async move {
            let result = Box::pin(worker.create_tool(id, task, &image, &exec)).await;
            let has_started = result.is_ok();
            // Nobody listens if the client has left.
            let _ = report.send(result);
            if has_started {
                // The end of the task does not kill the tool if the pid namespace is not the task's own.
                let runtime = worker.runtime();
                let (tool_id, task_id) = (id.to_string(), task.to_string());
                let kill_with_task = async {
                    let _ = runtime.wait(&task_id).await;
                    // This fails if the tool has ended already.
                    let _ = runtime.signal(&tool_id, libc::SIGKILL).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    _ = released => {}
                    () = kill_with_task => {}
                }
            }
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

    /// Reserves an id that no task has, because the cluster counts from 1, and no step of `pre_start`.
    fn reserve_tool_id(&self, task: TaskId) -> Option<TaskId> {
        let mut ids = (1..=MAX_TOOLS).map(|number| TaskId(task.0 | (number << 60)));
        // An entry belongs to a tool of an earlier agent, which is still being removed.
        ids.find(|id| {
            let is_left_over = self.tasks.lock().contains_key(id);
            !is_left_over && self.tools.lock().insert(*id)
        })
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
        if prepared.container.users.is_some() {
            return Err(ToolError::UserNamespace);
        }
        let status = std::fs::read(format!("/proc/{}/status", running.pid)).unwrap_or_default();
        let Some(user) = spec::parse_process_user(&String::from_utf8_lossy(&status)) else {
            return Err(RuntimeError::NotRunning(task_id).into());
        };
        let rootfs = self.components.images.prepare(id, image, /* user_namespace */ None).await;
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

/// Gives a container the namespaces of a process. The caller keeps the result until the container has started.
fn join_namespaces(container: &mut ContainerSpec, pid: i32) -> std::io::Result<OpenNamespaces> {
    let mut namespaces = OpenNamespaces::default();
    let shared = &mut container.shared_namespaces;
    shared.pid = Some(namespaces.open(pid, "pid")?);
    shared.ipc = Some(namespaces.open(pid, "ipc")?);
    shared.uts = Some(namespaces.open(pid, "uts")?);
    if container.network != Network::Host {
        container.network = Network::Path(namespaces.open(pid, "net")?);
    }
    Ok(namespaces)
}
