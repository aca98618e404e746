//! Watchdog for restic: ends its process if it makes no progress. restic itself waits for ever for a server
//! that does not answer.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::volumes::progress::{Progress, Work};

/// Longest time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest time without progress for `unlock` and `snapshots`. A job begins with one of them, and they
/// transfer little.
const SHORT_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Least work that counts as progress; either field is enough. It is not zero, because restic renews its lock
/// and repeats requests even while it is stuck.
const MIN_WORK: Work = Work { bytes: 256 << 10, ticks: 500 };
/// Interval at which the counters of the process are polled.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time for restic to remove its lock before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the command `name` of restic. An error of the kind `TimedOut` means that it has made no progress.
pub(super) async fn supervise(mut command: Command, name: &str, progress: &Progress) -> io::Result<Output> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let id = child.id().unwrap_or_default();
    let pipes = child.stdout.take().zip(child.stderr.take());
    let (mut output, mut errors) = pipes.ok_or_else(|| io::Error::other("it has no output"))?;
    let mut process = Process(Some(child));
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let limit = if matches!(name, "unlock" | "snapshots") { SHORT_STALL_TIMEOUT } else { STALL_TIMEOUT };
    let ended = async {
        tokio::try_join!(output.read_to_end(&mut stdout), errors.read_to_end(&mut stderr))?;
        process.0.as_mut().ok_or_else(|| io::Error::other("it has ended"))?.wait().await
    };
    let status = tokio::select! {
        status = ended => Some(status?),
        () = wait_for_stall(id, limit, name, progress) => None,
    };
    let Some(status) = status else {
        let errors = String::from_utf8_lossy(&stderr);
        let seconds = limit.as_secs();
        let message =
            format!("{errors} no progress for {seconds} s: check the disk or server of the repository");
        return Err(io::Error::new(io::ErrorKind::TimedOut, message));
    };
    Ok(Output { status, stdout, stderr })
}

/// Reports the progress of the process `id`, and returns when it has made none for the time `limit`. `name`
/// is restic's subcommand.
async fn wait_for_stall(id: u32, limit: Duration, name: &str, progress: &Progress) {
    // `snapshots` reads one small file for each backup. With thousands of them on a slow server, it advances
    // only in small steps, so less work counts as progress.
    let min_bytes = if name == "snapshots" { MIN_WORK.bytes / 16 } else { MIN_WORK.bytes };
    let mut last = Work::default();
    let mut last_progress_at = Instant::now();
    while last_progress_at.elapsed() < limit {
        sleep(INTERVAL).await;
        let now = Work::read(&format!("/proc/{id}"));
        let has_advanced = match now {
            Some(now) => now.bytes >= last.bytes + min_bytes || now.ticks >= last.ticks + MIN_WORK.ticks,
            // The kernel has no counters, so only the leader's time limit for the whole job applies.
            None => true,
        };
        if has_advanced {
            last = now.unwrap_or_default();
            last_progress_at = Instant::now();
            progress.report_bytes(last.bytes);
        }
    }
}

/// Guard that sends restic `SIGINT` when it is dropped, so that restic can remove its lock of the repository.
/// After an immediate kill, the lock would keep other nodes from making or deleting backups for 30 minutes.
struct Process(Option<Child>);

impl Drop for Process {
    fn drop(&mut self) {
        let Some(mut child) = self.0.take() else { return };
        let (Some(id), Ok(runtime)) = (child.id(), tokio::runtime::Handle::try_current()) else { return };
        // This fails only if the process has ended.
        let _ = kill(Pid::from_raw(id.cast_signed()), Signal::SIGINT);
        // `child` is dropped after the timeout, which kills it: `Launcher::run` sets `kill_on_drop`.
        drop(runtime.spawn(async move { timeout(STOP_TIMEOUT, child.wait()).await }));
    }
}
