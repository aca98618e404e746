//! Finds and reads the files of a container by the container's id.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{ContainerManager, create, io_error};
use crate::api::RuntimeError;
use crate::layout::{self, ERROR, SHIM_CONFIG, STARTED, ShimConfig, StartedRecord};
use crate::spec::is_valid_id;

/// Reads the settings of the shim from a container's directory.
pub(super) fn read_shim_config(dir: &Path) -> Result<Option<ShimConfig>, RuntimeError> {
    let path = dir.join(SHIM_CONFIG);
    layout::read_json(&path).map_err(|e| io_error("cannot read", &path, e))
}

impl ContainerManager {
    /// Returns the container's directory, if the container exists.
    pub(super) fn dir(&self, id: &str) -> Result<PathBuf, RuntimeError> {
        let not_found = || RuntimeError::NotFound(id.to_owned());
        if !is_valid_id(id) {
            return Err(not_found());
        }
        let dir = self.config.run_dir.join(id);
        if dir.is_dir() { Ok(dir) } else { Err(not_found()) }
    }

    pub(super) fn log_dir(&self, id: &str) -> PathBuf {
        self.config.log_dir.join(id)
    }

    /// Returns the directory with the state of OCI runtimes. The name is not a valid container id.
    pub(super) fn oci_root(&self) -> PathBuf {
        self.config.run_dir.join(".oci")
    }

    /// Returns the settings of the container's shim, which also describe the container to the agent.
    pub(super) fn shim_config(&self, id: &str) -> Result<ShimConfig, RuntimeError> {
        read_shim_config(&self.dir(id)?)?.ok_or_else(|| RuntimeError::NotFound(id.to_owned()))
    }

    /// Returns the pid and the start time of the container's first process, or `None` if it has not started.
    pub(super) fn read_start(&self, id: &str) -> Result<Option<StartedRecord>, RuntimeError> {
        let path = self.dir(id)?.join(STARTED);
        layout::read_json(&path).map_err(|e| io_error("cannot read", &path, e))
    }

    /// Returns the reason why the container could not be created, if the shim has recorded one.
    pub(super) fn read_error(&self, id: &str) -> Result<Option<String>, RuntimeError> {
        Ok(fs::read_to_string(self.dir(id)?.join(ERROR)).ok().filter(|t| !t.is_empty()))
    }

    /// Removes directories of containers that a previous agent process did not finish creating.
    pub(super) fn remove_incomplete(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.config.run_dir)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(|n| n.starts_with(create::INCOMPLETE_PREFIX)) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}
