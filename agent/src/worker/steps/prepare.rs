//! Prepares a task for its start: pulls the image, and creates the root filesystem, the network, the volumes
//! and the files that the container needs.
//!
//! Paths of the stack's Compose project reach a container in two ways. *Project files* are read-only mounts.
//! A *project directory* is a writable mount, which is stored as a volume. Only standalone containers have a
//! `lifecycle`.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use wharf_image::ImageRecord;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{ContainerSpec, NetworkMode, PublishedPort, TaskState, local_name::find_naming_stack};
use wharf_runtime::api::{LogDriver, LogOptions};
use wharf_runtime::logs::has_local_files;
use wharf_runtime::spec::{IdRange, create_mount_point};

use super::own_files::Handover;
use crate::error::format_error;
use crate::host::cdi::DeviceCatalogue;
use crate::images::{ImageError, PullProgress};
use crate::network::view::ComposeTask;
use crate::network::{AttachOptions, Attachment, NetworkError};
use crate::spec::{self, MountRequest, NodeContext, SpecError};
use crate::tasks::encrypted_values::insert_encrypted_values;
use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::etc_files::add_hostname_variable;
use crate::worker::networks::list_requested_networks;
use crate::worker::ordering::links::find_named_links;
use crate::worker::ordering::permit::run_with_permit;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;
use crate::worker::slot_writer::SlotWriter;
use crate::worker::storage::data_check::DataWait;
use crate::worker::storage::mounts::Fill;
use crate::worker::storage::project_directories::TaskDirectoryMounts;
use crate::worker::{
    FailureCause, PreparedContainer, Worker,
    storage::{bind_mounts, mounted_volumes, mounts, volume_limits},
};

/// Interval at which the progress of a pull is reported. Each report becomes an entry in the controllers'
/// replicated log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait for another task to release a port, if a user starts a container and waits for the result.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for the clean-up of the previous task to release a fixed address. A failure would end the
/// update, so this suffices for a busy node.
const ADDRESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// Mounted root filesystem of a container.
pub(in crate::worker) struct MountedRoot {
    pub(in crate::worker) rootfs: PathBuf,
    /// User namespace to which its files belong, if any.
    pub(in crate::worker) user_namespace: Option<UserNamespace>,
    /// Mounts that the container needs, which are not in the root filesystem yet.
    pub(in crate::worker) mounts: Vec<wharf_runtime::spec::Mount>,
}

/// Settings of a container that were checked before anything was created for it.
pub(super) struct CheckedSettings {
    stop_signal: i32,
    mac_address: Option<[u8; 6]>,
    log: LogOptions,
    pub(super) user_namespace: Option<UserNamespace>,
    pub(super) mounts: Vec<MountRequest>,
}

impl Runner {
    /// Prepares the task. Returns early if the task is to stop.
    pub(in crate::worker) async fn prepare(&mut self, task: &TaskAssignment) {
        let spec = match &task.container {
            Ok(spec) => spec,
            Err(invalid) => return self.report(Status::new(TaskState::Rejected, invalid.to_string())),
        };
        // A command in the container of another task needs nothing of its own.
        if spec.exec_in.is_some() {
            self.observed.is_prepared = true;
            return self.report(Status::new(TaskState::Ready, ""));
        }
        // This comes before all steps that can fail. The files then stay with the slot's newest task, however
        // many attempts fail, while the records of older tasks are deleted.
        let Some(handover) = Box::pin(self.take_over_files(task)).await else { return };
        if !self.download_project_files(spec).await {
            return;
        }
        self.report(Status::new(TaskState::Preparing, format!("getting image {}", spec.image)));
        // From now on, there may be something to clean up when the task ends.
        self.observed.has_leftovers = true;
        if !self.wait_for_secrets(spec).await {
            return;
        }
        let Some(image) = Box::pin(self.pull_images(task, spec)).await else { return };
        if image.is_ok() && !Box::pin(self.wait_for_activation(task, spec)).await {
            return;
        }
        if image.is_ok() && !Box::pin(self.wait_for_end_of_isolation(task)).await {
            return;
        }
        // This comes before anything that creates a missing directory.
        if image.is_ok() && Box::pin(self.wait_for_data()).await == DataWait::GivenUp {
            return;
        }
        let is_postponed = handover == Handover::Later || self.must_postpone(task, spec);
        if image.is_ok() && !is_postponed && !self.wait_for_volumes(task).await {
            return;
        }

        // The permit limits how many tasks start at the same time.
        self.permit = self.worker.start_queue.acquire(&task.service).await;
        // If the task has to stop by now, even a failed pull is not reported.
        if !self.should_run() {
            return;
        }
        match image {
            Ok(image) if is_postponed => Box::pin(self.postpone(task, spec, &image)).await,
            Ok(image) => self.create_resources(task, spec, &image).await,
            Err(error) => self.report_failure(error.into()).await,
        }
    }

    /// Downloads the files of the Compose project, if the task needs any. Returns false if the task has
    /// failed or is to stop.
    async fn download_project_files(&mut self, spec: &ContainerSpec) -> bool {
        if !spec.uses_project_files() {
            return true;
        }
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        self.report(Status::new(TaskState::Preparing, "getting the files of the project"));
        let downloading = Box::pin(worker.components.secrets.project_files().download(self.id, spec));
        let downloaded = tokio::select! {
            downloaded = downloading => downloaded,
            () = Self::wait_until_stopping(&mut assignment) => return false,
        };
        let Err(error) = downloaded else { return true };
        self.report_failure(PreparationFailure::temporary(error)).await;
        false
    }

    /// Waits until the node has the task's secrets and configs. Returns false if the task has failed or is to
    /// stop.
    ///
    /// The controller sends them before the task, so they are missing only if the machine was restarted, or
    /// if they could not be stored.
    async fn wait_for_secrets(&mut self, spec: &ContainerSpec) -> bool {
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        let stored = tokio::select! {
            stored = worker.components.secrets.wait_for_files(&spec.files) => stored,
            () = Self::wait_until_stopping(&mut assignment) => return false,
        };
        let Err(error) = stored else { return true };
        self.report_failure(PreparationFailure::temporary(error)).await;
        false
    }

    /// Creates what the container needs on this node, and reports the result.
    async fn create_resources(
        &mut self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &Arc<ImageRecord>,
    ) {
        let worker = self.worker.clone();
        let is_standalone = task.lifecycle().is_some();
        if is_standalone {
            let creating = worker.create_container(task, spec, image);
            return match run_with_permit(&mut self.permit, creating).await {
                Ok(()) => self.report_created(),
                Err(failure) => self.report_failure(failure).await,
            };
        }
        if let Err(error) = worker.claim_image_volumes(task, image).await {
            return self.report_failure(PreparationFailure::temporary(error)).await;
        }
        // The runtime can start slow kernel work in advance.
        worker.components.runtime.prepare_create();
        let preparing = worker.prepare_container(task, spec, image);
        let prepared = run_with_permit(&mut self.permit, preparing).await;
        if let Ok(prepared) = &prepared
            && let Err(error) = self.mark_image_directories(task, spec, image, prepared).await
        {
            return self.report_failure(PreparationFailure::temporary(error)).await;
        }
        // Other tasks with the same host paths get their nodes only after this report.
        if prepared.is_ok() {
            worker.record_directories(task);
        }
        // Conflicts in the task's project directories are reported before the task runs.
        worker.report_directories(task).await;
        match prepared {
            Ok(prepared) => match prepared.save(&worker.components.node_config.task_dir(self.id)) {
                Ok(()) => {
                    self.prepared = Some(prepared);
                    self.observed.is_prepared = true;
                    self.report(Status::new(TaskState::Ready, ""));
                }
                Err(error) => {
                    let error = anyhow::Error::new(error).context("cannot store what was prepared");
                    self.report_failure(PreparationFailure::temporary(error)).await;
                }
            },
            Err(failure) => self.report_failure(failure).await,
        }
    }

    /// Waits until the task may use its volumes. Returns false if it has to stop meanwhile.
    async fn wait_for_volumes(&mut self, task: &TaskAssignment) -> bool {
        // A task that writes to volumes waits here until the slot's previous task has ended. A task that is
        // only prepared in advance waits when it starts.
        if self.should_start_now() && !self.claim_slot(task).await {
            return false;
        }
        self.wait_for_csi_volumes(task).await && self.wait_for_standbys(task).await
    }

    /// Reports that the task cannot start.
    pub(super) async fn report_failure(&mut self, failure: PreparationFailure) {
        let state = if failure.is_permanent { TaskState::Rejected } else { TaskState::Failed };
        let mut status = Status::new(state, format_error(&failure.error));
        status.hindrances.failed_pull =
            failure.error.chain().any(|error| matches!(error.downcast_ref(), Some(ImageError::Pull { .. })));
        self.worker.add_node_trouble(&mut status, FailureCause::of(&failure.error)).await;
        self.report(status);
    }

    /// Pulls the container's image, and reports the progress. Returns `None` if the task is to stop.
    pub(in crate::worker) async fn pull_image(
        &self,
        spec: &ContainerSpec,
    ) -> Option<Result<Arc<ImageRecord>, ImageError>> {
        let mut assignment = self.assignment.clone();
        let progress = Arc::new(PullProgress::default());
        let images = self.worker.components.images.clone();
        let mut pull = pin!(images.pull(&spec.image, spec.pull_policy, &progress));
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        let mut next_report = pin!(tokio::time::sleep(PROGRESS_INTERVAL));
        loop {
            tokio::select! {
                image = &mut pull => return Some(match image {
                    // The image is offered to other nodes, except for a standalone container, whose image may
                    // be private to a user of this machine.
                    Ok(image) if !spec.is_standalone() => Ok(images.offer(image).await),
                    other => other,
                }),
                () = &mut stopping => return None,
                () = &mut next_report => {
                    self.report_progress(&progress);
                    next_report.as_mut().reset(tokio::time::Instant::now() + PROGRESS_INTERVAL);
                }
            }
        }
    }

    /// Reports the progress of a pull.
    fn report_progress(&self, progress: &PullProgress) {
        // During a restart without controllers, the task has to keep its final status.
        if let Some(text) = progress.text()
            && !self.is_restarting
        {
            // This status is not stored in the database, as a restarted agent pulls the image again.
            self.worker.components.reports.set(self.id, Status::new(TaskState::Preparing, text));
        }
    }
}

impl Worker {
    /// Returns why this node cannot run a task, as far as that is known before its image is pulled. Returns
    /// `None` if no reason is known.
    pub(in crate::worker) fn find_rejection_reason(&self, task: &TaskAssignment) -> Option<String> {
        let spec = match &task.container {
            Ok(spec) => spec,
            Err(invalid) => return Some(invalid.to_string()),
        };
        let runtime = spec.runtime.as_ref()?;
        let available = self.components.runtime.runtime_names();
        (!available.contains(runtime))
            .then(|| format!("this node has no runtime named {runtime:?}; it has {}", available.join(", ")))
    }

    /// Returns the log driver of a task that selects none.
    fn choose_default_log_driver(&self, task: &TaskAssignment) -> LogDriver {
        self.components.node_config.log_driver.unwrap_or_else(|| {
            // Tools read the JSON file that Docker names in `LogPath`, so standalone containers get this
            // format. A container that has outlived upgrades with a log in Wharf's own format keeps it.
            let needs_json = task.lifecycle().is_some() && !has_local_files(&self.log_dir(task.id));
            if needs_json { LogDriver::JsonFile } else { LogDriver::default() }
        })
    }

    /// Creates a standalone container: its root filesystem and its volumes. It gets everything else when it
    /// starts.
    async fn create_container(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &Arc<ImageRecord>,
    ) -> Result<(), PreparationFailure> {
        if let Err(failure) = self.mount_root(task, spec, image, Fill::Empty).await {
            // A volume plugin gets another attempt at the start. Its error then reaches the client, even if
            // the container is removed after a failure (`docker run --rm`).
            let is_retried_at_start = !failure.is_permanent && !task.plugin_volumes.is_empty();
            if !is_retried_at_start {
                return Err(failure);
            }
        }
        // The volumes of plugins are only mounted while the program runs.
        self.unmount_plugin_volumes(task.id).await;
        self.store_image(task.id, image).map_err(PreparationFailure::temporary)
    }

    /// Mounts the root filesystem of a container, and creates its volumes.
    pub(in crate::worker) async fn mount_root(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &Arc<ImageRecord>,
        fill: Fill,
    ) -> Result<MountedRoot, PreparationFailure> {
        let CheckedSettings { user_namespace, mounts, .. } = self.check_settings(task, spec, image)?;
        let rootfs = self.components.images.prepare(task.id, image, user_namespace.clone()).await?;
        // Only standalone containers get here, and they have no project directories.
        let directories = None;
        let mounts = self
            .create_mounts(task, mounts, rootfs.clone(), user_namespace.clone(), directories, fill)
            .await?;
        Ok(MountedRoot { rootfs, user_namespace, mounts })
    }

    /// Checks everything that can be rejected before anything is created.
    pub(super) fn check_settings(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
    ) -> Result<CheckedSettings, SpecError> {
        let node_config = &self.components.node_config;
        // The command is only checked here.
        spec::choose_command(spec, &image.config)?;
        let user_namespace =
            if spec.isolation.host_users { None } else { node_config.user_namespace.clone() };
        if user_namespace.is_some() {
            spec::check_user_namespace(spec)?;
        }
        let mounts = spec::list_task_mounts(task, spec, &image.config, &node_config.volumes_dir)?;
        let log_context = spec::LogContext {
            image: &image.config,
            image_id: image.config_digest.to_string(),
            node_id: &node_config.id,
            node_name: &node_config.name,
        };
        // A mount of the cluster's Docker API gets this agent's own socket as its source.
        let mut mounts = spec::replace_cluster_socket(mounts, &node_config.cluster_socket);
        if !task.follows_compose {
            bind_mounts::require_read_only_sources(&mut mounts);
        }
        Ok(CheckedSettings {
            stop_signal: spec::find_stop_signal(spec, &image.config)?,
            mac_address: spec::parse_mac_address(spec)?,
            log: spec::create_log_options(task, spec, &log_context, self.choose_default_log_driver(task))?,
            user_namespace,
            mounts,
        })
    }

    /// Attaches a container to its networks. Returns `None` if it has no network of its own.
    async fn attach(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
        mac_address: Option<[u8; 6]>,
    ) -> Result<Option<Attachment>, NetworkError> {
        if spec.network_mode != NetworkMode::Bridge {
            return Ok(None);
        }
        let networks = list_requested_networks(spec);
        let links = find_named_links(&spec.extra_hosts);
        // The stack whose services the container finds first in DNS. Containers that were created at the
        // Docker socket of a node form a stack of their own for this.
        let name = task.service.split_once('/').map_or("", |(_, name)| name);
        let naming_stack = find_naming_stack(&wharf_model::ServiceName::new(&task.stack, name));
        let has_health_check = spec::find_health_check(spec, &image.config).is_some();
        let compose = match task.service_id.parse() {
            Ok(service) if task.follows_compose => {
                Some(ComposeTask { service, slot: task.slot, has_health_check })
            }
            _ => None,
        };
        let options = AttachOptions {
            arriving: task.arriving_addresses(),
            ports: &spec.ports,
            allowed_sources: Some(&task.allowed_sources),
            mac_address,
            networks: &networks,
            own_addresses: Some(&task.own_addresses),
            dns: &spec.dns.servers,
            dns_search: &spec.dns.search,
            links: &links,
            stack: &naming_stack,
            compose,
            blocks_metadata: task.blocks_metadata,
            release_timeout: if task.own_addresses.is_empty() {
                spec.lifecycle.is_some().then_some(PORT_RELEASE_TIMEOUT)
            } else {
                Some(ADDRESS_RELEASE_TIMEOUT)
            },
        };
        self.components.network.attach(task.id, options).await.map(Some)
    }

    /// Creates everything that a container needs to start, and returns the record of it.
    pub(in crate::worker) async fn prepare_container(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &Arc<ImageRecord>,
    ) -> Result<PreparedContainer, PreparationFailure> {
        let components = &self.components;
        let node_config = &self.components.node_config;
        let settings = self.check_settings(task, spec, image)?;
        let CheckedSettings { stop_signal, mac_address, log, user_namespace, mounts: requests } = settings;
        let rootfs = self.prepare_root_for_start(task, image, user_namespace.clone());
        let attached = self.attach(task, spec, image, mac_address);
        // The root filesystem and the network are created in parallel, as they are independent. If one of
        // them fails, the clean-up removes both.
        let (rootfs, attached) = futures::join!(rootfs, attached);
        let rootfs = rootfs?;
        let attached = attached?;
        let task_dir = node_config.task_dir(task.id);

        let mounts =
            self.create_all_mounts(task, spec, image, &rootfs, user_namespace.as_ref(), requests).await?;

        // Write the files for `/etc`, and create the spec for the runtime.
        let hosts = self.resolve_links(&spec.extra_hosts, attached.as_ref())?;
        self.write_etc_files(&task_dir, task, spec, &hosts, attached.as_ref())
            .map_err(PreparationFailure::temporary)?;
        let context = NodeContext {
            rootfs: &rootfs,
            netns: attached.as_ref().map(|attached| attached.netns.as_path()),
            files: &task_dir,
            mounts,
            cgroup_parent: &node_config.cgroup_parent,
            node: &node_config.name,
            users: user_namespace.map(|user_namespace| IdRange {
                first: user_namespace.first_host_id(),
                count: user_namespace.count(),
            }),
        };
        let mut container = spec::create_container_spec(task, spec, &image.config, context)?;
        add_hostname_variable(&mut container);
        insert_encrypted_values(&components.secrets, &spec.files, &node_config.tasks_dir, &mut container.env)
            .map_err(PreparationFailure::temporary)?;
        // A container with a replicated volume may only run under a lease, which its shim enforces.
        container.lease = self.find_lease(task).map_err(PreparationFailure::temporary)?;
        if !task.devices.is_empty() {
            let added =
                DeviceCatalogue::read(&node_config.cdi_dirs).add_devices(&task.devices, &mut container);
            added.map_err(PreparationFailure::temporary)?;
        }
        let ports = attached.iter().flat_map(|attached| &attached.ports);
        Ok(PreparedContainer {
            container,
            runtime: spec.runtime.clone(),
            log,
            stop_signal,
            stop_grace: spec.stop_grace_period,
            health: spec::find_health_check(spec, &image.config),
            hooks: spec.hooks.clone(),
            ports: ports.map(PublishedPort::from).collect(),
            addresses: attached.map(|attached| attached.network_addresses()).unwrap_or_default(),
            writer: SlotWriter::of(task),
            image_digest: image.manifest.digest.to_string(),
            image_id: image.config_digest.to_string(),
            failure: None,
            failure_cause: FailureCause::Unknown,
            exposed_port: find_lowest_tcp_port(image),
        })
    }

    /// Creates all mounts of a container: project files, volumes, bind mounts, secrets and configs.
    async fn create_all_mounts(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
        rootfs: &Path,
        user_namespace: Option<&UserNamespace>,
        mut requests: Vec<MountRequest>,
    ) -> Result<Vec<wharf_runtime::spec::Mount>, PreparationFailure> {
        let secrets = &self.components.secrets;
        // Empty volumes get the image's content only once. A standalone container has got it when it was
        // created, and a moved one on its old node.
        let fill = if task.lifecycle().is_some() || task.moving.is_some() { Fill::New } else { Fill::Empty };
        // The node's id for the container's root user.
        let root_id = user_namespace.map_or(0, UserNamespace::first_host_id);
        let user = spec.user.as_deref().unwrap_or(&image.config.user);
        Box::pin(self.create_project_files(task, spec, rootfs, user, root_id, &mut requests))
            .await
            .map_err(PreparationFailure::temporary)?;
        let directories = self.plan_directories(task, spec, user);
        let mut mounts = self
            .create_mounts(
                task,
                requests,
                rootfs.to_owned(),
                user_namespace.cloned(),
                directories.clone(),
                fill,
            )
            .await?;
        // This creates an empty file, by which programs detect that they run in a container.
        let is_directory = false;
        create_mount_point(rootfs, Path::new(spec::CONTAINER_MARK), is_directory, root_id)
            .map_err(PreparationFailure::temporary)?;
        let files = secrets.write_task_files(task.id, &spec.files, root_id);
        mounts.extend(files.map_err(PreparationFailure::temporary)?);
        // The OCI runtime mounts the secrets as the container's root user, who must be able to reach them.
        if user_namespace.is_some() {
            secrets.allow_traversal(task.id, root_id).map_err(PreparationFailure::temporary)?;
        }
        // Mounts inside of project files or project directories need their mount points there.
        if spec.uses_project_files() {
            self.create_inner_mount_points(task.id, &mounts, root_id)
                .map_err(PreparationFailure::temporary)?;
        }
        if let Some(directories) = directories {
            let all = mounts.clone();
            let creating = tokio::task::spawn_blocking(move || directories.create_mount_points(&all));
            creating.await.map_err(PreparationFailure::temporary)?;
        }
        Ok(mounts)
    }

    /// Makes the volumes of a container ready, and turns `requests` into mounts for the runtime. This mounts
    /// the volumes that have `driver_opts` or a plugin, sets size limits, and merges the project's files into
    /// `directories`.
    async fn create_mounts(
        &self,
        task: &TaskAssignment,
        mut requests: Vec<MountRequest>,
        rootfs: PathBuf,
        user_namespace: Option<UserNamespace>,
        directories: Option<Arc<TaskDirectoryMounts>>,
        fill: Fill,
    ) -> Result<Vec<wharf_runtime::spec::Mount>, PreparationFailure> {
        self.add_csi_plugin_mounts(task, &mut requests)?;
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        Box::pin(self.mount_plugin_volumes(task, &mut requests)).await?;
        let task_dir = self.components.node_config.task_dir(task.id);
        let volume_options = task.volume_options.clone();
        let node_config = self.components.node_config.clone();
        // `volume_users` removes a new volume again if its task never starts. The volume of a plugin may have
        // had data before, so it is left out.
        let names = task.container.iter().flat_map(ContainerSpec::volume_names);
        let volumes: Vec<String> =
            names.filter(|name| !task.plugin_volumes.contains_key(*name)).map(str::to_owned).collect();
        let id = task.id;
        let volume_users = self.volume_users.clone();
        let is_standalone = task.lifecycle().is_some();
        let volume_limits = task.volume_limits.clone();
        let standbys = self.standbys.clone();
        let standby_volumes = task.standby_volumes.clone();
        let create = move || {
            volume_users.add(id, &volumes);
            // The task is now registered as a user, so the data of a volume with a standby cannot be moved
            // after this check.
            standbys
                .admit(volumes.iter().map(String::as_str), &standby_volumes)
                .map_err(mounts::MountError::Standby)?;
            if is_standalone {
                // Users can copy files to the volumes before the first start, so they must not be removed as
                // unused.
                volume_users.mark_used(id);
            }
            mounted_volumes::mount_all(&node_config.volumes_dir, &volume_options, &node_config.name)?;
            volume_limits::apply_all(&node_config.volumes_dir, &standbys, &volume_limits, &node_config.name)?;
            if let Some(directories) = &directories {
                directories.merge_files(&requests, &rootfs)?;
            }
            let created = mounts::create(
                requests,
                &rootfs,
                user_namespace.as_ref(),
                &task_dir,
                &node_config.name,
                fill,
            );
            volume_users.mark_filled(id);
            created
        };
        let _passage = Box::pin(self.pass_start_gate(task)).await;
        let created = tokio::task::spawn_blocking(create).await;
        Ok(created.map_err(PreparationFailure::temporary)??)
    }
}

/// Returns the lowest TCP port that an image exposes: `443/tcp`, `80` and `53/udp` give 80.
fn find_lowest_tcp_port(image: &ImageRecord) -> Option<u16> {
    image.config.exposed_ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).min()
}
