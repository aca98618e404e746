//! Starts a command in a running container under its own shim, which keeps the command's log and exit status.
//! The command gets its own id and *bundle* (the directory with a shim's settings and socket), so all other
//! calls can treat it like a container.

use super::ContainerManager;
use super::exec::build_process;
use crate::api::{CommandRequest, CreateError, RuntimeError, Started};
use crate::layout::{LogConfig, ShimConfig};
use crate::spec::is_valid_id;

impl ContainerManager {
    /// Implements [`ContainerRuntime::create_command`](crate::api::ContainerRuntime::create_command).
    pub(super) fn create_command(&self, request: &CommandRequest) -> Result<Started, CreateError> {
        let failed = |error: RuntimeError| CreateError::Runtime(error.to_string());
        if !is_valid_id(&request.id) {
            return Err(CreateError::Invalid(format!("{:?} is not a valid container id", request.id)));
        }
        let command_bundle = self.config.run_dir.join(&request.id);
        // `request.container` is the id of the running container that the command enters.
        let container_bundle = self.dir(&request.container).map_err(failed)?;
        let container_config = self.shim_config(&request.container).map_err(failed)?;
        // The command runs without a terminal. Its other settings default to those of the container's
        // process.
        let terminal = None;
        let process = build_process(&container_bundle, &request.command, terminal, &self.config.host)
            .map_err(failed)?;
        let command_config = ShimConfig {
            id: request.id.clone(),
            oci_root: container_config.oci_root,
            log: LogConfig { dir: self.log_dir(&request.id), options: request.log.clone() },
            // The command runs in its container's cgroup. But deleting the command kills all processes in
            // `cgroup_path`, and the container must survive that. So this is a cgroup that never exists.
            cgroup_path: container_config.cgroup_path.with_file_name(&request.id),
            command_in: Some(container_bundle),
            ..ShimConfig::default()
        };
        // The command gets the seccomp filter of the container's bundle, so its own bundle needs none.
        let seccomp_filter = None;
        // The bundle includes the shim's socket, which already listens. The shim takes it over.
        let listener =
            self.create_bundle_with_socket(&command_bundle, &process, &command_config, seccomp_filter)?;
        self.start_shim_or_remove_bundle(&command_config, &command_bundle, listener)
    }
}
