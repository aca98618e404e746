//! Creates the container of a step of `pre_start`. As in Docker Compose, a step has the variables, mounts and
//! networks of its service, but the entrypoint, user and working directory of its image.

use std::path::{Path, PathBuf};

use wharf_image::ImageConfig;
use wharf_model::{ContainerSpec, Hook, Isolation, ids::TaskId};
use wharf_runtime::spec as runtime;

use super::{SpecError, check_user_namespace, choose_command};

/// Returns the image and the process of a step, in the form of a service's settings.
pub(crate) fn describe_step(service: &ContainerSpec, step: &Hook) -> ContainerSpec {
    let mut environment = service.environment.clone();
    environment.extend(step.environment.clone());
    ContainerSpec {
        image: step.image.as_ref().unwrap_or(&service.image).clone(),
        pull_policy: service.pull_policy,
        command: Some(step.command.clone()).filter(|command| !command.is_empty()),
        environment,
        user: step.user.clone(),
        working_dir: step.working_dir.clone(),
        isolation: Isolation { privileged: step.privileged, ..Isolation::default() },
        ..ContainerSpec::default()
    }
}

/// Creates the spec of a step's container, without its environment. `step` is from [`describe_step`], and
/// `service` is the container that starts after the steps.
///
/// # Errors
/// If the step has no command, or is privileged in a user namespace.
pub(crate) fn create_step_container(
    id: TaskId,
    rootfs: &Path,
    step: &ContainerSpec,
    image: &ImageConfig,
    service: &runtime::ContainerSpec,
) -> Result<runtime::ContainerSpec, SpecError> {
    if service.users.is_some() {
        check_user_namespace(step)?;
    }
    let user = step.user.as_deref().unwrap_or(&image.user);
    // What a step wrote to a tmpfs would not reach the service.
    let mounts = service.mounts.iter().filter(|mount| matches!(mount.kind, runtime::MountKind::Bind { .. }));
    Ok(runtime::ContainerSpec {
        cwd: PathBuf::from("/").join(step.working_dir.as_deref().unwrap_or(&image.working_dir)),
        user: if user.is_empty() { runtime::User::root() } else { runtime::User::Name(user.to_owned()) },
        privileged: step.isolation.privileged,
        no_new_privileges: service.no_new_privileges && !step.isolation.privileged,
        mounts: mounts.cloned().collect(),
        network: service.network.clone(),
        hostname: service.hostname.clone(),
        hosts_file: service.hosts_file.clone(),
        resolv_conf_file: service.resolv_conf_file.clone(),
        hostname_file: service.hostname_file.clone(),
        // The step takes the place of the task on this node, so the same limits and fences apply.
        resources: service.resources.clone(),
        cgroup_parent: service.cgroup_parent.clone(),
        users: service.users,
        lease: service.lease.clone(),
        ..runtime::ContainerSpec::new(id.to_string(), rootfs, choose_command(step, image)?)
    })
}
