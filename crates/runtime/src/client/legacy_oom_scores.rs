//! Corrects the OOM scores of containers that earlier versions started. The kernel uses this score to choose
//! which process it kills when memory runs out. Earlier versions did not set it, so the containers' processes
//! inherited the agent's score, with which the kernel kills them last.

use std::fs;

use libcontainer::oci_spec::runtime::{Process, Spec};

use super::{ContainerManager, processes};
use crate::layout::{self, CONFIG};
use crate::spec::is_valid_id;

impl ContainerManager {
    /// Sets the default score for processes that inherited the agent's score. Keeps scores that were set
    /// explicitly.
    pub(crate) fn reset_inherited_oom_scores(&self) {
        let host = &self.config.host;
        // If the agent has the default score, inheriting it did no harm.
        if host.oom_score_adj == 0 {
            return;
        }
        let entries = fs::read_dir(&self.config.run_dir).into_iter().flatten().flatten();
        let ids =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|id| is_valid_id(id));
        for id in ids {
            let spec: Option<Spec> =
                layout::read_json(&self.config.run_dir.join(&id).join(CONFIG)).ok().flatten();
            let process = spec.as_ref().and_then(|spec| spec.process().as_ref());
            let lacks_score = process.is_some_and(|process: &Process| process.oom_score_adj().is_none());
            if !lacks_score {
                continue;
            }
            let Ok(config) = self.shim_config(&id) else { continue };
            for pid in processes::list(host, &config) {
                let path = format!("/proc/{pid}/oom_score_adj");
                let inherited = fs::read_to_string(&path)
                    .is_ok_and(|score| score.trim().parse() == Ok(host.oom_score_adj));
                if inherited && let Err(error) = fs::write(&path, "0") {
                    tracing::debug!(id, pid, %error, "cannot reset the OOM score of a process");
                }
            }
        }
    }
}
