//! Shows how near overloaded cores bring a healthy writer to the end of its lease.

use crate::report::{Report, report_times};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};
use wharf_tests::{
    is_running,
    standby::{Trial, find_index},
};

/// Length of the overload, which exceeds that of a lease.
const DURATION: Duration = Duration::from_secs(20);
/// Number of busy threads for each core. They have the priority of the agents and the controller.
const THREADS_PER_CORE: usize = 32;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Overloads all cores, and prints the least time that was left of the lease. Fails if the writer is killed.
pub(super) fn measure(trial: &Trial, report: &mut Report) -> Result<()> {
    let (writer, _) = trial.wait_for_copy();
    let pid = trial.find_task().pid.context("the task has no process")?;
    let leases = trial.cluster.agent_dirs(find_index(&writer)).0.join("leases");
    let threads = THREADS_PER_CORE * thread::available_parallelism()?.get();
    let end = Instant::now() + DURATION;
    let least = thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while Instant::now() < end {
                    std::hint::spin_loop();
                }
            });
        }
        let mut least = Duration::MAX;
        while Instant::now() < end {
            least = least.min(read_remaining(&leases)?);
            thread::sleep(SAMPLE_INTERVAL);
        }
        anyhow::Ok(least)
    })?;
    ensure!(is_running(pid), "overloaded cores have killed the writer");
    report_times(report, "least rest of the lease on overloaded cores", &[least]);
    Ok(())
}

/// Returns the time until the lease in a directory of an agent ends.
fn read_remaining(leases: &Path) -> Result<Duration> {
    let uptime = fs::read_to_string("/proc/uptime")?;
    let now = Duration::from_secs_f64(uptime.split(' ').next().unwrap_or_default().parse()?);
    // The temporary file of a renewal may be incomplete, and a unit that has ended leaves a zero.
    let read = |entry: fs::DirEntry| serde_json::from_slice::<Duration>(&fs::read(entry.path()).ok()?).ok();
    let deadline = fs::read_dir(leases)?.flatten().filter_map(read).max();
    Ok(deadline.context("the writer has no lease")?.saturating_sub(now))
}
