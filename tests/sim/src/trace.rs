//! Trace of a simulated run: a line for each message, decision and fault. The trace does not affect the run,
//! so a failed seed can be repeated to record it.

use super::time::{MILLI, Micros, SECOND};
use std::{collections::VecDeque, fmt::Arguments};

/// Use of the trace's lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TraceMode {
    /// Record no lines.
    #[default]
    Off,
    /// Record this number of last lines.
    Last(usize),
    /// Print all lines instead of recording them.
    Print,
}

/// Trace of a run.
#[derive(Debug, Default)]
pub struct Trace {
    mode: TraceMode,
    lines: VecDeque<String>,
}

impl Trace {
    /// Creates an empty trace.
    #[must_use]
    pub fn new(mode: TraceMode) -> Self {
        Trace { mode, lines: VecDeque::new() }
    }

    /// Returns whether lines are recorded or printed.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.mode != TraceMode::Off
    }

    /// Records or prints a line. `event` is the number of the current event.
    pub fn record(&mut self, now: Micros, event: u64, message: Arguments<'_>) {
        if !self.is_on() {
            return;
        }
        let seconds = now / SECOND;
        let millis = now / MILLI % 1000;
        let micros = now % MILLI;
        let line = format!("{seconds:>4}.{millis:03}.{micros:03} #{event} {message}");
        match self.mode {
            TraceMode::Off => {}
            TraceMode::Print => println!("{line}"),
            TraceMode::Last(max_lines) => {
                if self.lines.len() >= max_lines {
                    self.lines.pop_front();
                }
                self.lines.push_back(line);
            }
        }
    }

    /// Returns the recorded lines.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.lines.iter().cloned().collect()
    }
}
