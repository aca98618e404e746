//! Converts Compose projects to stack specs of the cluster.

mod anonymous;
mod container;
mod dependencies;
mod devices;
mod encrypted;
mod files;
mod networks;
mod ofelia;
mod placeholders;

pub use encrypted::{Decrypted, decrypt_variables, uses_encrypted_variables};
pub use files::{ReadFile, add_file_contents, check_route_passwords, read_content};
pub use placeholders::find_unknown_placeholders;

use crate as compose;
use anyhow::{Result, anyhow};
use std::path::Path;
use wharf_model as cluster;
use wharf_model::{
    docker_socket::{CLUSTER_SOCKET, is_docker_socket},
    expand::{NAMESPACE_LABEL, has_placeholder, list_used_labels},
    ids::Millis,
};
use wharf_routes::labels::{EXPOSED_PORT_LABEL, Labels, has_route_labels};

/// Docker's default for the interval and the timeout of a health check.
const DEFAULT_HEALTH_INTERVAL: Millis = Millis::from_secs(30);
/// Docker's default for the interval of health checks during the start period.
const DEFAULT_START_INTERVAL: Millis = Millis::from_secs(5);
/// Docker's default for the number of consecutive failures after which a container is unhealthy.
const DEFAULT_HEALTH_RETRIES: u32 = 3;
/// Docker's default time between the stop signal and SIGKILL.
const DEFAULT_STOP_GRACE_PERIOD: Millis = Millis::from_secs(10);

/// Returns the stack spec of a project, without the contents of its secrets and configs.
///
/// # Errors
/// If the project uses a feature that the cluster does not support.
pub fn to_stack_spec(project: &compose::Project) -> Result<cluster::StackSpec> {
    let mut services = std::collections::BTreeMap::new();
    for (name, declared) in &project.services {
        let converted =
            convert_service(project, declared).map_err(|reason| anyhow!("services.{name}: {reason:#}"))?;
        services.insert(name.clone(), converted);
    }
    let volumes = project
        .volumes
        .values()
        // With a placeholder in its name, such as `{{.Task.Slot}}`, a volume is a separate one for each task.
        // These volumes are created when they are first used, so the name is only declared for its backups.
        .filter(|volume| !has_placeholder(&volume.name) || volume.backup.is_some())
        .map(|volume| {
            let mut labels = volume.labels.clone();
            if volume.restore_point == Some(false) {
                labels.insert(cluster::RESTORE_POINT_LABEL.to_owned(), false.to_string());
            }
            let spec = cluster::VolumeSpec {
                labels,
                external: volume.external,
                options: volume.driver_opts.clone(),
                csi: volume.csi.as_ref().map(|spec| files::qualify_csi_secrets(project, spec).into()),
                driver: volume.plugin().unwrap_or_default().to_owned(),
                backup: volume
                    .backup
                    .as_ref()
                    .map(|policy| files::qualify_backup_secrets(project, policy).into()),
                standby: volume.standby,
                // Only set for the volumes that the controllers create for writable paths of the project.
                directory: None,
            };
            (volume.name.clone(), spec)
        })
        .collect();
    let secrets = files::file_specs(files::stored_secrets(project));
    let configs = files::file_specs(project.configs.values());
    let mut stack = cluster::StackSpec {
        name: project.name.clone(),
        services,
        volumes,
        networks: networks::network_specs(project),
        secrets,
        configs,
        // The cluster sets the version of the stored project.
        project: String::new(),
        started: Vec::new(),
        hides_pins: false,
        is_update: false,
    };
    ofelia::add_jobs(project, &mut stack)?;
    Ok(stack)
}

fn convert_service(project: &compose::Project, service: &compose::Service) -> Result<cluster::ServiceSpec> {
    let deploy = &service.deploy;
    let replicas = deploy.replicas.unwrap_or(1);
    let mode = match deploy.mode {
        compose::DeployMode::Replicated => cluster::Mode::Replicated { replicas },
        compose::DeployMode::Global => cluster::Mode::Global,
        compose::DeployMode::ReplicatedJob => {
            // As in Swarm, all tasks of a job run at the same time.
            cluster::Mode::ReplicatedJob { completions: replicas, concurrent: replicas }
        }
        compose::DeployMode::GlobalJob => cluster::Mode::GlobalJob,
    };
    let update = |config: &Option<compose::UpdateConfig>| {
        config.as_ref().map(convert_update_config).unwrap_or_default()
    };
    let restart = deploy
        .restart_policy
        .as_ref()
        .map_or_else(cluster::RestartPolicy::without_key, convert_restart_policy);
    let mut container = convert_container(project, service)?;
    let mut labels = convert_labels(service);
    encrypted::add_secret(project, &service.name, &mut container)?;
    // Swarm gives each service a label with the name of its stack, which files for Swarm use in placeholders.
    // Only such services get the label, so that the specs of the others do not change.
    if list_used_labels(&container).any(|label| label == NAMESPACE_LABEL) {
        labels.entry(NAMESPACE_LABEL.to_owned()).or_insert_with(|| project.name.clone());
    }
    let of_label = cluster::AllowedSources::from_labels(&labels, &container.labels)?;
    let mut spec = cluster::ServiceSpec {
        mode,
        scale: deploy.scale.map(Box::new),
        labels,
        template: cluster::TaskTemplate {
            container,
            resources: deploy.resources,
            restart,
            placement: cluster::Placement {
                platforms: service
                    .platform
                    .as_deref()
                    .and_then(container::parse_platform)
                    .into_iter()
                    .collect(),
                ..deploy.placement.clone()
            },
            // Number of requested restarts, which the cluster counts.
            restarted: 0,
            recreated: 0,
        },
        update: update(&deploy.update_config),
        rollback: update(&deploy.rollback_config),
        rollback_hints: cluster::RollbackHints {
            is_default: deploy.update_config.is_none_or(|config| config.failure_action.is_none()),
            is_built: service.build.is_some(),
            // The build adds it.
            base_image: String::new(),
            is_pinned: service.container.image.contains('@'),
            skips_point: false,
        },
        canary: deploy.canary,
        local_traffic: service.traffic == cluster::TrafficPolicy::Local,
        near_traffic: service.traffic == cluster::TrafficPolicy::Near,
        restart_origin: cluster::RestartOrigin::Default,
        allowed_sources: of_label.unwrap_or_else(|| service.allowed_sources.clone()),
        image_policy: service.image_policy.clone().map(Box::new),
        endpoint_mode: deploy.endpoint_mode,
        // Only set for the tasks of `wharf run`.
        run: None,
        depends_on: dependencies::convert_dependencies(service),
        // Only set for services that a client of the Docker Engine API has created.
        docker_settings: String::new(),
        schedule: deploy.schedule.clone(),
        // Only set for jobs that ofelia's labels declare.
        declared_by: None,
        parameters: deploy.parameters.iter().cloned().collect(),
        // The cluster sets the author, if a non-admin user applies the stack.
        author: cluster::Author::default(),
    };
    if settles_restart(project, service, &spec) {
        spec.restart_origin = cluster::RestartOrigin::File;
    }
    Ok(spec)
}

/// Returns the labels of a service. The cluster does not store `expose`. So if the service has routes, its
/// lowest exposed TCP port is added as a label, as the default for routes that name no port.
fn convert_labels(service: &compose::Service) -> Labels {
    let mut labels = service.deploy.labels.clone();
    if let Some(name) = &service.container_name {
        labels.insert(cluster::CONTAINER_NAME_LABEL.to_owned(), name.clone());
    }
    if let Some(is_wanted) = service.restore_point {
        labels.insert(cluster::RESTORE_POINT_LABEL.to_owned(), is_wanted.to_string());
    }
    // Entries look like `80`, `8000-8010/tcp` or `53/udp`.
    let tcp_ports =
        service.expose.iter().map(|port| port.trim_end_matches("/tcp")).filter(|port| !port.contains('/'));
    let lowest = tcp_ports.filter_map(|range| range.split('-').next()?.parse::<u16>().ok()).min();
    if let Some(port) = lowest
        && has_route_labels([&service.container.labels, &labels])
    {
        labels.insert(EXPOSED_PORT_LABEL.to_owned(), port.to_string());
    }
    labels
}

/// Completes the container of a service with the settings that refer to the project or need a default.
fn convert_container(
    project: &compose::Project,
    service: &compose::Service,
) -> Result<cluster::ContainerSpec> {
    let mut mounts = Vec::new();
    for mount in &service.volumes {
        mounts.push(convert_mount(project, service, mount)?);
    }
    for tmpfs in &service.tmpfs {
        mounts.push(cluster::Mount {
            kind: cluster::MountKind::Tmpfs {
                size: tmpfs.size,
                mode: tmpfs.mode,
                options: container::tmpfs_options(tmpfs),
            },
            target: tmpfs.target.clone(),
            read_only: tmpfs.flags.iter().any(|flag| flag == "ro"),
        });
    }
    let logging = service.logging.clone().unwrap_or_default();
    let default = cluster::LogConfig::default();
    Ok(cluster::ContainerSpec {
        stop_grace_period: service.stop_grace_period.map_or(DEFAULT_STOP_GRACE_PERIOD, Millis::from),
        mounts,
        ports: service.ports.iter().map(networks::convert_port).collect(),
        network_mode: networks::convert_mode(&service.network),
        networks: networks::network_uses(project, &service.network)?,
        healthcheck: service.healthcheck.as_ref().map(convert_health_check),
        logging: cluster::LogConfig {
            max_size: logging.max_size.unwrap_or(default.max_size),
            max_file: logging.max_file.unwrap_or(default.max_file),
            driver: logging.driver.map(|driver| driver.as_str().to_owned()),
            options: logging.options,
        },
        devices: cluster::Devices {
            requests: devices::convert_device_requests(&service.deploy.devices)?,
            ..service.container.devices.clone()
        },
        pull_policy: service.pull_policy.unwrap_or_default(),
        files: files::used_files(project, service)?,
        shared_namespaces: container::shared_namespaces(service),
        ..service.container.clone()
    })
}

fn convert_mount(
    project: &compose::Project,
    service: &compose::Service,
    mount: &compose::Mount,
) -> Result<cluster::Mount> {
    let kind = match &mount.kind {
        // Docker's socket is replaced by the socket of the cluster's Docker endpoint, so that the container
        // works with the cluster and not with its node.
        compose::MountKind::Bind { source, .. } if is_docker_socket(Path::new(source)) => {
            cluster::MountKind::Bind {
                source: CLUSTER_SOCKET.to_owned(),
                create_host_path: false,
                propagation: None,
                submounts: cluster::Submounts::Included,
            }
        }
        compose::MountKind::Bind { source, propagation, create_host_path, submounts } => {
            cluster::MountKind::Bind {
                source: source.clone(),
                create_host_path: *create_host_path,
                propagation: propagation.map(|kind| kind.to_string()),
                submounts: *submounts,
            }
        }
        compose::MountKind::Volume { source, nocopy, subpath } => {
            let name = |key: &String| match project.volumes.get(key) {
                Some(volume) => Ok(volume.name.clone()),
                None => Err(anyhow!("volume {key} is not declared")),
            };
            cluster::MountKind::Volume {
                name: match source {
                    Some(key) => Some(name(key)?),
                    None => anonymous::volume_name(project, service, &mount.target),
                },
                nocopy: *nocopy,
                subpath: subpath.clone(),
            }
        }
        compose::MountKind::Tmpfs { size, mode } => {
            cluster::MountKind::Tmpfs { size: *size, mode: *mode, options: Vec::new() }
        }
    };
    Ok(cluster::Mount { kind, target: mount.target.clone(), read_only: mount.read_only })
}

fn convert_health_check(check: &compose::Healthcheck) -> cluster::HealthCheck {
    // If the check uses the image's command, its missing settings also come from the image. They stay 0,
    // which stands for that. Otherwise, missing settings and durations of 0 get Docker's defaults.
    let is_from_image = check.test == cluster::HealthTest::Image;
    let millis_or = |duration: Option<std::time::Duration>, default: Millis| {
        let value = duration.map_or(Millis::ZERO, Millis::from);
        if value == Millis::ZERO && !is_from_image { default } else { value }
    };
    cluster::HealthCheck {
        test: check.test.clone(),
        interval: millis_or(check.interval, DEFAULT_HEALTH_INTERVAL),
        timeout: millis_or(check.timeout, DEFAULT_HEALTH_INTERVAL),
        retries: check.retries.unwrap_or(if is_from_image { 0 } else { DEFAULT_HEALTH_RETRIES }),
        start_period: millis_or(check.start_period, Millis::ZERO),
        start_interval: millis_or(check.start_interval, DEFAULT_START_INTERVAL),
    }
}

/// Returns whether the file settles the restart policy of a service. Jobs, and services whose end others
/// await, are tried until they succeed. So is a server that only `expose` shows, which the cluster does not
/// store. `spec` has the origin `Default`.
fn settles_restart(
    project: &compose::Project,
    service: &compose::Service,
    spec: &cluster::ServiceSpec,
) -> bool {
    service.deploy.restart_policy.is_some()
        || spec.mode.is_job()
        || dependencies::is_completion_awaited(project, &service.name)
        || (!service.expose.is_empty() && !spec.always_restarts())
}

fn convert_restart_policy(policy: &compose::RestartPolicy) -> cluster::RestartPolicy {
    let default = cluster::RestartPolicy::default();
    cluster::RestartPolicy {
        condition: policy.condition,
        delay: policy.delay.map_or(default.delay, Millis::from),
        max_attempts: policy.max_attempts,
        window: policy.window.map_or(default.window, Millis::from),
    }
}

fn convert_update_config(config: &compose::UpdateConfig) -> cluster::UpdateConfig {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the value is between 0 and 1"
    )]
    // The cluster stores the ratio in millionths (ppm).
    let max_failure_ppm = (config.max_failure_ratio.clamp(0.0, 1.0) * 1e6).round() as u32;
    let mut converted = cluster::UpdateConfig {
        parallelism: config.parallelism,
        delay: config.delay.into(),
        failure_action: config.failure_action.unwrap_or(cluster::FailureAction::Pause),
        max_failure_ppm,
        order: config.order,
        start_deadline: config.start_deadline.filter(|deadline| !deadline.is_zero()).map(Into::into),
        ..cluster::UpdateConfig::default()
    };
    if let Some(monitor) = config.monitor {
        converted.choose_monitor(monitor.into());
    }
    converted
}

#[cfg(test)]
mod tests;
