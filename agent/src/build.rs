//! Runs the commands of image builds (`RUN` in a Dockerfile) in containers of the node's runtime, on the
//! node's bridge, and gives their downloads (`ADD`) the same network. The crate `wharf_build` calls it
//! through the trait [`ContainerRunner`].

mod output;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::task::JoinHandle;
use wharf_build::dockerfile::RunNetwork;
use wharf_build::exec::{
    CommandSettings, Container, ContainerRunner, MountSource, NAME_PREFIX, Output, UserNetwork,
};
use wharf_files::if_exists;
use wharf_model::{Dns, ids::TaskId};
use wharf_runtime::api::{ContainerRuntime, CreateRequest, LogOptions, RuntimeError};
use wharf_runtime::spec::{
    ContainerSpec, Mount, MountKind, Network as Namespace, Propagation, Submounts, User,
};

use crate::error::format_error;
use crate::network::{AttachOptions, Attachment, Network, NetworkError};
use crate::spec;
use crate::worker::NodeConfig;
use output::LogForwarder;

/// Maximum size of each log file of a command. The log files are deleted with the container.
const MAX_LOG_FILE_BYTES: u64 = 16 << 20;
/// Timeout for removing the containers of earlier builds while the agent starts.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Smallest task id of a build command. The node's network identifies containers by task ids, so each command
/// gets a random task id that is larger than every id that the cluster assigns.
const MIN_BUILD_TASK_ID: u64 = 1 << 62;
/// Host name of a command that has its own network namespace.
const BUILD_HOSTNAME: &str = "build";

/// Runs the commands of image builds.
#[derive(Clone)]
pub struct NodeContainers {
    runtime: Arc<dyn ContainerRuntime>,
    network: Arc<dyn Network>,
    node_config: NodeConfig,
}

impl NodeContainers {
    /// Creates an instance that uses the node's runtime and network.
    pub fn new(
        runtime: Arc<dyn ContainerRuntime>,
        network: Arc<dyn Network>,
        node_config: NodeConfig,
    ) -> Self {
        NodeContainers { runtime, network, node_config }
    }

    /// Removes the containers that builds of an earlier agent process have left. Waits for the removals for
    /// at most `CLEAN_UP_TIMEOUT`, so that a removal that hangs does not keep the agent from starting.
    ///
    /// # Errors
    /// If the containers cannot be listed.
    pub async fn clean(&self) -> Result<(), RuntimeError> {
        let containers = self.runtime.list().await?;
        let removals: Vec<_> = containers
            .into_iter()
            .filter(|container| container.id.starts_with(NAME_PREFIX))
            .map(|container| tokio::spawn(remove(self.runtime.clone(), container.id)))
            .collect();
        // After the timeout, the removals continue in the background.
        let _ = tokio::time::timeout(CLEAN_UP_TIMEOUT, futures::future::join_all(removals)).await;
        Ok(())
    }
}

/// Removes a container of an earlier build and its logs. The worker removes the container's network and files
/// when it starts, because they belong to no assigned task.
async fn remove(runtime: Arc<dyn ContainerRuntime>, id: String) {
    let removed = async {
        runtime.delete(&id).await?;
        runtime.remove_logs(&id).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(id, %error, "cannot remove the container of an earlier build; the next agent retries");
    }
}

#[async_trait]
impl ContainerRunner for NodeContainers {
    async fn run(&self, container: Container, output: Output) -> Result<i32> {
        let (task, mut clean_up) = self.begin_command(container.id.clone());
        let attached = match container.network {
            RunNetwork::Default => clean_up.attach(container.blocks_metadata).await.map(Some),
            RunNetwork::None | RunNetwork::Host => Ok(None),
        };
        let exit_code = match attached {
            Ok(attached) => self.run_in(container, task, attached, output).await,
            Err(error) => Err(error),
        };
        let removal = clean_up.run().await;
        // If both the removal and the command have failed, the error of the removal is returned.
        let result = match removal {
            Ok(()) => exit_code,
            Err(error) => Err(error),
        };
        // The error is flattened to one text. The builder prints all sources of an error, which would repeat
        // its cause.
        result.map_err(|error| anyhow!(format_error(&error)))
    }

    async fn open_network(&self, settings: &CommandSettings) -> Result<UserNetwork> {
        // No container gets this name.
        let (task, mut clean_up) = self.begin_command(format!("{NAME_PREFIX}{:016x}", fastrand::u64(..)));
        let attached = clean_up.attach(/* blocks_metadata */ true).await;
        let attached = attached.map_err(|error| anyhow!(format_error(&error)))?;
        let directory = self.node_config.task_dir(task);
        self.write_etc_files(&directory, /* own_network */ true, Some(&attached), settings)?;
        let netns = attached.netns.clone();
        UserNetwork::start(move || enter_network(&netns, &directory), Box::new(clean_up)).await
    }
}

/// Moves the calling thread into a network namespace, and makes it resolve names with the files in
/// `directory`.
fn enter_network(netns: &Path, directory: &Path) -> io::Result<()> {
    const NONE: Option<&str> = None;
    setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    // The mounts below must not reach the node, but what the node unmounts must not stay busy here.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    for (name, target) in [(spec::HOSTS, "/etc/hosts"), (spec::RESOLV_CONF, "/etc/resolv.conf")] {
        if Path::new(target).exists() {
            mount(Some(directory.join(name).as_path()), target, NONE, MsFlags::MS_BIND, NONE)?;
        }
    }
    Ok(())
}

impl NodeContainers {
    /// Chooses the task id of a command, and returns it with the guard that removes the command's remains.
    fn begin_command(&self, container: String) -> (TaskId, CleanUp) {
        let task = TaskId(MIN_BUILD_TASK_ID | fastrand::u64(..MIN_BUILD_TASK_ID));
        (task, CleanUp(Some(StartedCommand { containers: self.clone(), container, task, attaching: None })))
    }

    /// Runs a command in a new container, and returns its exit code.
    async fn run_in(
        &self,
        container: Container,
        task: TaskId,
        attached: Option<Attachment>,
        output: Output,
    ) -> Result<i32> {
        let id = container.id.clone();
        let spec = self.create_spec(container, task, attached.as_ref())?;
        // With a second file, output that was not forwarded yet is still there after a rotation.
        let log = LogOptions { max_size: Some(MAX_LOG_FILE_BYTES), max_files: 2, ..LogOptions::default() };
        let request = CreateRequest { spec, runtime: None, log };
        self.runtime.create(request).await?;
        let log = LogForwarder::new(self.runtime.log_dir(&id), output);
        let exit = log.forward_until(self.runtime.wait(&id)).await?;
        ensure!(!exit.oom_killed, "the node does not have enough memory for the command: it was killed");
        Ok(exit.code)
    }

    /// Returns the spec of a command's container, after writing its files for `/etc`. `attached` is its
    /// attachment to the node's bridge, if it has one.
    fn create_spec(
        &self,
        container: Container,
        task: TaskId,
        attached: Option<&Attachment>,
    ) -> Result<ContainerSpec> {
        let settings = container.command_settings;
        let mut spec = ContainerSpec::new(container.id, container.rootfs, container.args);
        spec.shm_size = settings.shm_size;
        let ulimits =
            settings.ulimits.iter().map(|(name, (soft, hard))| spec::convert_ulimit(name, *soft, *hard));
        spec.ulimits = ulimits.collect::<Result<_, _>>()?;
        spec.env = container.env;
        spec.cwd = PathBuf::from(container.cwd);
        if !container.user.is_empty() {
            spec.user = User::Name(container.user);
        }
        // Package managers switch to other users, which may require set-user-id programs.
        spec.no_new_privileges = false;
        spec.cgroup_parent.clone_from(&self.node_config.cgroup_parent);
        spec.mounts = container
            .mounts
            .into_iter()
            .map(|mount| Mount {
                kind: match mount.source {
                    MountSource::Path(source) => MountKind::Bind {
                        source,
                        propagation: Propagation::Rprivate,
                        submounts: Submounts::Included,
                    },
                    MountSource::Memory(size) => MountKind::Tmpfs { size, mode: None, options: Vec::new() },
                },
                target: PathBuf::from(mount.target),
                read_only: mount.read_only,
            })
            .collect();
        spec.network = match (container.network, attached) {
            (RunNetwork::Host, _) => Namespace::Host,
            (_, Some(attached)) => Namespace::Path(attached.netns.clone()),
            (_, None) => Namespace::Isolated,
        };

        let own_network = container.network != RunNetwork::Host;
        let directory = self.node_config.task_dir(task);
        self.write_etc_files(&directory, own_network, attached, &settings)?;
        spec.hostname = own_network.then(|| BUILD_HOSTNAME.to_owned());
        spec.hosts_file = Some(directory.join(spec::HOSTS));
        spec.resolv_conf_file = Some(directory.join(spec::RESOLV_CONF));
        spec.hostname_file = own_network.then(|| directory.join(spec::HOSTNAME));
        Ok(spec)
    }

    /// Writes the files for the container's `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname` to
    /// `directory`. `own_network` is set unless the container shares the node's network namespace.
    fn write_etc_files(
        &self,
        directory: &Path,
        own_network: bool,
        attached: Option<&Attachment>,
        settings: &CommandSettings,
    ) -> Result<()> {
        // A file that the node lacks counts as empty.
        let read = |path: &PathBuf| std::fs::read_to_string(path).unwrap_or_default();
        let hosts = if own_network {
            let address = attached.map(|attached| attached.address);
            spec::create_hosts_file(
                address,
                Some(self.network.gateway()),
                BUILD_HOSTNAME,
                /* domain */ None,
                &settings.hosts,
            )
        } else {
            format!(
                "{}\n{}",
                read(&self.node_config.hosts_file),
                spec::format_extra_hosts(/* gateway */ None, &settings.hosts)
            )
        };
        // A command on the bridge uses the agent's DNS server, as tasks do. It may not reach the node's own
        // name servers, because they may be on the node's loopback interface.
        let node_resolv_conf = read(&self.node_config.resolv_conf);
        let dns = Dns::default();
        let resolv_conf = match self.node_config.dns_server {
            Some(server) if attached.is_some() => {
                spec::create_network_resolv_conf(&node_resolv_conf, server, &dns)
            }
            _ => spec::adapt_resolv_conf(&node_resolv_conf, own_network, &dns),
        };
        let files = [
            (spec::HOSTS, hosts),
            (spec::RESOLV_CONF, resolv_conf),
            (spec::HOSTNAME, format!("{BUILD_HOSTNAME}\n")),
        ];
        let describe_failure = || format!("cannot write to {}", directory.display());
        std::fs::create_dir_all(directory).with_context(describe_failure)?;
        for (name, text) in files {
            std::fs::write(directory.join(name), text).with_context(describe_failure)?;
        }
        Ok(())
    }

    async fn remove_container(&self, id: &str, task: TaskId) -> Result<()> {
        self.runtime.delete(id).await?;
        self.runtime.remove_logs(id).await?;
        self.network.detach(task).await?;
        if_exists(std::fs::remove_dir_all(self.node_config.task_dir(task)))?;
        Ok(())
    }
}

/// Command whose container and network have to be removed.
struct StartedCommand {
    containers: NodeContainers,
    /// Name of the container.
    container: String,
    task: TaskId,
    /// Attachment to the network, while it is in progress.
    attaching: Option<JoinHandle<Result<Attachment, NetworkError>>>,
}

impl StartedCommand {
    async fn remove(self) -> Result<()> {
        if let Some(attaching) = self.attaching {
            // A failed attachment leaves nothing to detach.
            let _ = attaching.await;
        }
        self.containers.remove_container(&self.container, self.task).await
    }
}

/// Removes a command's container and network, also when the build is cancelled. The value is `None` once the
/// removal has started.
struct CleanUp(Option<StartedCommand>);

impl CleanUp {
    /// Attaches the command to the node's bridge. The attachment continues if this call is cancelled, because
    /// only a complete attachment can be removed.
    async fn attach(&mut self, blocks_metadata: bool) -> Result<Attachment> {
        let Some(command) = &mut self.0 else { bail!("the command has been removed") };
        let network = command.containers.network.clone();
        let task = command.task;
        let options = AttachOptions { blocks_metadata, ..AttachOptions::default() };
        let attach = async move { network.attach(task, options).await };
        let attached = command.attaching.insert(tokio::spawn(attach)).await;
        command.attaching = None;
        Ok(attached??)
    }

    /// Removes the container and its network now, so that the caller learns of an error.
    async fn run(mut self) -> Result<()> {
        match self.0.take() {
            Some(command) => command.remove().await,
            None => Ok(()),
        }
    }
}

impl Drop for CleanUp {
    fn drop(&mut self) {
        let Some(command) = self.0.take() else { return };
        // Without a tokio runtime, this process is ending, and the next agent process removes the container.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let container = command.container.clone();
                if let Err(error) = command.remove().await {
                    tracing::warn!(
                        container,
                        error = format_error(&error),
                        "cannot remove the container of a build"
                    );
                }
            });
        }
    }
}
