//! Reports the processes of a task and the resources that it uses, for `docker top` and `docker stats`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::unistd::{Uid, User};
use wharf_files::run_blocking;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{CpuDetails, Ended, InterfaceUsage, Process, Processes, Refusal, Usage};
use wharf_runtime::api::{InterfaceStats, ProcessInfo, RuntimeError, Stats};

use super::frames::FrameSender;
use super::{InteractionResult, TaskHandle};
use crate::tasks::task::to_timestamp;

/// Interval at which the used resources are sent.
const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the task's processes.
pub(super) async fn send_processes(task_handle: &TaskHandle<'_>, sender: &FrameSender) -> InteractionResult {
    let current = task_handle.worker.runtime().processes(&task_handle.container_id).await;
    let current = current.map_err(|error| task_handle.to_refusal(error))?;
    // User names may come from a slow directory service, so they are looked up on a blocking thread, and only
    // once for each id.
    let convert = move || -> Result<_, Refusal> {
        let mut users = BTreeMap::new();
        let processes = current.into_iter().map(|process| to_message(process, &mut users)).collect();
        Ok(Processes { processes })
    };
    let processes = run_blocking(convert).await?;
    // If the client has disconnected, the caller notices it when it sends the last frame.
    let _ = sender.send(Frame::Processes(processes)).await;
    Ok(Ended::default())
}

/// Converts a process. `users` contains the names of users that are known already.
fn to_message(process: ProcessInfo, users: &mut BTreeMap<u32, String>) -> Process {
    let find_user = || User::from_uid(Uid::from_raw(process.uid)).ok().flatten().map(|user| user.name);
    let user = users.entry(process.uid).or_insert_with(|| find_user().unwrap_or_default()).clone();
    Process {
        pid: process.pid,
        inner_pid: process.inner_pid,
        parent: process.parent,
        uid: process.uid,
        cpu: u64::try_from(process.cpu.as_millis()).unwrap_or(u64::MAX),
        memory: process.memory,
        command: process.command,
        name: process.name,
        state: process.state.to_string(),
        group: process.group,
        session: process.session,
        terminal: process.terminal,
        started: to_timestamp(process.started_at).0,
        virtual_memory: process.virtual_memory,
        nice: process.nice,
        threads: process.threads,
        user,
    }
}

/// Sends the resources that the task uses, until the task ends or the client disconnects.
pub(super) async fn send_stats(task_handle: &TaskHandle<'_>, sender: &FrameSender) -> InteractionResult {
    let runtime = task_handle.worker.runtime();
    let mut is_first = true;
    loop {
        let current = match runtime.stats(&task_handle.container_id).await {
            Ok(current) => current,
            // After the first message, the end of the task is not an error.
            Err(RuntimeError::NotRunning(_) | RuntimeError::NotFound(_)) if !is_first => {
                return Ok(Ended::default());
            }
            Err(error) => return Err(task_handle.to_refusal(error)),
        };
        if sender.send(Frame::Usage(to_usage(current))).await.is_err() {
            return Ok(Ended::default());
        }
        is_first = false;
        tokio::time::sleep(STATS_INTERVAL).await;
    }
}

pub(crate) fn to_usage(stats: Stats) -> Usage {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Usage {
        at: u64::try_from(since.as_nanos()).unwrap_or(u64::MAX),
        cpu: stats.cpu_nanos,
        cpu_details: stats.cpu_details.map(|details| CpuDetails {
            user: details.user_nanos,
            kernel: details.kernel_nanos,
            periods: details.periods,
            throttled_periods: details.throttled_periods,
            throttled: details.throttled_nanos,
        }),
        memory: stats.memory,
        highest_memory: stats.highest_memory,
        memory_limit: stats.memory_limit.unwrap_or(0),
        pids: stats.pids,
        system_cpu: stats.node_cpu_nanos,
        cpus: stats.node_cpus,
        reclaimable_memory: stats.reclaimable_memory,
        anonymous_memory: stats.anonymous_memory,
        page_cache: stats.page_cache,
        pids_limit: stats.pids_limit.unwrap_or(0),
        bytes_read: stats.bytes_read,
        bytes_written: stats.bytes_written,
        interfaces: stats.interfaces.into_iter().map(|(name, stats)| (name, to_traffic(stats))).collect(),
    }
}

fn to_traffic(stats: InterfaceStats) -> InterfaceUsage {
    let InterfaceStats { received, sent } = stats;
    InterfaceUsage {
        received_bytes: received.bytes,
        received_packets: received.packets,
        received_errors: received.errors,
        received_dropped: received.dropped,
        sent_bytes: sent.bytes,
        sent_packets: sent.packets,
        sent_errors: sent.errors,
        sent_dropped: sent.dropped,
    }
}
