//! Series of one controller: its replica, its disk, its certificate and its process.

use std::{path::Path, time::UNIX_EPOCH};

use crate::{base::instruments, core::Core, peers::transport::OWN_VERSION};
use wharf_identity::Credentials;
use wharf_metrics::{Labels, Page};
use wharf_model::ids::ControllerId;
use wharf_replicated::state::State;

/// Returns the value of the label `controller`. A new controller can have the name of the one that it
/// replaces, but their series must differ. So the later one gets its id appended: `NAME (ID)`.
pub(super) fn format_controller_label(state: &State, id: ControllerId) -> String {
    let Some(controller) = state.controller(id) else { return id.to_string() };
    let is_taken = state.controllers().any(|other| other.id < id && other.name == controller.name);
    if is_taken { format!("{} ({id})", controller.name) } else { controller.name.clone() }
}

/// Returns the metrics of this controller in the text format.
pub(super) fn describe_controller(core: &Core, credentials: &Credentials, data_dir: &Path) -> String {
    let state = core.published.state();
    let name = format_controller_label(&state, core.id);
    let mut page = Page::default();
    let labels = Labels::default().with("controller", &name);
    page.add("wharf_controller_info", "Version of a controller.", &labels.with("version", OWN_VERSION), 1);
    let raft = core.raft.status().borrow().clone();
    let mut add = |name, help, value: u64| page.add(name, help, &labels, value);
    add("wharf_raft_has_leader", "1 if the controller knows a leader.", raft.leader.is_some().into());
    add("wharf_raft_is_leader", "1 if the controller leads.", raft.leading.into());
    add("wharf_raft_term", "Term, which each election raises.", raft.term);
    add("wharf_raft_last_index", "Last entry of the log.", raft.last_index);
    add("wharf_raft_commit_index", "Last committed entry.", raft.commit);
    add("wharf_raft_applied_index", "Last entry that was applied to the state.", raft.applied);
    add("wharf_raft_snapshot_index", "Last entry in the newest snapshot.", raft.snapshot_index);
    add(
        "wharf_raft_log_entries",
        "Entries in the log.",
        (raft.last_index + 1).saturating_sub(raft.first_index),
    );
    let leaf = credentials.leaf();
    let to_timestamp =
        |time: std::time::SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    add(
        "wharf_controller_certificate_start_timestamp_seconds",
        "Start of its certificate.",
        to_timestamp(leaf.not_before),
    );
    add(
        "wharf_controller_certificate_end_timestamp_seconds",
        "End of its certificate.",
        to_timestamp(leaf.not_after),
    );
    if let Ok(space) = rustix::fs::statvfs(data_dir) {
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        add(
            "wharf_controller_disk_size_bytes",
            "Size of the file system with the log.",
            bytes(space.f_blocks),
        );
        add("wharf_controller_disk_available_bytes", "Its free space.", bytes(space.f_bavail));
    }
    if let Ok(process) = procfs::process::Process::myself().and_then(|process| process.stat()) {
        add(
            "wharf_controller_memory_bytes",
            "Resident memory of the process.",
            process.rss * procfs::page_size(),
        );
        let millis = (process.utime + process.stime) * 1000 / procfs::ticks_per_second().max(1);
        let seconds = wharf_metrics::to_seconds(millis, 1e3);
        page.add("wharf_controller_cpu_seconds_total", "CPU time of the process.", &labels, seconds);
    }
    match instruments::encode(&name) {
        Ok(text) => page.merge(&text),
        Err(error) => tracing::error!(%error, "cannot encode the metrics of this controller"),
    }
    page.into_text()
}
