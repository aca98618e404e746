//! Runs a log driver in a process of its own. Lines for it wait in a bounded buffer, so a blocked driver
//! never stops the shim, and delays the container only for a limited time.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Driver, LossCounter, now};
use crate::logs::Stream;
use crate::shim::process::{close_stdio, fork_child, wait_for};

/// Length in bytes of the header that precedes each line on the socket: the stream (1 byte; 0 for stdout, 1
/// for stderr), the time (8) and the length of the line (4). Numbers are little-endian.
const HEADER_SIZE: usize = 1 + 8 + 4;
/// Longest wait for the driver to connect to its server.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for the driver to write the remaining lines after the container has exited.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time that a container waits for a blocked driver before lines are dropped.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(5);
/// First byte from the driver's process if the driver is open. Otherwise the process sends an error message.
const READY: u8 = 0;

/// Handling of new lines while the buffer is full. Docker's log option `mode: non-blocking` selects `Drop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenFull {
    /// Drop the lines.
    Drop,
    /// Let the container wait. Lines are dropped only if the driver has accepted nothing for
    /// `BLOCKED_TIMEOUT`.
    Wait,
}

/// The shim's side of a driver's process.
pub(super) struct BackgroundDriver {
    /// Sends lines to the process.
    socket: UnixStream,
    process: Pid,
    /// Buffered data. The part before `sent` was written to the socket.
    buffer: Vec<u8>,
    sent: usize,
    /// Number of buffered bytes at which the buffer is full.
    capacity: usize,
    when_full: WhenFull,
    /// Last time at which the driver accepted data or the buffer was empty.
    last_progress: Instant,
}

impl BackgroundDriver {
    /// Forks the process, which calls `open`, and waits until the driver is open. `capacity` is the size of
    /// the buffer in bytes.
    pub(super) fn start(
        open: impl FnOnce() -> io::Result<Box<dyn Driver>>,
        capacity: u64,
        when_full: WhenFull,
    ) -> io::Result<Self> {
        let (shim_end, process_end) = UnixStream::pair()?;
        let shim_end_fd = shim_end.as_raw_fd();
        let process = fork_child(move || {
            close_stdio();
            // SAFETY: the child process has its own copy of the descriptor, while the parent continues to use
            // the original. The copy must be closed, or the child would never see the end of the stream.
            unsafe { libc::close(shim_end_fd) };
            i32::from(run_driver(process_end, open).is_err())
        })?;
        let started = wait_until_ready(&shim_end);
        if let Err(error) = started {
            let _ = kill(process, Signal::SIGKILL);
            let _ = wait_for(process);
            return Err(error);
        }
        shim_end.set_nonblocking(true)?;
        let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
        let buffer = Vec::new();
        let last_progress = Instant::now();
        Ok(Self { socket: shim_end, process, buffer, sent: 0, capacity, when_full, last_progress })
    }

    /// Sends or buffers a line. Fails if the buffer is full; the caller then counts the line as lost.
    pub(super) fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        self.flush()?;
        let buffered = self.buffer.len() - self.sent;
        // An empty buffer accepts every line, even one that exceeds the capacity.
        let is_full = buffered > 0 && buffered + HEADER_SIZE + line.len() > self.capacity;
        // With `WhenFull::Wait`, the buffer may exceed its capacity, but not by much: the caller sees
        // `blocked_until` and stops reading the container's output, so only lines that it has read already
        // follow.
        let may_exceed_capacity =
            self.when_full == WhenFull::Wait && Instant::now() < self.blocked_deadline();
        if is_full && !may_exceed_capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if buffered == 0 {
            // The driver had nothing to do until now, so that time does not count as blocked.
            self.last_progress = Instant::now();
        }
        self.buffer.drain(..self.sent);
        self.sent = 0;
        self.buffer.push(u8::from(stream == Stream::Stderr));
        self.buffer.extend_from_slice(&at.to_le_bytes());
        self.buffer.extend_from_slice(&u32::try_from(line.len()).unwrap_or(0).to_le_bytes());
        self.buffer.extend_from_slice(line);
        self.flush()
    }

    /// Sends as much as the socket accepts. After an error, the buffered data is dropped.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.buffer.len() {
            match self.socket.write(&self.buffer[self.sent..]) {
                Ok(count) => {
                    self.sent += count;
                    self.last_progress = Instant::now();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.buffer.clear();
                    self.sent = 0;
                    return Err(error);
                }
            }
        }
        self.buffer.clear();
        self.sent = 0;
        Ok(())
    }

    /// Returns the descriptor to poll for writing, if data is buffered.
    pub(super) fn poll_fd(&self) -> Option<BorrowedFd<'_>> {
        (self.sent < self.buffer.len()).then(|| self.socket.as_fd())
    }

    /// Returns the time until which the container's output must not be read, if the buffer is full and the
    /// driver may still accept data.
    pub(super) fn blocked_until(&self) -> Option<Instant> {
        let is_full = self.buffer.len() - self.sent >= self.capacity;
        let deadline = self.blocked_deadline();
        (self.when_full == WhenFull::Wait && is_full && Instant::now() < deadline).then_some(deadline)
    }

    /// Returns the time at which the driver counts as blocked, unless it accepts data before.
    fn blocked_deadline(&self) -> Instant {
        self.last_progress + BLOCKED_TIMEOUT
    }

    /// Sends the remaining lines, reports the lost ones, and stops the process, within a time limit.
    pub(super) fn finish(&mut self, loss_counter: &mut LossCounter) {
        let deadline = Instant::now() + FINISH_TIMEOUT;
        self.send_buffer(deadline);
        // The buffer has room for the note now, unless the driver is blocked.
        loss_counter.report(now(), |stream, line, at| self.write(stream, line, at));
        self.send_buffer(deadline);
        let _ = self.socket.shutdown(std::net::Shutdown::Write);
        // The process closes its end after it has written all lines.
        let _ = poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], remaining_time(deadline));
        let _ = kill(self.process, Signal::SIGKILL);
        let _ = wait_for(self.process);
    }

    /// Sends the buffered lines, and waits for the driver until the deadline.
    fn send_buffer(&mut self, deadline: Instant) {
        while self.flush().is_ok() && Instant::now() < deadline {
            let Some(socket) = self.poll_fd() else { break };
            let _ = poll(&mut [PollFd::new(socket, PollFlags::POLLOUT)], remaining_time(deadline));
        }
    }
}

fn remaining_time(deadline: Instant) -> PollTimeout {
    PollTimeout::try_from(deadline.saturating_duration_since(Instant::now())).unwrap_or(PollTimeout::ZERO)
}

/// Waits for `READY` from the driver's process. Any other first byte is the start of its error message.
fn wait_until_ready(mut process: &UnixStream) -> io::Result<()> {
    process.set_read_timeout(Some(START_TIMEOUT))?;
    let mut first = [0];
    process.read_exact(&mut first)?;
    if first == [READY] {
        return Ok(());
    }
    let mut reason = first.to_vec();
    process.read_to_end(&mut reason)?;
    Err(io::Error::other(String::from_utf8_lossy(&reason).into_owned()))
}

/// Main function of the process: passes every line to the driver until the stream ends.
fn run_driver(mut shim: UnixStream, open: impl FnOnce() -> io::Result<Box<dyn Driver>>) -> io::Result<()> {
    let mut driver = match open() {
        Ok(driver) => driver,
        Err(error) => return shim.write_all(error.to_string().as_bytes()),
    };
    shim.write_all(&[READY])?;
    let mut loss_counter = LossCounter::default();
    let mut header = [0; HEADER_SIZE];
    let mut line = Vec::new();
    loop {
        // A driver may hold lines back to send several at once, until `due` at the latest.
        if let Some(due) = driver.due() {
            let readiness = poll(&mut [PollFd::new(shim.as_fd(), PollFlags::POLLIN)], remaining_time(due));
            if Instant::now() >= due || readiness == Ok(0) {
                driver.flush();
                continue;
            }
        }
        if shim.read_exact(&mut header).is_err() {
            break;
        }
        let at = header[1..9].try_into().map_or(0, u64::from_le_bytes);
        let length = header[9..].try_into().map_or(0, u32::from_le_bytes);
        line.resize(usize::try_from(length).unwrap_or(0), 0);
        if shim.read_exact(&mut line).is_err() {
            // The shim was killed. Complete lines that the driver holds back must still be sent.
            break;
        }
        let stream = if header[0] == 0 { Stream::Stdout } else { Stream::Stderr };
        loss_counter.write(stream, &line, at, |stream, line, at| driver.write(stream, line, at));
    }
    loss_counter.report(now(), |stream, line, at| driver.write(stream, line, at));
    driver.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::path::PathBuf;

    /// Driver that accepts nothing.
    struct Blocked;

    impl Driver for Blocked {
        fn write(&mut self, _: Stream, _: &[u8], _: u64) -> io::Result<()> {
            loop {
                std::thread::park();
            }
        }
    }

    /// Driver that accepts nothing until a file exists, and then appends the lines to it.
    struct BlockedUntilExists(PathBuf);

    impl Driver for BlockedUntilExists {
        fn write(&mut self, _: Stream, line: &[u8], _: u64) -> io::Result<()> {
            loop {
                match File::options().append(true).open(&self.0) {
                    Ok(mut file) => return file.write_all(line),
                    Err(_) => std::thread::sleep(Duration::from_millis(5)),
                }
            }
        }
    }

    #[test]
    fn lines_that_were_dropped_at_the_end_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("written");
        let open = || Ok(Box::new(BlockedUntilExists(path.clone())) as Box<dyn Driver>);
        let mut driver = BackgroundDriver::start(open, 10, WhenFull::Drop).unwrap();
        let mut loss_counter = LossCounter::default();
        // The first lines fill the socket, and one more fills the buffer.
        while loss_counter.lost < 3 {
            loss_counter
                .write(Stream::Stdout, b"a line\n", 0, |stream, line, at| driver.write(stream, line, at));
        }
        File::create(&path).unwrap();
        driver.finish(&mut loss_counter);
        let written = std::fs::read_to_string(&path).unwrap();
        assert!(written.ends_with("\nwharf: 3 lines are missing here: the log could not be written\n"));
    }

    #[test]
    fn no_line_is_dropped_before_the_container_waits() {
        let mut driver = BackgroundDriver::start(|| Ok(Box::new(Blocked)), 10_000, WhenFull::Wait)
            .expect("start the driver");
        // The size of a line does not divide the capacity, so a line exceeds it before the buffer is full.
        let written = (0..10_000)
            .take_while(|_| {
                driver.write(Stream::Stdout, &[b'a'; 3_000], 0).expect("the line is buffered");
                driver.blocked_until().is_none()
            })
            .count();
        assert!(written < 9_999, "the buffer never became full");
        let _ = kill(driver.process, Signal::SIGKILL);
        let _ = wait_for(driver.process);
    }
}
