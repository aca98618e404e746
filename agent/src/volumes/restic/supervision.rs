//! Watchdog for restic: ends its process if it makes no progress. restic itself waits for ever for a server
//! that does not answer.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep, timeout};
use wharf_replicated::backup::retries_missing_bucket;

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

/// Way in which restic has ended.
pub(super) enum Ending {
    Exited(Output),
    /// It was stopped, because it would keep asking for a bucket that does not exist.
    MissingBucket,
}

/// Runs the command `name` of restic. An error of the kind `TimedOut` means that it has made no progress.
pub(super) async fn supervise(mut command: Command, name: &str, progress: &Progress) -> io::Result<Ending> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let id = child.id().unwrap_or_default();
    let pipes = child.stdout.take().zip(child.stderr.take());
    let (mut output, errors) = pipes.ok_or_else(|| io::Error::other("it has no output"))?;
    let mut process = Process(Some(child));
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let limit = if matches!(name, "unlock" | "snapshots") { SHORT_STALL_TIMEOUT } else { STALL_TIMEOUT };
    let ended = async {
        let read_output = async { output.read_to_end(&mut stdout).await.map_err(Interruption::Io) };
        tokio::try_join!(read_output, read_errors(errors, &mut stderr))?;
        let child = process.0.as_mut().ok_or_else(|| Interruption::Io(io::Error::other("it has ended")))?;
        child.wait().await.map_err(Interruption::Io)
    };
    let status = tokio::select! {
        status = ended => match status {
            Ok(status) => Some(status),
            Err(Interruption::Io(error)) => return Err(error),
            Err(Interruption::MissingBucket) => return Ok(Ending::MissingBucket),
        },
        () = wait_for_stall(id, limit, name, progress) => None,
    };
    let Some(status) = status else {
        let errors = String::from_utf8_lossy(&stderr);
        let seconds = limit.as_secs();
        let message =
            format!("{errors} no progress for {seconds} s: check the disk or server of the repository");
        return Err(io::Error::new(io::ErrorKind::TimedOut, message));
    };
    Ok(Ending::Exited(Output { status, stdout, stderr }))
}

/// Reason to stop waiting for restic.
enum Interruption {
    Io(io::Error),
    MissingBucket,
}

/// Appends restic's errors to `all`, until it closes them or finds no bucket.
async fn read_errors(errors: ChildStderr, all: &mut Vec<u8>) -> Result<(), Interruption> {
    let mut errors = BufReader::new(errors);
    loop {
        let start = all.len();
        if errors.read_until(b'\n', all).await.map_err(Interruption::Io)? == 0 {
            return Ok(());
        }
        if retries_missing_bucket(&String::from_utf8_lossy(&all[start..])) {
            return Err(Interruption::MissingBucket);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a process that prints the line with which restic 0.18.1 retries `cause`, and then runs `rest`.
    async fn retry(cause: &str, rest: &str) -> Ending {
        let line = format!("Stat(<config/>) returned error, retrying after 767.569937ms: Stat: {cause}");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("echo '{line}' >&2; {rest}")]).kill_on_drop(true);
        supervise(command, "unlock", &Progress::default()).await.unwrap()
    }

    #[tokio::test]
    async fn restic_does_not_wait_for_a_missing_bucket() {
        let ending = retry("The specified bucket does not exist", "exec sleep 900").await;
        assert!(matches!(ending, Ending::MissingBucket));
        // Other errors say nothing about the repository.
        let ending = retry("Access Denied", "exit 1").await;
        assert!(matches!(ending, Ending::Exited(output) if output.stderr.ends_with(b"Access Denied\n")));
    }
}
