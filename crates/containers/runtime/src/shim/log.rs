//! Writes the output of a container to its log driver, and counts the lines that the driver rejects.

mod background;
mod connect;
mod files;
mod fluentd;
mod gelf;
mod journal;
mod lines;
mod loki;
mod syslog;
mod tls;

use std::fs;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::{Instant, SystemTime};

use crate::layout::{LogConfig, to_nanos};
use crate::logs::{ELSEWHERE_FILE, LogDriver, MAX_PIECE_SIZE, Stream};
use background::{BackgroundDriver, WhenFull};
pub(crate) use lines::LineSplitter;

/// Default size in bytes of the buffer for lines to a log server. The container waits only while the buffer
/// is full.
const DEFAULT_BUFFER_SIZE: u64 = 1 << 20;

/// Destination of log lines.
trait Driver {
    /// Writes a line with its line feed, or a piece of a long line without a line feed. `at` is the time of
    /// the line in nanoseconds since 1970. A failed call writes nothing.
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()>;

    /// Returns the time for the next call of [`Self::flush`], if lines are buffered.
    fn due(&self) -> Option<Instant> {
        None
    }

    /// Sends buffered lines.
    fn flush(&mut self) {}

    /// Sends buffered lines and waits for background work.
    fn finish(&mut self) {}
}

/// Discards all lines.
struct Discard;

impl Driver for Discard {
    fn write(&mut self, _: Stream, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }
}

/// Splits long lines into pieces, for servers that limit the size of a message.
struct SplitLines<D>(D);

impl<D: Driver> Driver for SplitLines<D> {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        line.chunks(MAX_PIECE_SIZE).try_for_each(|piece| self.0.write(stream, piece, at))
    }

    fn finish(&mut self) {
        self.0.finish();
    }
}

/// Log of a container. It has one output for its driver. The driver `loki` has a second one, unless it is
/// disabled: a copy of the lines in files on the node.
pub(crate) struct Log {
    outputs: Vec<Output>,
}

struct Output {
    sink: Sink,
    loss_counter: LossCounter,
}

enum Sink {
    /// The driver runs in the shim, which waits for each write.
    Direct(Box<dyn Driver>),
    /// The driver runs in a process of its own, behind a buffer.
    Background(BackgroundDriver),
}

impl Log {
    /// Opens the log of a container.
    ///
    /// # Errors
    /// If the driver's files cannot be created, or its server cannot be reached.
    pub(crate) fn open(config: &LogConfig, id: &str) -> io::Result<Self> {
        let options = &config.options;
        let id = if options.container_id.is_empty() { id } else { &options.container_id };
        let open = || open_driver(config, id);
        // These drivers retry failed lines after a delay, which must not block the shim.
        let is_slow = matches!(options.driver, LogDriver::Fluentd | LogDriver::Gelf | LogDriver::Loki);
        let sink = match options.buffer {
            // The container has asked never to wait for its log (Docker's `mode: non-blocking`).
            Some(capacity) => Sink::Background(BackgroundDriver::start(open, capacity, WhenFull::Drop)?),
            None if is_slow => {
                Sink::Background(BackgroundDriver::start(open, DEFAULT_BUFFER_SIZE, WhenFull::Wait)?)
            }
            None => Sink::Direct(open()?),
        };
        let mut sinks = vec![sink];
        if options.driver == LogDriver::Loki && !options.loki.no_file {
            sinks.push(Sink::Direct(Box::new(files::LocalFile::open(config)?)));
        } else if !matches!(options.driver, LogDriver::JsonFile | LogDriver::Local) {
            // The node has no copy of the lines. This file names the driver, so that requests for the log can
            // tell where they are.
            fs::write(config.dir.join(ELSEWHERE_FILE), options.driver.as_str())?;
        }
        let outputs = sinks.into_iter().map(|sink| Output { sink, loss_counter: LossCounter::default() });
        Ok(Self { outputs: outputs.collect() })
    }

    /// Writes a line, or a piece of a line that exceeds [`crate::logs::MAX_LINE`].
    pub(crate) fn write_line(&mut self, stream: Stream, line: &[u8]) {
        let now = now();
        for Output { sink, loss_counter } in &mut self.outputs {
            loss_counter.write(stream, line, now, |stream, line, at| match sink {
                Sink::Direct(driver) => driver.write(stream, line, at),
                Sink::Background(background) => background.write(stream, line, at),
            });
        }
    }

    fn background(&self) -> Option<&BackgroundDriver> {
        self.outputs.iter().find_map(|output| match &output.sink {
            Sink::Direct(_) => None,
            Sink::Background(background) => Some(background),
        })
    }

    /// Returns the descriptor to poll for writing, if lines are buffered. Then call [`Self::flush`].
    pub(crate) fn poll_fd(&self) -> Option<BorrowedFd<'_>> {
        self.background()?.poll_fd()
    }

    /// Returns the time until which the container's output must not be read, if the buffer is full.
    pub(crate) fn blocked_until(&self) -> Option<Instant> {
        self.background()?.blocked_until()
    }

    /// Writes buffered lines as far as possible.
    pub(crate) fn flush(&mut self) {
        for output in &mut self.outputs {
            if let Sink::Background(background) = &mut output.sink {
                // If the driver's process has failed, the next `write_line` fails too, and counts its line as
                // lost.
                let _ = background.flush();
            }
        }
    }

    /// Writes all buffered lines and closes the log.
    pub(crate) fn finish(&mut self) {
        for Output { sink, loss_counter } in &mut self.outputs {
            match sink {
                Sink::Direct(driver) => {
                    loss_counter.report(now(), |stream, line, at| driver.write(stream, line, at));
                    driver.finish();
                }
                Sink::Background(background) => background.finish(loss_counter),
            }
        }
    }
}

/// Opens the driver that the options name. `id` identifies the container at the log server.
fn open_driver(config: &LogConfig, id: &str) -> io::Result<Box<dyn Driver>> {
    Ok(match config.options.driver {
        LogDriver::JsonFile => Box::new(files::JsonFile::open(config)?),
        LogDriver::Local => Box::new(files::LocalFile::open(config)?),
        LogDriver::Journald => {
            Box::new(SplitLines(journal::Journal::open(Path::new(journal::SOCKET), config, id)?))
        }
        LogDriver::Syslog => Box::new(SplitLines(syslog::Syslog::open(config, id)?)),
        LogDriver::Fluentd => Box::new(fluentd::Fluentd::open(config, id)?),
        LogDriver::Gelf => Box::new(gelf::Gelf::open(config, id)?),
        LogDriver::Loki => Box::new(loki::Loki::new(config)),
        LogDriver::None => Box::new(Discard),
    })
}

/// Returns the time for a line in nanoseconds since 1970.
fn now() -> u64 {
    to_nanos(SystemTime::now())
}

/// Counts lines that could not be written, because a failing log must not stop the container. A note in the
/// log reports the number as soon as a line can be written again, and at the latest at the end of the log.
#[derive(Default)]
struct LossCounter {
    lost: u64,
}

impl LossCounter {
    /// Passes a line to the function `write`, or counts it as lost.
    fn write(
        &mut self,
        stream: Stream,
        line: &[u8],
        at: u64,
        mut write: impl FnMut(Stream, &[u8], u64) -> io::Result<()>,
    ) {
        self.report(at, &mut write);
        // If `lost` is still set, the note could not be written. The line is then not tried, so that no line
        // appears in the log before the note about the gap.
        if self.lost > 0 || write(stream, line, at).is_err() {
            self.lost += 1;
        }
    }

    /// Writes a note about lost lines, if there are any.
    fn report(&mut self, at: u64, mut write: impl FnMut(Stream, &[u8], u64) -> io::Result<()>) {
        if self.lost > 0 {
            let note = format!("wharf: {} lines are missing here: the log could not be written\n", self.lost);
            if write(Stream::Stderr, note.as_bytes(), at).is_ok() {
                self.lost = 0;
            }
        }
    }
}

/// Returns the syslog severity as Docker sets it: error for stderr, informational for stdout.
fn choose_severity(stream: Stream) -> u8 {
    match stream {
        Stream::Stdout => 6,
        Stream::Stderr => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn lost_lines_are_counted_and_reported_with_the_next_line() {
        let mut written = Vec::new();
        let mut loss_counter = LossCounter::default();
        for n in 0..5 {
            let is_failing = n == 1 || n == 2;
            loss_counter.write(Stream::Stdout, format!("{n}\n").as_bytes(), n, |_, line, _| {
                if is_failing {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                written.push(String::from_utf8_lossy(line).into_owned());
                Ok(())
            });
        }
        let note = "wharf: 2 lines are missing here: the log could not be written\n";
        assert_eq!(written, ["0\n", note, "3\n", "4\n"]);
    }

    /// Driver that rejects the first line and sends the others to the test.
    struct RejectsFirst {
        has_rejected: bool,
        written: mpsc::Sender<String>,
    }

    impl Driver for RejectsFirst {
        fn write(&mut self, _: Stream, line: &[u8], _: u64) -> io::Result<()> {
            if !std::mem::replace(&mut self.has_rejected, true) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.written.send(String::from_utf8_lossy(line).into_owned()).map_err(io::Error::other)
        }
    }

    #[test]
    fn lost_lines_at_the_end_are_reported() {
        let (sender, written) = mpsc::channel();
        let sink = Sink::Direct(Box::new(RejectsFirst { has_rejected: false, written: sender }));
        let mut log = Log { outputs: vec![Output { sink, loss_counter: LossCounter::default() }] };
        log.write_line(Stream::Stdout, b"last words\n");
        log.finish();
        drop(log);
        let written: Vec<String> = written.iter().collect();
        assert_eq!(written, ["wharf: 1 lines are missing here: the log could not be written\n"]);
    }
}
