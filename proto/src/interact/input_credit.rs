//! Flow control of a process's input, as its client sees it.

use super::INPUT_WINDOW_SIZE;

/// Amount of input that a client may send, according to the agent's frames.
#[derive(Clone, Copy, Debug)]
pub struct InputCredit {
    /// Bytes that the process has received.
    pub taken: u64,
    /// Bytes that the agent accepts beyond these.
    pub window: u64,
}

impl Default for InputCredit {
    fn default() -> Self {
        InputCredit { taken: 0, window: INPUT_WINDOW_SIZE as u64 }
    }
}

impl InputCredit {
    /// Returns whether the input may reach this total number of bytes without delaying other frames.
    #[must_use]
    pub fn allows(&self, total: u64) -> bool {
        total.saturating_sub(self.taken) <= self.window
    }
}
