//! Starts a command in a running container under a shim of its own, which keeps its log and its exit status.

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
            // This cgroup never exists. The command is in the cgroup of its container, whose processes must
            // outlive it.
            cgroup_path: container.cgroup_path.with_file_name(&request.id),
            command_in: Some(container_dir),
            ..ShimConfig::default()
        };
        let listener = self.write_bundle(&dir, &process, &config, None)?;
        self.start_or_remove(&config, &dir, listener)
    }
}
