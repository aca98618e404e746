//! Starts a command in a running container under its own shim, which keeps the command's log and exit status.
//! The command gets its own id and directory, so all other calls can treat it like a container.

use super::Inner;
use super::exec::build_process;
use crate::api::{CommandRequest, CreateError, RuntimeError, Started};
use crate::layout::{LogConfig, ShimConfig};
use crate::spec::is_valid_id;

impl Inner {
    /// Implements [`ContainerRuntime::create_command`](crate::api::ContainerRuntime::create_command).
    pub(super) fn create_command(&self, request: &CommandRequest) -> Result<Started, CreateError> {
        let failed = |error: RuntimeError| CreateError::Runtime(error.to_string());
        if !is_valid_id(&request.id) {
            return Err(CreateError::Invalid(format!("{:?} is not a valid container id", request.id)));
        }
        let dir = self.config.run_dir.join(&request.id);
        let container_dir = self.dir(&request.container).map_err(failed)?;
        let container = self.shim_config(&request.container).map_err(failed)?;
        let terminal = None;
        let process =
            build_process(&container_dir, &request.command, terminal, &self.config.host).map_err(failed)?;
        let config = ShimConfig {
            id: request.id.clone(),
            oci_root: container.oci_root,
            log: LogConfig { dir: self.log_dir(&request.id), options: request.log.clone() },
            // The command runs in its container's cgroup. But deleting the command kills all processes in
            // `cgroup_path`, and the container must survive that. So this is a cgroup that never exists.
            cgroup_path: container.cgroup_path.with_file_name(&request.id),
            command_in: Some(container_dir),
            ..ShimConfig::default()
        };
        let listener = self.write_bundle(&dir, &process, &config, None)?;
        self.start_or_remove(&config, &dir, listener)
    }
}
