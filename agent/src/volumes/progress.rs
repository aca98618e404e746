//! Measures whether a step of a volume job (a snapshot, backup or move) makes progress. The agent polls
//! `Progress::take_report` and sends the reports to the leader, which ends a job that is stuck.
//!
//! Progress is read from the kernel's I/O and CPU counters in `/proc`. This works for any kind of work, also
//! for restic, which prints no progress for most commands.

use std::fs;

use parking_lot::Mutex;
use wharf_proto::v1::StepProgress;

/// Work that a process or thread has done.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Work {
    /// Bytes that it has read or written, whichever is more. Files, pipes and sockets count.
    pub(crate) bytes: u64,
    /// Processor time in hundredths of a second.
    pub(crate) ticks: u64,
}

impl Work {
    /// Reads the counters in a directory of `/proc`. Some kernels do not have them.
    pub(crate) fn read(directory: &str) -> Option<Work> {
        let io = fs::read_to_string(format!("{directory}/io")).ok()?;
        let find = |name| io.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let stat = fs::read_to_string(format!("{directory}/stat")).ok()?;
        // The name of the program can contain spaces. `utime` and `stime` are the 12th and 13th field after
        // it.
        let times = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
        let ticks = times.map(|time| time.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(Work { bytes: find("rchar: ")?.max(find("wchar: ")?), ticks })
    }
}

/// Progress of a job's current step.
#[derive(Default)]
pub(crate) struct Progress(Mutex<Current>);

#[derive(Default)]
struct Current {
    total: u64,
    /// Report that was not sent yet.
    report: Option<StepProgress>,
    thread: Option<Thread>,
}

/// Thread that works for the step.
struct Thread {
    id: i32,
    /// Counters of the thread at the first poll and at the latest poll. Most steps end before the first poll.
    samples: Option<(Work, Work)>,
}

/// Guard that stops counting the work of a thread as progress when it is dropped.
pub(crate) struct WatchedThread<'a>(&'a Progress);

impl Progress {
    /// Sets the size of the data that the next steps process; 0 if it is unknown.
    pub(crate) fn expect_bytes(&self, total: u64) {
        self.0.lock().total = total;
    }

    /// Notes that the step advances, and has processed this number of bytes.
    pub(crate) fn report_bytes(&self, bytes: u64) {
        self.0.lock().report = Some(StepProgress { bytes, ..StepProgress::default() });
    }

    /// Notes that the step waits for the lock of a repository.
    pub(crate) fn report_lock(&self) {
        self.0.lock().report = Some(StepProgress { waits_for_lock: true, ..StepProgress::default() });
    }

    /// Lets the work of the calling thread count as progress.
    pub(crate) fn watch_thread(&self) -> WatchedThread<'_> {
        self.0.lock().thread = Some(Thread { id: nix::unistd::gettid().as_raw(), samples: None });
        WatchedThread(self)
    }

    /// Returns a report if the step has advanced since the previous call.
    pub(crate) fn take_report(&self) -> Option<StepProgress> {
        let mut current = self.0.lock();
        let thread_bytes = current.thread.as_mut().and_then(Thread::poll);
        let report = thread_bytes
            .map(|bytes| StepProgress { bytes, ..StepProgress::default() })
            .or(current.report.take())?;
        Some(StepProgress { total: current.total, ..report })
    }
}

impl Thread {
    /// Returns the number of bytes that the thread has processed since the first poll, or `None` if its
    /// counters have not changed since the previous poll.
    fn poll(&mut self) -> Option<u64> {
        // Without counters, the step must not be ended for a lack of progress.
        let Some(now) = Work::read(&format!("/proc/self/task/{}", self.id)) else { return Some(0) };
        let (first, last) = self.samples.unwrap_or((now, Work::default()));
        self.samples = Some((first, now));
        (now != last).then(|| now.bytes.saturating_sub(first.bytes))
    }
}

impl Drop for WatchedThread<'_> {
    fn drop(&mut self) {
        self.0.0.lock().thread = None;
    }
}
