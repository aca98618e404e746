//! Cache of compiled system call filters (seccomp). The program `wharf-shim` compiles them, because the agent
//! is not linked with libseccomp.

use std::collections::HashMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use libcontainer::oci_spec::runtime::LinuxSeccomp;

/// Largest number of cached filters. Each combination of capabilities and profile needs its own filter.
const MAX_FILTERS: usize = 64;

/// Compiles system call filters and keeps them.
#[derive(Debug)]
pub(crate) struct FilterCache {
    shim: PathBuf,
    /// Compiled filters by their source, which is JSON in the format of the OCI spec.
    by_source: Mutex<HashMap<Vec<u8>, Arc<Vec<u8>>>>,
}

impl FilterCache {
    pub(crate) fn new(shim: PathBuf) -> Self {
        Self { shim, by_source: Mutex::default() }
    }

    /// Returns a filter in compiled form. Concurrent callers wait, because they most likely need the same
    /// filter.
    pub(crate) fn get_or_compile(&self, seccomp: &LinuxSeccomp) -> Result<Arc<Vec<u8>>> {
        let source = serde_json::to_vec(seccomp)?;
        let mut filters = self.by_source.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(filter) = filters.get(&source) {
            return Ok(Arc::clone(filter));
        }
        let filter = Arc::new(self.compile(&source)?);
        if filters.len() >= MAX_FILTERS {
            filters.clear();
        }
        filters.insert(source, Arc::clone(&filter));
        Ok(filter)
    }

    fn compile(&self, source: &[u8]) -> Result<Vec<u8>> {
        let run_error = || format!("cannot run {}", self.shim.display());
        let mut child = Command::new(&self.shim)
            .arg("seccomp")
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(run_error)?;
        // The program reads its whole input before it writes. If it stops reading early, its own error
        // message explains why.
        let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(source));
        let output = child.wait_with_output().with_context(run_error)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        written.with_context(run_error)?;
        Ok(output.stdout)
    }
}
